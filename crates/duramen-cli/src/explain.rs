//! `duramen explain`: says why a group has not received a record. It asks the JSON API of a node, so
//! it has the same answer as the console.

use std::time::Duration;

use bytes::Bytes;
use clap::{ArgGroup, Args};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::http_client::HttpArgs;
use duramen_command::table;
use duramen_command::{output, values};
use duramen_report::objects::ExplanationJson;
use duramen_types::time::TimeSpec;
use http::Method;

const EXAMPLES: &str = "\
Examples:
  duramen explain orders --group billing --key order-17     the newest record with this key
  duramen explain orders --group billing --partition 2 --offset 1200
  duramen explain orders --group billing --time 15m         the first record since then
  duramen explain orders --group billing                    the oldest unread record

The command uses the HTTP port of a node. Unless security is enforced, that port answers only on
the node's own machine; see http_access. For a queue, use `duramen queue explain`.";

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
    #[arg(long, group = "record", value_parser = values::time)]
    time: Option<TimeSpec>,
    /// Look only in this partition
    #[arg(long, short)]
    partition: Option<u32>,
    /// Seconds for the search of a key, at most 60
    #[arg(long, default_value_t = duramen_http::limits::SEARCH_SECONDS)]
    seconds: u64,
    #[command(flatten)]
    node: HttpArgs,
}

/// Runs the command.
pub(crate) async fn run(args: ExplainArgs, context: Context) -> Result<(), CliError> {
    let mut node = args.node.connect(&context).await?;
    node.timeout = node.timeout.saturating_add(Duration::from_secs(args.seconds));
    let (status, body) = node.send(Method::GET, &args.path(&context), Bytes::new()).await?;
    if let Ok(error) = serde_json::from_slice(&body) {
        return Err(node.refused(error));
    }
    let found: ExplanationJson = serde_json::from_slice(&body).map_err(|_| {
        node.failed(&format!("unexpected answer ({status}); the node may be starting or too old"))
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
