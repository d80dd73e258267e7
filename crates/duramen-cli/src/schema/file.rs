//! Sends the schema in a file to the registry.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::http_client::HttpArgs;
use duramen_command::registry::{Method, Registry};
use duramen_http::limits::BODY_BYTES_MAX;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct FileArgs {
    /// The subject, such as TOPIC-value
    pub(super) subject: String,
    /// File with the schema; - is stdin
    file: PathBuf,
    /// Its language [default: by the ending .avsc, .json or .proto]
    #[arg(long = "type", value_name = "TYPE", value_parser = ["avro", "json", "protobuf"], ignore_case = true)]
    kind: Option<String>,
    /// A schema that it imports by this name; may be repeated
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    reference: Vec<Value>,
    #[command(flatten)]
    node: HttpArgs,
}

impl FileArgs {
    pub(super) async fn post(&self, path: &str, context: &Context) -> Result<Value, CliError> {
        let ending = self.file.extension().unwrap_or_default().to_ascii_lowercase();
        let kind = match (self.kind.as_deref(), ending.to_str()) {
            (Some(kind), _) => kind,
            (_, Some("avsc")) => "avro",
            (_, Some("json")) => "json",
            (_, Some("proto")) => "protobuf",
            _ => {
                return Err(CliError::Usage(
                    "name the language with --type avro, json or protobuf".into(),
                ));
            }
        };
        let text = if self.file == Path::new("-") {
            read(io::stdin())
        } else {
            File::open(&self.file).and_then(read)
        };
        let text = text.map_err(CliError::file("read", &self.file))?;
        let body = json!({"schema": text, "schemaType": kind.to_uppercase(), "references": self.reference});
        Registry(self.node.connect(context).await?).call(Method::POST, path, Some(&body)).await
    }
}

fn read(source: impl Read) -> io::Result<String> {
    duramen_command::input::text(source, BODY_BYTES_MAX)
}

fn reference(text: &str) -> Result<Value, &'static str> {
    const LATEST: i32 = -1;
    let (name, target) = text.split_once('=').ok_or("use NAME=SUBJECT or NAME=SUBJECT:VERSION")?;
    let numbered =
        target.rsplit_once(':').and_then(|(subject, it)| Some((subject, it.parse().ok()?)));
    let (subject, version) = numbered.unwrap_or((target.trim_end_matches(":latest"), LATEST));
    Ok(json!({"name": name, "subject": subject, "version": version}))
}
