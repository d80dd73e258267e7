//! `duramen queue request`: sends a message and prints the reply.

use std::io::{self, IsTerminal as _};

use clap::Args;
use duramen_client::{ErrorCode, ProducerRecord, RecordHeader};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::RECORD_BYTES_MAX;
use duramen_command::output;
use duramen_command::render::ContentJson;
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use crate::topic::parse_pair;

const TIMEOUT_HINT: &str =
    "raise --timeout, or start a worker: duramen queue work NAME --reply -- COMMAND";

#[derive(Debug, Args)]
pub struct RequestArgs {
    /// A topic that a queue reads
    topic: String,
    /// The value; default: all of stdin
    value: Option<String>,
    /// The key
    #[arg(long)]
    key: Option<String>,
    /// Header to add
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    header: Vec<(String, String)>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(super) async fn run(args: RequestArgs, context: &Context) -> Result<(), CliError> {
    let value = match args.value {
        Some(value) => value.into_bytes(),
        None => read_stdin().await?,
    };
    let headers = args.header.into_iter();
    let record = ProducerRecord {
        key: args.key.map(Into::into),
        headers: headers
            .map(|(key, value)| RecordHeader { key, value: Some(value.into()) })
            .collect(),
        ..ProducerRecord::new(value)
    };
    let client = args.client.connect(context).await?;
    let timeout = args.client.timeout;
    let started = Instant::now();
    let reply = client.request(&args.topic, record, timeout).await.map_err(|error| {
        // A rejected request has the same code, but fails before its timeout.
        if error.code() == Some(ErrorCode::NoReply) && started.elapsed() >= timeout {
            return CliError::Hinted { message: error.to_string(), hint: TIMEOUT_HINT.into() };
        }
        CliError::Client(error)
    })?;
    if context.json {
        let headers = reply.headers.iter().map(|one| (one.key.as_bytes(), one.value.as_deref()));
        let (key, value) = (reply.key.as_deref(), reply.value.as_deref());
        return output::json(&ContentJson::new(key, value, headers.collect()));
    }
    let value = reply.value.unwrap_or_default();
    output::write(&value)?;
    if io::stdout().is_terminal() && !value.ends_with(b"\n") {
        output::line("")?;
    }
    Ok(())
}

async fn read_stdin() -> Result<Vec<u8>, CliError> {
    let (mut value, limit) = (Vec::new(), RECORD_BYTES_MAX);
    let read = tokio::io::stdin().take(limit as u64 + 1).read_to_end(&mut value).await;
    if read.map_err(|source| CliError::System { action: "read stdin", source })? > limit {
        return Err(CliError::Failed(format!("the value must have at most {limit} bytes")));
    }
    Ok(value)
}
