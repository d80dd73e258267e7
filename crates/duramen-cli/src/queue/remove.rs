//! The commands that remove messages: `duramen queue delete`, `purge`, `reset` and `cancel`.

use clap::Args;
use duramen_client::{MessageId, QueueReset, QueueStart, Timestamp};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table, values};
use duramen_report::numbers::count;
use duramen_report::shell::duramen;
use serde_json::{Value, json};

use super::message::{id_text, parse_id};
use super::{ChangeArgs, describe, peek};

#[derive(Debug, Args)]
pub struct ResetArgs {
    /// The new start; a time selects the first record that was appended then or later, whatever
    /// its timestamp
    #[arg(long, value_name = "TIME|earliest|latest")]
    to: String,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct CancelArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// The message
    #[arg(value_name = "TOPIC/PARTITION/OFFSET", value_parser = parse_id)]
    message: MessageId,
}

/// Runs `delete`.
pub(super) async fn delete(args: &ChangeArgs, context: &Context) -> Result<(), CliError> {
    let queue = args.queue.connect(context).await?;
    let name = queue.name();
    let text = if args.dry_run {
        let partitions = queue.describe().await?.partitions;
        let messages = partitions.iter().flat_map(describe::counts).fold(0, u64::saturating_add);
        let is_exact = partitions.iter().all(|partition| partition.error.is_none());
        let bound = if is_exact { "" } else { "at least " };
        format!("would delete queue {name} with {bound}{}", count(messages, "message"))
    } else {
        args.confirm("Delete")?;
        queue.delete().await?;
        format!("deleted queue {name}; its topics remain")
    };
    if context.json {
        return output::json(&json!({ "deleted": name, "dry_run": args.dry_run }));
    }
    output::line(&text)
}

/// Runs `purge`.
pub(super) async fn purge(args: &ChangeArgs, context: &Context) -> Result<(), CliError> {
    warn_about_states(args, context).await?;
    args.confirm("Remove all messages and dead letters from")?;
    restart(args, QueueStart::Latest, context).await
}

/// Runs `reset`.
pub(super) async fn reset(args: &ResetArgs, context: &Context) -> Result<(), CliError> {
    let to = parse_start(&args.to, context.now())?;
    warn_about_states(&args.change, context).await?;
    args.change.confirm("Remove the messages before the new start and restart")?;
    restart(&args.change, to, context).await
}

async fn warn_about_states(args: &ChangeArgs, context: &Context) -> Result<(), CliError> {
    let definition = args.queue.connect(context).await?.definition().await?;
    if definition.settings.iter().any(|it| it.name == "sessions" && it.value == "on") {
        output::note(
            "the states of sessions remain; a saga whose timeout is removed waits without end, \
             and a replayed step changes the current state again",
        );
    }
    Ok(())
}

fn parse_start(text: &str, now: Timestamp) -> Result<QueueStart, CliError> {
    match text {
        "earliest" | "first" => Ok(QueueStart::Earliest),
        "latest" | "last" => Ok(QueueStart::Latest),
        _ => values::time(text)
            .map(|time| QueueStart::Time(time.resolve(now)))
            .map_err(|error| CliError::Usage(format!("--to: {error}; or use earliest or latest"))),
    }
}

async fn restart(args: &ChangeArgs, to: QueueStart, context: &Context) -> Result<(), CliError> {
    let queue = args.queue.connect(context).await?;
    let QueueReset { starts, removed } = queue.reset(to, args.dry_run).await?;
    if context.json {
        let starts = starts.iter().map(|MessageId { topic, partition, offset }| {
            json!({ "topic": topic, "partition": partition, "offset": offset })
        });
        return output::json(&json!({
            "queue": queue.name(), "removed": removed, "starts": starts.collect::<Value>(),
            "dry_run": args.dry_run,
        }));
    }
    let verb = if args.dry_run { "would remove" } else { "removed" };
    output::line(&format!("{verb} {} from {}\n", count(removed, "message"), queue.name()))?;
    let rows = starts
        .iter()
        .map(|id| vec![format!("{}/{}", id.topic, id.partition), id.offset.to_string()]);
    table::print(&["PARTITION", "NEW START"], rows.collect())
}

/// Runs `cancel`.
pub(super) async fn cancel(args: CancelArgs, context: &Context) -> Result<(), CliError> {
    let queue = args.change.queue.connect(context).await?;
    let (name, id, dry_run) = (queue.name(), id_text(&args.message), args.change.dry_run);
    args.change.confirm(&format!("Remove {id} from"))?;
    let was_open = match dry_run {
        true => peek::find(&queue, Some(&args.message), None).await?.is_some(),
        false => queue.cancel(args.message).await?,
    };
    if !was_open {
        return Err(CliError::Failed(format!(
            "{id} is not an open message; see: {}",
            duramen("queue explain").operand(name).operand(&id)
        )));
    }
    if context.json {
        return output::json(&json!({ "queue": name, "canceled": id, "dry_run": dry_run }));
    }
    output::line(&format!("{} {id}", if dry_run { "would cancel" } else { "canceled" }))
}
