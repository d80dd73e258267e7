//! `duramen queue list` and `duramen queue describe`.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{ConfigEntry, QueueDefinition, QueueDescription, QueuePartition, Timestamp};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_report::{numbers, time};
use duramen_types::label;
use serde_json::{Value, json};

use super::QueueArgs;

/// Runs `list`.
pub(super) async fn list(args: &ClientArgs, context: &Context) -> Result<(), CliError> {
    let queues = args.connect(context).await?.list_queues().await?;
    if context.json {
        return output::json(&queues.iter().map(definition_json).collect::<Vec<_>>());
    }
    let rows = queues.iter().map(|queue| {
        vec![queue.name.clone(), topics_text(queue), table::or_dash(settings_text(queue))]
    });
    table::print(&["QUEUE", "TOPICS", "SETTINGS"], rows.collect())
}

/// Runs `describe`.
pub(super) async fn run(args: &QueueArgs, context: &Context) -> Result<(), CliError> {
    let QueueDescription { definition, partitions } =
        args.connect(context).await?.describe().await?;
    if context.json {
        let mut json = definition_json(&definition);
        json["partitions"] = partitions.iter().map(partition_json).collect();
        return output::json(&json);
    }
    output::line(&format!("queue {} on {}\n", definition.name, topics_text(&definition)))?;
    let header = ["PARTITION", "BACKLOG", "READY", "LEASED", "WAITING", "DEAD", "PARKED", "OLDEST"];
    table::print(&header, partitions.iter().map(row).collect())?;
    output::line("")?;
    summary(&partitions).iter().try_for_each(|line| output::line(line))?;
    output::line("")?;
    let rows = definition.settings.into_iter().map(|entry| {
        let origin = crate::topic::origin(&entry.name, is_set(&entry).then_some("queue"));
        vec![entry.name, entry.value, origin.into(), entry.documentation]
    });
    table::print(&["KEY", "VALUE", "SET BY", "VALID VALUES"], rows.collect())
}

fn is_set(entry: &ConfigEntry) -> bool {
    entry.explicit || entry.name.starts_with(duramen_queue::keys::RULE)
}

/// Returns the backlog and the number of messages in each state.
pub(super) fn counts(partition: &QueuePartition) -> [u64; 6] {
    let QueuePartition { backlog, ready, leased, waiting, dead, parked, .. } = *partition;
    [backlog, ready, leased, waiting, dead, parked]
}

fn row(partition: &QueuePartition) -> Vec<String> {
    let is_known = partition.error.is_none();
    let mut row = vec![format!("{}/{}", partition.topic, partition.partition)];
    row.extend(counts(partition).map(|count| table::or_dash(is_known.then_some(count))));
    row.push(table::or_dash(partition.oldest.map(Timestamp::from_millis).map(time::show)));
    row
}

/// Returns the lines below the table of partitions.
fn summary(partitions: &[QueuePartition]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut totals = BTreeMap::<&str, u64>::new();
    let mut names = BTreeSet::new();
    for QueuePartition { topic, partition, error, outbox_bytes, ended, workers, .. } in partitions {
        lines.extend(error.iter().map(|error| format!("{topic}/{partition}: {}", error.message)));
        if *outbox_bytes > 0 {
            lines.push(format!("{topic}/{partition}: {outbox_bytes} bytes of unsent outputs"));
        }
        for ended in ended.iter().filter(|ended| ended.count > 0) {
            let total = totals.entry(&ended.reason).or_default();
            *total = total.saturating_add(ended.count);
        }
        names.extend(workers.iter().cloned());
    }
    let totals =
        totals.iter().map(|(reason, count)| format!("{} {reason}", numbers::grouped(*count)));
    lines.push(format!("ended: {}", table::or_dash(joined(totals))));
    lines.push(format!("workers: {}", table::or_dash(joined(names.into_iter()))));
    lines
}

fn joined(texts: impl Iterator<Item = String>) -> Option<String> {
    texts.reduce(|all, text| all + ", " + &text)
}

/// Formats the topics in the syntax of `--topic`.
pub(super) fn topics_text(queue: &QueueDefinition) -> String {
    if queue.topics.is_empty() {
        return "no topic".to_owned();
    }
    table::list(queue.topics.iter().map(|topic| match topic.weight {
        1 => topic.topic.clone(),
        weight => format!("{}={weight}", topic.topic),
    }))
}

/// Formats the explicit settings, if there are any.
pub(super) fn settings_text(queue: &QueueDefinition) -> Option<String> {
    let explicit = queue.settings.iter().filter(|entry| is_set(entry));
    joined(explicit.map(|entry| {
        format!("{}={}", entry.name, label::without_secret(&entry.name, &entry.value))
    }))
}

/// Converts a definition to a JSON object.
pub(super) fn definition_json(queue: &QueueDefinition) -> Value {
    let topics = queue.topics.iter().map(|one| json!({ "topic": one.topic, "weight": one.weight }));
    let settings = queue.settings.iter().map(|entry| {
        json!({
            "name": entry.name, "value": entry.value, "explicit": entry.explicit,
            "documentation": entry.documentation,
        })
    });
    let (topics, settings): (Value, Value) = (topics.collect(), settings.collect());
    json!({ "name": queue.name, "topics": topics, "settings": settings })
}

fn partition_json(found: &QueuePartition) -> Value {
    let QueuePartition { topic, partition, .. } = found;
    if let Some(error) = &found.error {
        return json!({ "topic": topic, "partition": partition, "error": error.message });
    }
    let ended: Value = found.ended.iter().map(|ended| (&ended.reason, ended.count)).collect();
    json!({
        "topic": topic, "partition": partition, "backlog": found.backlog, "ready": found.ready,
        "leased": found.leased, "waiting": found.waiting, "dead": found.dead,
        "parked": found.parked, "ended": ended, "oldest": found.oldest, "workers": found.workers,
        "outbox_bytes": found.outbox_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_partition_is_not_shown_as_empty() {
        let error = Some(duramen_proto::v1::Error::default());
        let partition = QueuePartition { topic: "a".into(), error, ..QueuePartition::default() };
        assert_eq!(row(&partition).join(" "), "a/0 - - - - - - -");
        assert_eq!(partition_json(&partition).get("backlog"), None);
    }
}
