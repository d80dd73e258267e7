//! Saves how far the groups and queues have read.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Client, ErrorCode, NamedPartition, PartitionId, TopicId};
use duramen_command::error::CliError;

use super::copy::Copier;
use super::outage::Outage;
use super::progress::Progress;
use crate::archive::format::{Content, Removed, SavedQueue};
use crate::limits;

/// The committed offsets and their metadata, by partition and group. The key has no name, because
/// a coordinator may not know the name of a new topic yet.
pub(super) type Offsets = BTreeMap<(TopicId, PartitionId), BTreeMap<String, (u64, String)>>;

/// What the coordinators have answered.
pub(super) struct Groups {
    pub(super) offsets: Offsets,
    /// The names of the groups that were read.
    pub(super) read: BTreeSet<String>,
    /// Whether the cluster has no other groups.
    pub(super) is_complete: bool,
}

/// The saved ledgers of a partition.
#[derive(Default)]
pub(super) struct Ledgers {
    /// What the partition had removed before its ledgers were read.
    pub(super) before: Removed,
    pub(super) pages: BTreeMap<String, Vec<Content>>,
    /// The queues that were deleted, or stopped reading the topic, during the backup.
    deleted: Vec<String>,
}

pub(super) type AllLedgers = BTreeMap<NamedPartition, Ledgers>;

pub(super) async fn list_queues(client: &Client) -> Result<Vec<SavedQueue>, CliError> {
    let queues = client.backup().queues().await?.into_iter().map(|queue| {
        let explicit = queue.settings.into_iter().filter(|setting| setting.explicit);
        SavedQueue {
            name: queue.name,
            topics: queue.topics.into_iter().map(|it| (it.topic, it.weight)).collect(),
            settings: explicit.map(|it| (it.name, it.value)).collect(),
        }
    });
    Ok(queues.collect())
}

pub(super) async fn read_groups(
    client: &Client,
    outage: &Outage<'_>,
    progress: &Progress,
) -> Result<Groups, CliError> {
    let mut list = client.groups().list().await?;
    // Each call waits for about one election.
    for _ in 0..limits::BACKUP_ATTEMPTS {
        if !list.shards_missing.is_empty() {
            list = client.groups().list().await?;
        }
    }
    let is_complete = &Cell::new(list.shards_missing.is_empty());
    if !is_complete.get() && !outage.is_tolerated {
        return Err(CliError::Failed(
            "some consumer groups have no coordinator: see `duramen doctor`".into(),
        ));
    }
    let groups = progress.run_jobs("groups", list.groups, |it| async move {
        match client.groups().describe(&it.group).await.map_err(CliError::from) {
            Err(error) if outage.excuses(&error) => {
                is_complete.set(false);
                Ok(None)
            }
            described => unless_deleted(described),
        }
    });
    let mut offsets = Offsets::new();
    let mut read = BTreeSet::new();
    for group in groups.await?.into_iter().flatten() {
        read.insert(group.group.clone());
        for found in group.partitions {
            let Some(committed) = found.committed else { continue };
            let key = (found.partition.topic_id, found.partition.partition);
            let committed = (committed.offset.get(), committed.metadata);
            offsets.entry(key).or_default().insert(group.group.clone(), committed);
        }
    }
    Ok(Groups { offsets, read, is_complete: is_complete.get() })
}

/// Copies the ledgers of the partitions. Removes from `queues` what was deleted meanwhile.
pub(super) async fn copy_ledgers(
    copier: &Copier<'_>,
    outage: &Outage<'_>,
    progress: &Progress,
    partitions: impl Iterator<Item = NamedPartition>,
    queues: &mut Vec<SavedQueue>,
) -> Result<AllLedgers, CliError> {
    let listed = queues.as_slice();
    let copied = progress.run_jobs("ledgers", partitions, |it| async move {
        outage.unless_down(&it, Box::pin(copy_partition(copier, it.clone(), listed))).await
    });
    let mut ledgers = copied.await?.into_iter().flatten().collect();
    forget_deleted(queues, &mut ledgers);
    Ok(ledgers)
}

async fn copy_partition(
    copier: &Copier<'_>,
    partition: NamedPartition,
    queues: &[SavedQueue],
) -> Result<(NamedPartition, Ledgers), CliError> {
    let log = unless_deleted(copier.state(&partition).await)?.unwrap_or_default();
    let before = Removed {
        start: log.log_start_offset,
        compacted: log.compacted_offset,
        tombstones: log.tombstone_offset,
    };
    let mut ledgers = Ledgers { before, ..Ledgers::default() };
    let queues = queues.iter().filter(|queue| queue.topics.contains_key(&*partition.topic));
    // The outputs are last: a message that finishes meanwhile leaves its ledger and may add some.
    for queue in queues.map(|queue| queue.name.as_str()).chain([""]) {
        match unless_deleted(copier.ledger(&partition, queue).await)? {
            None => ledgers.deleted.push(queue.to_owned()),
            Some(pages) if pages.is_empty() => {}
            Some(pages) => drop(ledgers.pages.insert(queue.to_owned(), pages)),
        }
    }
    Ok((partition, ledgers))
}

/// Removes a topic from a queue if one of its ledgers is missing, and the queue with its last topic.
/// After a restore, the queue would deliver all records of that partition again.
fn forget_deleted(queues: &mut Vec<SavedQueue>, readers: &mut AllLedgers) {
    let mut deleted = BTreeMap::<String, BTreeSet<String>>::new();
    for (partition, found) in &mut *readers {
        for queue in found.deleted.drain(..) {
            deleted.entry(queue).or_default().insert(partition.topic.to_string());
        }
    }
    for (partition, found) in readers {
        found.pages.retain(|queue, _| {
            deleted.get(queue).is_none_or(|topics| !topics.contains(&*partition.topic))
        });
    }
    queues.retain_mut(|queue| {
        let Some(topics) = deleted.get(&queue.name) else { return true };
        queue.topics.retain(|topic, _| !topics.contains(topic));
        !queue.topics.is_empty()
    });
}

/// Returns `None` if the topic, group or queue was deleted during the backup.
pub(super) fn unless_deleted<T>(result: Result<T, CliError>) -> Result<Option<T>, CliError> {
    use ErrorCode::{UnknownGroup, UnknownQueue, UnknownTopic, UnknownTopicId};
    match result {
        Err(CliError::Client(error))
            if matches!(
                error.code(),
                Some(UnknownTopic | UnknownTopicId | UnknownGroup | UnknownQueue)
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_that_is_deleted_during_a_backup_is_left_out() {
        let queue = |name: &str, topics: &[&str]| SavedQueue {
            name: name.into(),
            topics: topics.iter().map(|&topic| (topic.into(), 1)).collect(),
            settings: BTreeMap::new(),
        };
        let read = |topic: &str, id, copied: &[&str], deleted: &[&str]| {
            let (topic, partition) = (topic.into(), PartitionId::new(id));
            let pages = copied.iter().map(|&name| (name.into(), Vec::new())).collect();
            let deleted = deleted.iter().map(|&name| name.into()).collect();
            let readers = Ledgers { pages, deleted, ..Ledgers::default() };
            (NamedPartition { topic, topic_id: TopicId::NIL, partition }, readers)
        };
        let mut queues =
            vec![queue("gone", &["a"]), queue("changed", &["a", "b"]), queue("kept", &["a"])];
        let mut readers = AllLedgers::from([
            read("a", 0, &["gone", "changed", "kept"], &[]),
            read("a", 1, &[], &["gone", "changed"]),
            read("b", 0, &["changed"], &[]),
        ]);
        forget_deleted(&mut queues, &mut readers);
        assert_eq!(queues, [queue("changed", &["b"]), queue("kept", &["a"])]);
        let ledgers: Vec<_> = readers.values().flat_map(|it| it.pages.keys()).collect();
        assert_eq!(ledgers, ["kept", "changed"]);
    }
}
