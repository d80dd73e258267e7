//! `duramen explain`: says why a group has not received a record. It asks the JSON API of a node, so
//! it has the same answer as the console.

use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::output;
use duramen_command::table;
use duramen_env::Connection;
use duramen_report::escape;
use duramen_report::objects::{ErrorJson, ExplanationJson};
use duramen_report::time::TimeSpec;
use http::header::{AUTHORIZATION, HOST};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::rt::TokioIo;

const EXAMPLES: &str = "\
Examples:
  duramen explain orders --group billing --key order-17     the newest record with this key
  duramen explain orders --group billing --partition 2 --offset 1200
  duramen explain orders --group billing --time 15m         the first record since then
  duramen explain orders --group billing                    the oldest unread record

The command uses the HTTP port of a node. Unless security is enforced, that port answers only on
the node's own machine; see http_access. For a queue, use `duramen queue explain`.";

/// An answer has a few sentences, which may quote a long key.
const ANSWER_BYTES: usize = 1 << 20;

/// Options of `duramen explain`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, group(ArgGroup::new("record")))]
pub struct ExplainArgs {
    /// Topic of the record
    topic: String,
    /// Consumer group that should have received it
    #[arg(long, short)]
    group: String,
    /// Explain the newest record with this key
    #[arg(long, short, group = "record")]
    key: Option<String>,
    /// Explain the record at this offset; needs --partition if the topic has several
    #[arg(long, short, group = "record")]
    offset: Option<u64>,
    /// Explain the first record with this timestamp or a later one
    #[arg(long, group = "record", value_parser = TimeSpec::parse)]
    time: Option<TimeSpec>,
    /// Look only in this partition
    #[arg(long, short)]
    partition: Option<u32>,
    /// Seconds for the search of a key, at most 60
    #[arg(long, default_value_t = duramen_http::limits::SEARCH_SECONDS)]
    seconds: u64,
    /// HTTP address of a node [default: the address that a node advertises]
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(crate) async fn run(args: ExplainArgs, context: Context) -> Result<(), CliError> {
    let (address, connection) = connect(&args, &context).await?;
    let asking = get(&context, connection, &address, args.path(&context));
    let timeout = args.client.timeout.saturating_add(Duration::from_secs(args.seconds));
    let answer = tokio::time::timeout(timeout, asking).await.unwrap_or_else(|it| Err(it.into()));
    let failed = |text: String| CliError::Failed(format!("{address}: {}", escape::line(&text)));
    let (status, body) = answer.map_err(|error| failed(full_text(&*error)))?;
    if let Ok(ErrorJson { text, hint, .. }) = serde_json::from_slice(&body) {
        return Err(failed(text + &hint.map(|hint| format!("; {hint}")).unwrap_or_default()));
    }
    let found: ExplanationJson = serde_json::from_slice(&body).map_err(|_| {
        failed(format!("unexpected answer ({status}); the node may be starting or too old"))
    })?;
    if context.json {
        return output::json(&found);
    }
    output::line(&format!("{}\n", found.answer))?;
    let rows = found
        .checks
        .iter()
        .map(|it| [&it.question, &it.result, &it.evidence].map(String::clone).into());
    table::print(&["CHECK", "RESULT", "EVIDENCE"], rows.collect())?;
    found.advice.map_or(Ok(()), |advice| output::line(&format!("\ntry: {advice}")))
}

impl ExplainArgs {
    fn path(&self, context: &Context) -> String {
        let parameters = [
            ("topic", Some(self.topic.clone())),
            ("group", Some(self.group.clone())),
            ("key", self.key.clone()),
            ("offset", self.offset.map(|it| it.to_string())),
            ("time", self.time.map(|it| it.resolve(context.now()).as_millis().to_string())),
            ("partition", self.partition.map(|it| it.to_string())),
            ("seconds", Some(self.seconds.to_string())),
        ];
        let present = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        format!(
            "/v1/explain?{}",
            form_urlencoded::Serializer::new(String::new()).extend_pairs(present).finish()
        )
    }
}

/// Connects to the first node that accepts, beginning with the one that describes the cluster.
async fn connect(args: &ExplainArgs, context: &Context) -> Result<(String, Connection), CliError> {
    let addresses = match &args.http {
        Some(url) => {
            let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
            vec![address.trim_end_matches('/').to_owned()]
        }
        None => {
            let mut cluster =
                args.client.connect(context).await?.admin().describe_cluster().await?;
            cluster.nodes.retain(|node| node.alive && !node.http_address.is_empty());
            cluster.nodes.sort_by_key(|node| node.id != cluster.this_node);
            cluster.nodes.into_iter().map(|node| node.http_address).collect()
        }
    };
    let env = match &context.login.tls {
        Some(tls) => tls.secure(context.env.clone())?,
        None => context.env.clone(),
    };
    let mut errors = String::new();
    for address in addresses {
        let connecting = env.net.connect(&address);
        match tokio::time::timeout(duramen_net::limits::HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => return Ok((address, connection)),
            Ok(Err(error)) => errors += &format!("\n  {address}: {error}"),
            Err(_) => errors += &format!("\n  {address}: no answer"),
        }
    }
    Err(CliError::Failed(format!("could not reach the HTTP port of a node; use --http{errors}")))
}

async fn get(
    context: &Context,
    connection: Connection,
    address: &str,
    path: String,
) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
    let mut request = Request::get(path).header(HOST, address).body(Empty::<Bytes>::new())?;
    request
        .headers_mut()
        .extend(context.login.credentials.iter().map(|it| (AUTHORIZATION, it.header())));
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
    let _connection = context.env.tasks.request("http-client", connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, ANSWER_BYTES).collect().await?.to_bytes()))
}
