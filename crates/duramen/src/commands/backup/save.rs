//! Makes a backup of a running cluster.
//!
//! The order makes it consistent: the offsets of groups and the ledgers of queues are read before
//! the high watermarks, so they never refer to records that the backup lacks. Most batches are
//! copied even earlier, so that little time passes between those two steps. The schema registry is
//! copied last, so it has the schemas of all copied records.

use std::collections::{BTreeMap, BTreeSet};

use duramen_broker::SCHEMAS_TOPIC;
use duramen_client::{Client, ErrorCode, NamedPartition, PartitionId, TopicId};
use duramen_env::Env;
use duramen_proto::v1::CatalogTopic;

use super::SaveOptions;
use super::copy::Copier;
use super::progress::Progress;
use super::report::Summary;
use crate::archive::Archive;
use crate::archive::format::{Content, Manifest, SavedPartition, SavedQueue, SavedTopic};
use crate::error::CliError;
use crate::limits;

/// How far the groups and queues have read a partition.
#[derive(Clone, Default)]
struct Readers {
    groups: BTreeMap<String, (u64, String)>,
    ledgers: BTreeMap<String, Vec<Content>>,
    /// The offset from which the ledgers need the records.
    needed: Option<u64>,
    /// The queues that were deleted, or stopped reading the topic, during the backup.
    deleted: Vec<String>,
}

type AllReaders = BTreeMap<NamedPartition, Readers>;

pub(super) async fn run(
    client: &Client,
    archive: &Archive,
    options: &SaveOptions,
    env: &Env,
    progress: &Progress,
) -> Result<Summary, CliError> {
    let previous = archive.numbers().await?.pop_last();
    if let Some(number) = previous
        && archive.read_manifest(number).await?.cluster != client.cluster_id().to_string()
    {
        return Err(CliError::Failed(
            "the destination has backups of another cluster: use a new one".into(),
        ));
    }
    let number = previous.unwrap_or(0).saturating_add(1);
    let copier = Copier::new(client.backup(), archive, progress).await?;
    copy_batches(&copier, &catalog(client).await?.0, &AllReaders::new()).await?;
    for _ in 0..limits::BACKUP_ATTEMPTS {
        if let Some(manifest) = attempt(client, &copier, env).await? {
            let files = archive.complete(number, &manifest).await?;
            if let Some(keep) = options.keep {
                archive.prune(keep, files).await?;
            }
            return Ok(Summary::of(number, &manifest, Some(progress.bytes())));
        }
    }
    let problem = "the records of a queue are deleted faster than they are copied";
    Err(CliError::Failed(format!("{problem}: raise the retention of its topics")))
}

/// Returns `None` if records that a ledger needs were deleted before they were copied.
async fn attempt(
    client: &Client,
    copier: &Copier<'_>,
    env: &Env,
) -> Result<Option<Manifest>, CliError> {
    let time = env.clock.now().as_millis();
    let (topics, mut queues) = (catalog(client).await?.0, list_queues(client).await?);
    let mut readers = read_groups(client, copier).await?;
    let ledgers = copier.progress.run_jobs("ledgers", topics.iter().flat_map(partitions), |it| {
        copy_ledgers(copier, it, &queues)
    });
    for (partition, found) in ledgers.await? {
        let groups = readers.remove(&partition).unwrap_or_default().groups;
        readers.insert(partition, Readers { groups, ..found });
    }
    forget_deleted(&mut queues, &mut readers);
    // Consumers and workers may have written their results to new partitions.
    let (mut topics, producer_id_end) = catalog(client).await?;
    topics.retain(|topic| topic.name != SCHEMAS_TOPIC);
    let mut saved = copy_batches(copier, &topics, &readers).await?;
    if let Some(schemas) = catalog(client).await?.0.into_iter().find(|it| it.name == SCHEMAS_TOPIC)
    {
        saved.extend(copy_batches(copier, std::slice::from_ref(&schemas), &readers).await?);
        topics.insert(0, schemas);
    }
    for (name, Readers { mut groups, ledgers, needed, .. }) in readers {
        let Some(partition) = saved.get_mut(&name) else { continue };
        if needed.is_some_and(|needed| needed < partition.start) {
            return Ok(None);
        }
        // A client may commit any offset.
        groups.values_mut().for_each(|(offset, _)| *offset = partition.end.min(*offset));
        (partition.groups, partition.ledgers) = (groups, ledgers);
    }
    let topics = topics.into_iter().filter_map(|topic| {
        Some(SavedTopic {
            partitions: partitions(&topic).map(|it| saved.remove(&it)).collect::<Option<_>>()?,
            id: TopicId::from_slice(&topic.id)?.to_string(),
            name: topic.name,
            replicas: topic.replication_factor,
            settings: topic.settings.into_iter().collect(),
        })
    });
    let topics: Vec<_> = topics.collect();
    let names: BTreeSet<_> = topics.iter().map(|topic| &topic.name).collect();
    queues.iter_mut().for_each(|queue| queue.topics.retain(|name, _| names.contains(name)));
    let random = &env.random;
    let id = format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
    let cluster = client.cluster_id().to_string();
    Ok(Some(Manifest { id, cluster, time, producer_id_end, topics, queues }))
}

/// Returns all topics, and the end of the producer ids.
async fn catalog(client: &Client) -> Result<(Vec<CatalogTopic>, u64), CliError> {
    let catalog = client.backup().catalog().await?;
    if let Some(topic) = catalog.topics.iter().find(|topic| topic.restoring) {
        return Err(CliError::Failed(format!(
            "topic {:?} is being restored: finish the restore, or delete the topic",
            topic.name
        )));
    }
    Ok((catalog.topics, catalog.producer_id_end))
}

pub(super) fn partitions(topic: &CatalogTopic) -> impl Iterator<Item = NamedPartition> {
    let topic_id = TopicId::from_slice(&topic.id).unwrap_or_default();
    let ids = (0..topic.partitions).map(PartitionId::new);
    ids.map(move |partition| NamedPartition {
        topic: topic.name.as_str().into(),
        topic_id,
        partition,
    })
}

async fn list_queues(client: &Client) -> Result<Vec<SavedQueue>, CliError> {
    let queues = client.list_queues().await?.into_iter().map(|queue| {
        let explicit = queue.settings.into_iter().filter(|setting| setting.explicit);
        SavedQueue {
            name: queue.name,
            topics: queue.topics.into_iter().map(|it| (it.topic, it.weight)).collect(),
            settings: explicit.map(|it| (it.name, it.value)).collect(),
        }
    });
    Ok(queues.collect())
}

async fn read_groups(client: &Client, copier: &Copier<'_>) -> Result<AllReaders, CliError> {
    let mut list = client.groups().list().await?;
    // Each call waits for about one election.
    for _ in 0..limits::BACKUP_ATTEMPTS {
        if !list.shards_missing.is_empty() {
            list = client.groups().list().await?;
        }
    }
    if !list.shards_missing.is_empty() {
        return Err(CliError::Failed(
            "some consumer groups have no coordinator: see `duramen doctor`".into(),
        ));
    }
    let groups = copier.progress.run_jobs("groups", list.groups, |it| async move {
        unless_deleted(client.groups().describe(&it.group).await.map_err(CliError::from))
    });
    let mut readers = AllReaders::new();
    for group in groups.await?.into_iter().flatten() {
        for found in group.partitions {
            let Some(committed) = found.committed else { continue };
            let groups = &mut readers.entry(found.partition).or_default().groups;
            groups.insert(group.group.clone(), (committed.offset.get(), committed.metadata));
        }
    }
    Ok(readers)
}

async fn copy_ledgers(
    copier: &Copier<'_>,
    partition: NamedPartition,
    queues: &[SavedQueue],
) -> Result<(NamedPartition, Readers), CliError> {
    let mut readers = Readers::default();
    let queues = queues.iter().filter(|queue| queue.topics.contains_key(&*partition.topic));
    // The outputs are last: a message that finishes meanwhile leaves its ledger and may add some.
    for queue in queues.map(|queue| queue.name.as_str()).chain([""]) {
        let Some((pages, start)) = unless_deleted(copier.ledger(&partition, queue).await)? else {
            readers.deleted.push(queue.to_owned());
            continue;
        };
        if !pages.is_empty() {
            readers.needed = readers.needed.into_iter().chain([start]).min();
            readers.ledgers.insert(queue.to_owned(), pages);
        }
    }
    Ok((partition, readers))
}

/// Removes a topic from a queue if one of its ledgers is missing, and the queue with its last topic.
/// After a restore, the queue would deliver all records of that partition again.
fn forget_deleted(queues: &mut Vec<SavedQueue>, readers: &mut AllReaders) {
    let mut deleted = BTreeMap::<String, BTreeSet<String>>::new();
    for (partition, found) in &mut *readers {
        for queue in found.deleted.drain(..) {
            deleted.entry(queue).or_default().insert(partition.topic.to_string());
        }
    }
    for (partition, found) in readers {
        found.ledgers.retain(|queue, _| {
            deleted.get(queue).is_none_or(|topics| !topics.contains(&*partition.topic))
        });
    }
    queues.retain_mut(|queue| {
        let Some(topics) = deleted.get(&queue.name) else { return true };
        queue.topics.retain(|topic, _| !topics.contains(topic));
        !queue.topics.is_empty()
    });
}

async fn copy_batches(
    copier: &Copier<'_>,
    topics: &[CatalogTopic],
    readers: &AllReaders,
) -> Result<BTreeMap<NamedPartition, SavedPartition>, CliError> {
    let saved = copier.progress.run_jobs(
        "partitions",
        topics.iter().flat_map(partitions),
        |it| async move {
            let saved = copier.batches(&it, readers.get(&it).and_then(|it| it.needed)).await;
            Ok(unless_deleted(saved)?.map(|saved| (it, saved)))
        },
    );
    Ok(saved.await?.into_iter().flatten().collect())
}

/// Returns `None` if the topic, group or queue was deleted during the backup.
fn unless_deleted<T>(result: Result<T, CliError>) -> Result<Option<T>, CliError> {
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
            let ledgers = copied.iter().map(|&name| (name.into(), Vec::new())).collect();
            let deleted = deleted.iter().map(|&name| name.into()).collect();
            let readers = Readers { ledgers, deleted, ..Readers::default() };
            (NamedPartition { topic, topic_id: TopicId::NIL, partition }, readers)
        };
        let mut queues =
            vec![queue("gone", &["a"]), queue("changed", &["a", "b"]), queue("kept", &["a"])];
        let mut readers = AllReaders::from([
            read("a", 0, &["gone", "changed", "kept"], &[]),
            read("a", 1, &[], &["gone", "changed"]),
            read("b", 0, &["changed"], &[]),
        ]);
        forget_deleted(&mut queues, &mut readers);
        assert_eq!(queues, [queue("changed", &["b"]), queue("kept", &["a"])]);
        let ledgers: Vec<_> = readers.values().flat_map(|it| it.ledgers.keys()).collect();
        assert_eq!(ledgers, ["kept", "changed"]);
    }
}
