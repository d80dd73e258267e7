//! `duramen trace`: shows a conversation as a tree. It asks the JSON API of a node, so it has the same
//! answer as the console.

use clap::Args;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::http_client::HttpArgs;
use duramen_command::{output, values};
use duramen_http::limits::SEARCH_SECONDS_MAX;
use duramen_report::numbers::count;
use duramen_report::objects::ErrorJson;
use duramen_report::time;
use duramen_report::trace::{Fate, FateState, TraceJson, TraceLine, TraceProgress, TracedMessage};
use duramen_types::Timestamp;
use duramen_types::time::TimeSpec;
use indicatif::{DecimalBytes, ProgressBar};
use serde::Deserialize;

const EXAMPLES: &str = "\
Examples:
  duramen trace order-17                              in all topics, the newest records first
  duramen trace order-17 --topic orders --topic billing
  duramen trace order-17 --since 3d --until 2d

The exit code is 1 if no message was found.

The command uses the HTTP port of a node. Unless security is enforced, that port answers only on
the node's own machine; see http_access.";

/// A long chain of messages must leave room for their text.
const INDENTS_MAX: usize = 24;

/// Options of `duramen trace`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct TraceArgs {
    /// A conversation, the id of a W3C trace, or a key
    id: String,
    /// Search only this topic; may be repeated
    #[arg(long = "topic", short, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Find only records with this timestamp or a later one
    #[arg(long, value_name = "TIME", value_parser = values::time)]
    since: Option<TimeSpec>,
    /// Find only records before this timestamp
    #[arg(long, value_name = "TIME", value_parser = values::time)]
    until: Option<TimeSpec>,
    /// Stop the search after this many seconds, at most 60
    #[arg(long, default_value_t = SEARCH_SECONDS_MAX,
          value_parser = clap::value_parser!(u64).range(1..=SEARCH_SECONDS_MAX))]
    seconds: u64,
    /// Stop the search after about this many stored bytes [default: 4GiB]
    #[arg(long, value_name = "SIZE", value_parser = values::size::<u64>)]
    max_bytes: Option<u64>,
    #[command(flatten)]
    node: HttpArgs,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Trace(TraceLine),
    Refused(ErrorJson),
    Failed { error: ErrorJson },
}

/// Runs the command.
pub(crate) async fn run(args: TraceArgs, context: Context) -> Result<(), CliError> {
    let spinner = ProgressBar::new_spinner();
    let traced = search(&args, &context, &spinner).await;
    spinner.finish_and_clear();
    let trace = traced?;
    if context.json {
        output::json(&trace)?;
    } else {
        print(&trace, &args.id)?;
    }
    if trace.messages.is_empty() && !trace.is_complete {
        return Err(CliError::Failed(format!("the search is incomplete, and {}", trace.summary)));
    }
    if trace.messages.is_empty() {
        return Err(CliError::Failed(format!("{} in {}", trace.summary, searched(trace.searched))));
    }
    Ok(())
}

async fn search(
    args: &TraceArgs,
    context: &Context,
    spinner: &ProgressBar,
) -> Result<TraceJson, CliError> {
    let node = args.node.connect(context).await?;
    let mut lines = node.get_lines(&args.path(context)).await?;
    while let Some(line) = lines.next().await? {
        match serde_json::from_slice(&line) {
            Ok(Line::Trace(TraceLine::Trace(trace))) => return Ok(trace),
            Ok(Line::Trace(TraceLine::Progress(progress))) => {
                let found = progress.found;
                spinner.set_message(format!("{found} found in {}", searched(progress)));
                spinner.tick();
            }
            Ok(Line::Refused(error) | Line::Failed { error }) => {
                return Err(node.refused(error));
            }
            _ => break,
        }
    }
    Err(node.failed("unexpected answer; the node may be starting, stopping or too old"))
}

impl TraceArgs {
    fn path(&self, context: &Context) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("id", &self.id);
        query.append_pair("seconds", &self.seconds.to_string());
        if !self.topics.is_empty() {
            query.append_pair("topics", &self.topics.join(","));
        }
        for (name, time) in [("since", self.since), ("until", self.until)] {
            if let Some(time) = time {
                query.append_pair(name, &time.resolve(context.now()).as_millis().to_string());
            }
        }
        if let Some(bytes) = self.max_bytes {
            query.append_pair("max_bytes", &bytes.to_string());
        }
        format!("/v1/trace?{}", query.finish())
    }
}

fn searched(progress: TraceProgress) -> String {
    let records = count(progress.records, "record");
    format!("{records} of {} ({})", count(progress.topics, "topic"), DecimalBytes(progress.bytes))
}

fn print(trace: &TraceJson, id: &str) -> Result<(), CliError> {
    for message in &trace.messages {
        let shown_time = time::show(Timestamp::from_millis(message.timestamp));
        let indent = "  ".repeat((message.depth as usize).min(INDENTS_MAX));
        output::line(&format!("{shown_time:24}  {indent}{}", title(message, id)))?;
        for fate in &message.queues {
            output::line(&format!("{:24}  {indent}- {}", "", describe(fate)))?;
        }
    }
    if !trace.messages.is_empty() {
        output::line(&format!("\n{}; searched {}", trace.summary, searched(trace.searched)))?;
    }
    trace.gaps.iter().try_for_each(|gap| output::line(&format!("incomplete: {gap}")))
}

fn title(message: &TracedMessage, id: &str) -> String {
    let mut title = message.id();
    if let Some(kind) = &message.kind {
        title += &format!(" {kind}");
    }
    if let (0, Some(cause)) = (message.depth, &message.cause) {
        title += &format!(" (caused by {cause})");
    }
    if let Some(other) = message.conversation.as_ref().filter(|it| message.depth == 0 && *it != id)
    {
        title += &format!(" (conversation {other})");
    }
    title
}

fn describe(fate: &Fate) -> String {
    let Fate { queue, reason, text, .. } = fate;
    match (fate.state, fate.time) {
        (FateState::Ended, Some(ended)) if reason != "elapsed" => {
            format!("queue {queue}: {reason} at {}", time::show(Timestamp::from_millis(ended)))
        }
        _ => format!("queue {queue}: {reason}: {text}"),
    }
}
