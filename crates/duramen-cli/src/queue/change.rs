//! `duramen queue create` and `duramen queue alter`.

use clap::Args;
use duramen_client::{ErrorCode, NewTopic, Queue, QueueChange, QueueDefinition, QueueTopic};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, values};
use duramen_queue::{Policy, keys, spelling};
use duramen_report::numbers::count;
use duramen_report::shell::duramen;

use super::ChangeArgs;
use super::describe::{counts, definition_json, settings_text, topics_text};
use crate::topic::parse_pair;

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Topic to read, with its share of the deliveries; default: the topic with the queue's name,
    /// which is created if it is missing
    #[arg(long, value_name = "TOPIC[=WEIGHT]", value_parser = parse_topic)]
    topic: Vec<QueueTopic>,
    /// Setting with its value
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
pub struct AlterArgs {
    /// Topic to add, or whose weight changes
    #[arg(long, value_name = "TOPIC[=WEIGHT]", value_parser = parse_topic)]
    topic: Vec<QueueTopic>,
    /// Topic to remove from the queue, with its messages and dead letters
    #[arg(long, value_name = "TOPIC")]
    remove_topic: Vec<String>,
    /// Setting with its new value
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    #[arg(required_unless_present_any = ["topic", "remove_topic", "reset"])]
    set: Vec<(String, String)>,
    /// Setting to reset to its default
    #[arg(long, value_name = "KEY")]
    reset: Vec<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

fn parse_topic(text: &str) -> Result<QueueTopic, &'static str> {
    let (topic, weight) = text.split_once('=').unwrap_or((text, "1"));
    match weight.parse() {
        Ok(weight @ 1..) if !topic.is_empty() => Ok(QueueTopic { topic: topic.into(), weight }),
        _ => Err("must be a topic, optionally with a positive weight, such as orders=3"),
    }
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    parse_pair(text).map_err(|_| "must be KEY=VALUE, such as lease=60s")
}

/// Says how the numbers in settings are understood.
fn echo(settings: &[(String, String)]) {
    for (key, value) in settings {
        spelling::durations(key, value).into_iter().for_each(|it| values::echo_duration(key, it));
        if key == keys::START.name() {
            drop(values::time(value));
        }
        if key == keys::MAX_LENGTH_BYTES.name() {
            values::echo_size(key, value);
        }
    }
}

/// Runs `create`.
pub(super) async fn create(args: CreateArgs, context: &Context) -> Result<(), CliError> {
    echo(&args.set);
    let ChangeArgs { queue, dry_run, .. } = args.change;
    let client = queue.client.connect(context).await?;
    let (name, queue) = (&queue.name, client.queue(&queue.name));
    let has_own_topic = args.topic.is_empty();
    let set = args.set.into_iter().collect();
    let change = QueueChange { topics: args.topic, set, dry_run, ..QueueChange::default() };
    let change = if has_own_topic { change.weighted_topic(name, 1) } else { change };
    let verb = if dry_run { "would create" } else { "created" };
    match queue.create(change.clone()).await {
        Err(error) if has_own_topic && error.code() == Some(ErrorCode::UnknownTopic) => {}
        created => return print(verb, &created?, dry_run, context),
    }
    // A typo must not leave a topic behind.
    check_settings(&queue, &change, context).await?;
    let topic = NewTopic::new(name).partitions(1);
    match client.admin().create_topic(if dry_run { topic.validate_only() } else { topic }).await {
        Ok(_) => output::note(&format!("{verb} topic {name} with 1 partition")),
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        Err(error) => return Err(error.into()),
    }
    let definition = match dry_run {
        true => QueueDefinition { name: name.clone(), topics: change.topics, settings: Vec::new() },
        false => queue.create(change).await?,
    };
    print(verb, &definition, dry_run, context)
}

/// Checks the settings of a new queue before its topic exists.
async fn check_settings(
    queue: &Queue,
    change: &QueueChange,
    context: &Context,
) -> Result<(), CliError> {
    let policy = spelling::to_stored(change.set.clone(), context.now())
        .and_then(|set| Policy::parse(queue.name(), &set))
        .map_err(|error| CliError::Failed(error.to_string()))?;
    // A node would only say that this topic does not exist.
    for (key, topic) in [
        (keys::FORWARD.name(), policy.forward),
        (keys::DEAD_LETTERS.name(), policy.dead_letter_topic),
    ] {
        if topic.as_deref() == Some(queue.name()) {
            return Err(CliError::Failed(format!("invalid {key}: the queue reads this topic")));
        }
    }
    let trial = QueueChange { topics: Vec::new(), ..change.clone() }.dry_run();
    match queue.create(trial).await {
        Ok(_) => Ok(()),
        // Releases 2 and 3 reject a dry run without topics.
        Err(error) if error.to_string().contains("must contain at least one topic") => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Runs `alter`.
pub(super) async fn alter(args: AlterArgs, context: &Context) -> Result<(), CliError> {
    if !args.remove_topic.is_empty() {
        args.change
            .confirm(&format!("Remove the messages of {} from", args.remove_topic.join(",")))?;
    }
    echo(&args.set);
    let ChangeArgs { queue, dry_run, .. } = args.change;
    let change = QueueChange {
        topics: args.topic,
        set: args.set.into_iter().collect(),
        remove_topics: args.remove_topic,
        unset: args.reset,
        dry_run,
    };
    let queue = queue.connect(context).await?;
    let mut notes = Vec::new();
    if !change.remove_topics.is_empty() {
        let mut partitions = queue.describe().await?.partitions;
        partitions.retain(|partition| change.remove_topics.contains(&partition.topic));
        let messages = partitions.iter().flat_map(counts).fold(0, u64::saturating_add);
        let verb = if dry_run { "would discard" } else { "discarded" };
        notes.push(format!("{verb} {}, including dead letters", count(messages, "message")));
    }
    if change.set.contains_key("start") && change.topics.is_empty() {
        let reset = duramen("queue reset").operand(queue.name()).flags("--to earliest");
        notes.push(format!("start applies only to new topics; to read older records: {reset}"));
    }
    let definition = queue.alter(change).await?;
    notes.iter().for_each(|note| output::note(note));
    print(if dry_run { "would alter" } else { "altered" }, &definition, dry_run, context)
}

fn print(
    verb: &str,
    queue: &QueueDefinition,
    dry_run: bool,
    context: &Context,
) -> Result<(), CliError> {
    if context.json {
        let mut json = definition_json(queue);
        json["dry_run"] = dry_run.into();
        return output::json(&json);
    }
    let settings = settings_text(queue).map(|text| format!(" with {text}")).unwrap_or_default();
    output::line(&format!("{verb} queue {} on {}{settings}", queue.name, topics_text(queue)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weight_is_optional_and_positive() {
        assert_eq!(parse_topic("a"), Ok(QueueTopic { topic: "a".into(), weight: 1 }));
        assert_eq!(parse_topic("a.b=8"), Ok(QueueTopic { topic: "a.b".into(), weight: 8 }));
        for wrong in ["", "=1", "a=", "a=0", "a=-1", "a=high"] {
            assert!(parse_topic(wrong).is_err(), "{wrong}");
        }
    }
}
