//! Finds the settings that are stored but not enforced: those of other systems, a retention that
//! queues exceed, and a topic for dead letters that is missing.

use duramen_metadata::{Queue, Settings, State, Topic, dead_topic};
use duramen_types::TopicPartition;

use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::dialect::Dialects;
use crate::limits;
use crate::queues::carry::holds_switch_off;
use crate::tier::holding_message;

/// Returns a line for each of the first topics and queues that have such settings.
pub(super) fn report(
    local: &ServingNode,
    state: &State,
    caller: &Caller,
    dialects: Dialects,
) -> Vec<String> {
    let queues = state.queues().iter().flat_map(|it| {
        let lines = [line(dialects, "queue", &it.name, &it.settings), dead_topic_line(state, it)];
        let lines = lines.into_iter().flatten();
        lines.filter(|_| local.guard.allows(caller, Operation::Describe, Resource::Queue(&it.name)))
    });
    let may_describe = |topic: &Topic| {
        local.guard.allows(caller, Operation::DescribeConfigs, Resource::Topic(&topic.name))
    };
    let topics = state.topics().filter_map(|it| {
        line(dialects, "topic", &it.name, &it.settings).filter(|_| may_describe(it))
    });
    let read = state.topics().filter(|it| state.queues().of_topic(it.id).next().is_some());
    let retentions = read.filter_map(|it| retention_line(local, it).filter(|_| may_describe(it)));
    let of_cluster =
        dialects.iter().filter_map(|it| it.unenforced_in_cluster(state)).map(str::to_owned);
    let lines = retentions.chain(of_cluster).chain(queues).chain(topics);
    lines.take(limits::REPORTED_SETTINGS).collect()
}

fn line(dialects: Dialects, kind: &str, name: &str, settings: &Settings) -> Option<String> {
    let is_set =
        |key: &str| settings.get(key).is_some_and(|value| !matches!(value.as_str(), "" | "false"));
    let labels = dialects.iter().flat_map(|it| it.unenforced_labels());
    let found: Vec<_> = labels.filter(|(key, _)| is_set(key)).map(|(_, name)| *name).collect();
    (!found.is_empty()).then(|| format!("{kind} {name}: {}", found.join(", ")))
}

fn dead_topic_line(state: &State, queue: &Queue) -> Option<String> {
    let topic = dead_topic(&queue.settings).filter(|it| state.topic(it).is_none())?;
    Some(format!(
        "queue {}: dead.letters, because the topic {topic} does not exist; create it, and send the \
         dead letters so far with `duramen dlq redrive --to`",
        queue.name
    ))
}

/// Describes the first partition that queues keep above its retention. Checks only local leaders.
fn retention_line(local: &ServingNode, topic: &Topic) -> Option<String> {
    topic.partitions().find_map(|(partition, _)| {
        let excess = describe_excess(local, topic, TopicPartition { topic: topic.id, partition })?;
        Some(format!("topic {}/{partition}: {excess}", topic.name))
    })
}

fn describe_excess(local: &ServingNode, topic: &Topic, id: TopicPartition) -> Option<String> {
    let handle = local.replicas.get(id).filter(|it| it.group.serving_term().is_some())?;
    if topic.tier().is_some() {
        let offset = holding_message(local, topic, id, &handle.group)?;
        return Some(format!(
            "retention, because a queue has not finished the message at offset {offset}; \
             see `duramen queue explain`"
        ));
    }
    if let Some(offset) = holds_switch_off(local, id, &handle.group) {
        return Some(format!(
            "remote.storage.enable=false and retention, because the message at offset {offset} is \
             only in the tier; repair the store, free some space, switch the tier on again, or use \
             `duramen topic delete-records`"
        ));
    }
    let config = topic.config();
    let tolerated = config.retention_bytes?.max(config.segment_bytes);
    // Retention by size removes the segments before the first record.
    let kept = handle.group.segments().into_iter().skip_while(|it| it.base_offset == it.end_offset);
    let bytes: u64 = kept.map(|it| it.bytes.saturating_sub(it.record_bytes)).sum();
    (bytes > tolerated).then(|| {
        format!(
            "retention.bytes, because {bytes} bytes of queue entries stay as long as older records; \
             lower retention.ms, or use `duramen topic delete-records`"
        )
    })
}
