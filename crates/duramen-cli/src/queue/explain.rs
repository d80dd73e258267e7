//! `duramen queue explain`.

use clap::Args;
use duramen_client::{Explanation, MessageEvent, MessageId, Timestamp};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_report::shell::duramen;
use duramen_report::time;
use serde_json::{Value, json};

use super::QueueArgs;
use super::message::parse_id;

#[derive(Debug, Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    queue: QueueArgs,
    /// The message; default: the next one of each partition
    #[arg(value_name = "TOPIC/PARTITION/OFFSET", value_parser = parse_id)]
    message: Option<MessageId>,
}

/// Runs the command.
pub(super) async fn run(args: ExplainArgs, context: &Context) -> Result<(), CliError> {
    let client = args.queue.client.connect(context).await?;
    let explanations = client.queue(&args.queue.name).explain(args.message).await?;
    let topics: Vec<_> = explanations.iter().map(|it| it.topic.to_string()).collect();
    duramen_command::held_back::note(&client, topics).await;
    if explanations.is_empty() {
        let alter = duramen("queue alter").operand(&args.queue.name).flags("--topic TOPIC");
        return Err(CliError::Failed(format!("the queue reads no topics; add one with: {alter}")));
    }
    for found in explanations {
        let Explanation { topic, partition, offset, reason, text, time, blocked_by, history } =
            found;
        if context.json {
            output::json(&json!({
                "topic": topic, "partition": partition, "offset": offset, "reason": reason,
                "text": text, "time": time, "blocked_by": blocked_by,
                "history": history_json(&history),
            }))?;
        } else {
            let offset = offset.map(|offset| format!("/{offset}")).unwrap_or_default();
            output::line(&format!("{topic}/{partition}{offset}: {reason}: {text}"))?;
            print_history(&history)?;
        }
    }
    Ok(())
}

/// Converts the events of a message to a JSON array.
pub(crate) fn history_json(history: &[MessageEvent]) -> Value {
    history.iter().map(|event| json!({ "time": event.time, "text": event.text })).collect()
}

/// Prints an indented line for each event.
pub(crate) fn print_history(history: &[MessageEvent]) -> Result<(), CliError> {
    history.iter().try_for_each(|event| {
        let time = time::show(Timestamp::from_millis(event.time));
        output::line(&format!("  {time}  {}", event.text))
    })
}
