//! `duramen dlq`: inspect, redrive and drop the dead letters of a queue.

mod job;
mod progress;

use clap::{Args, Subcommand};
use duramen_client::{MessageId, MessageState, PeekedMessage};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::render::text_or_base64;
use duramen_command::{output, table};
use duramen_report::shell::duramen;
use duramen_report::time;

use super::queue::message::{MessageJson, id_text, parse_id};
use super::queue::{ChangeArgs, QueueArgs, explain, peek};

const LIST: &str = "\
Examples:
  duramen dlq list billing --where 'key == alice'
  duramen dlq list billing --json | jq -r .error | sort | uniq -c";

const SHOW: &str = "\
Examples:
  duramen dlq show billing
  duramen dlq show billing orders/0/42 --json | jq -r .value";

const DROP: &str = "\
Examples:
  duramen dlq drop billing orders/0/42
  duramen dlq drop billing --where 'header.source == test' --dry-run

Without a message or --where, all dead letters are dropped.";

const REDRIVE: &str = "\
Examples:
  duramen dlq redrive billing
  duramen dlq redrive billing orders/0/42
  duramen dlq redrive billing --where 'key starts_with eu-' --rate 100 --max 5000
  duramen dlq redrive billing --to orders.failed --dry-run

The cluster runs the job, so it continues after Ctrl-C or the failure of a node.";

const STATUS: &str = "\
Example:
  duramen dlq status billing";

const STOP: &str = "\
Example:
  duramen dlq stop billing

The dead letters that the job has not processed remain dead.";

/// Dead letters.
#[derive(Debug, Subcommand)]
pub enum DlqCommand {
    /// List the dead letters of a queue
    #[command(after_help = LIST)]
    List(peek::ListArgs),
    /// Show one dead letter with its error and its deliveries
    #[command(after_help = SHOW)]
    Show(ShowArgs),
    /// Remove dead letters permanently
    #[command(after_help = DROP)]
    Drop(job::JobArgs),
    /// Deliver dead letters again, or move them to a topic
    #[command(after_help = REDRIVE)]
    Redrive(job::RedriveArgs),
    /// Show the progress of the latest redrive or drop
    #[command(after_help = STATUS)]
    Status(QueueArgs),
    /// Stop the running redrive or drop
    #[command(after_help = STOP)]
    Stop(ChangeArgs),
}

#[derive(Debug, Args)]
pub struct ShowArgs {
    #[command(flatten)]
    queue: QueueArgs,
    /// The dead letter; default: the first one
    #[arg(value_name = "TOPIC/PARTITION/OFFSET", value_parser = parse_id)]
    message: Option<MessageId>,
}

/// Runs one of the commands.
pub(crate) async fn run(command: DlqCommand, context: Context) -> Result<(), CliError> {
    match command {
        DlqCommand::List(args) => peek::list(args, Some(MessageState::Dead), &context).await,
        DlqCommand::Show(args) => show(&args, &context).await,
        DlqCommand::Drop(args) => job::drop_dead_letters(args, &context).await,
        DlqCommand::Redrive(args) => job::redrive(args, &context).await,
        DlqCommand::Status(args) => job::status(&args, &context).await,
        DlqCommand::Stop(args) => job::stop(&args, &context).await,
    }
}

async fn show(args: &ShowArgs, context: &Context) -> Result<(), CliError> {
    let queue = args.queue.connect(context).await?;
    let message = peek::find(&queue, args.message.as_ref(), Some(MessageState::Dead)).await?;
    let message = message.ok_or_else(|| match &args.message {
        Some(id) => not_dead(queue.name(), id),
        None => CliError::Failed(format!("{} has no dead letters", queue.name())),
    })?;
    let history = queue.explain(Some(message.id())).await?.pop().unwrap_or_default().history;
    if context.json {
        let mut json = serde_json::json!(MessageJson::new(&message));
        json["history"] = explain::history_json(&history);
        return output::json(&json);
    }
    for (name, text) in fields(&message) {
        for (number, line) in text.lines().enumerate() {
            let name = if number == 0 { name } else { "" };
            output::line(&format!("{name:<12}{line}"))?;
        }
    }
    output::line("history")?;
    explain::print_history(&history)
}

fn fields(message: &PeekedMessage) -> Vec<(&'static str, String)> {
    let text = |bytes: Option<&[u8]>| match bytes.map(text_or_base64) {
        None => "null".into(),
        Some((text, None)) => text.into_owned(),
        Some((text, Some(encoding))) => format!("{text} ({encoding})"),
    };
    let PeekedMessage { record, deliveries, failures, redrives, .. } = message;
    let headers = record.headers.iter();
    let headers =
        headers.map(|header| format!("{}={}\n", header.key, text(header.value.as_deref())));
    vec![
        ("message", id_text(&message.id())),
        ("timestamp", time::show(record.timestamp)),
        ("key", text(record.key.as_deref())),
        ("headers", headers.collect()),
        ("value", text(record.value.as_deref())),
        ("dead since", table::or_dash(message.time.map(time::show))),
        ("cause", message.cause.clone()),
        ("error", message.error.clone()),
        ("deliveries", format!("{deliveries} (failures: {failures}, redrives: {redrives})")),
    ]
}

fn not_dead(queue: &str, id: &MessageId) -> CliError {
    let id = id_text(id);
    let explain = duramen("queue explain").operand(queue).operand(&id);
    CliError::Failed(format!("{id} is not a dead letter; see: {explain}"))
}
