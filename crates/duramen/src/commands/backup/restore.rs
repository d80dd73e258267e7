//! Restores a backup into a running cluster.
//!
//! The cluster holds all progress, and every step can be repeated. The topics are opened for clients
//! last, when their records, ledgers and group offsets are complete.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use duramen_broker::SCHEMAS_TOPIC;
use duramen_client::{Client, GroupOffset, NamedPartition, Offset};
use duramen_proto::v1::restore_partition_request::Step;
use duramen_proto::v1::{self, CatalogTopic};
use duramen_queue::Policy;
use duramen_record::Batch;
use xxhash_rust::xxh3::xxh3_64;

use super::RestoreOptions;
use super::progress::Progress;
use super::report::Summary;
use super::save::partitions;
use crate::archive::Archive;
use crate::archive::format::{
    Chunk, Manifest, SavedPartition, SavedQueue, SavedTopic, page_path, partition_dir,
};
use crate::error::CliError;
use crate::limits;

struct Restore<'a> {
    client: &'a Client,
    archive: &'a Archive,
    manifest: &'a Manifest,
    progress: &'a Progress,
}

pub(super) async fn run(
    client: &Client,
    archive: &Archive,
    number: u32,
    options: &RestoreOptions,
    progress: &Progress,
) -> Result<Summary, CliError> {
    let manifest = &archive.read_manifest(number).await?;
    let restore = &Restore { client, archive, manifest, progress };
    restore.check_names().await?;
    let nodes =
        client.admin().describe_cluster().await?.nodes.iter().filter(|it| !it.leaving).count();
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    let mut topics = Vec::new();
    // One at a time, so that the placement of each topic considers the earlier ones.
    for saved in &manifest.topics {
        progress.show(format!("creating {}", saved.name));
        let replicas = options.replicas.map_or(saved.replicas.min(nodes), NonZeroU32::get);
        let topic = restore.create_topic(saved, replicas).await?;
        topics.extend(topic.restoring.then_some((saved, topic)));
    }
    if topics.is_empty() {
        progress.note("all topics of this backup are restored already; nothing was changed");
        return Ok(Summary::of(number, manifest, Some(0)));
    }
    progress.run_jobs("queues", &manifest.queues, |queue| restore.create_queue(queue)).await?;
    // Later calls then wait until their node knows the queues.
    client.backup().catalog().await?;
    let all = || {
        topics.iter().flat_map(|(saved, new)| {
            partitions(new)
                .zip(&saved.partitions)
                .map(|(target, it)| (saved.id.as_str(), target, it))
        })
    };
    progress
        .run_jobs("partitions", all(), |(id, target, saved)| restore.fill(id, target, saved))
        .await?;
    let mut groups = BTreeMap::<&str, Vec<GroupOffset>>::new();
    for (_, target, saved) in all() {
        for (group, (offset, metadata)) in &saved.groups {
            let offset = GroupOffset::new(target.clone(), Offset::new(*offset));
            groups
                .entry(group)
                .or_default()
                .push(GroupOffset { metadata: metadata.clone(), ..offset });
        }
    }
    let resets = progress.run_jobs("groups", groups, |(group, offsets)| async move {
        Ok(client.groups().reset(group, &offsets, None).await?)
    });
    resets.await?;
    for (_, topic) in topics {
        let request =
            v1::RestoreTopicRequest { topic: Some(topic), finish: true, ..Default::default() };
        client.backup().restore_topic(&request).await?;
    }
    Ok(Summary::of(number, manifest, Some(progress.bytes())))
}

impl Restore<'_> {
    /// Fails before anything is changed if a name is taken. The cluster checks each name again.
    async fn check_names(&self) -> Result<(), CliError> {
        let taken = |what: &str, name: &str| {
            CliError::Failed(format!(
                "{what} {name:?} exists: delete it, or restore into another cluster"
            ))
        };
        let names: BTreeSet<_> = self.manifest.topics.iter().map(|topic| &topic.name).collect();
        let mut existing = self.client.backup().catalog().await?.topics;
        existing.retain(|topic| names.contains(&topic.name));
        match existing.iter().find(|topic| topic.backup != self.manifest.id) {
            Some(CatalogTopic { name, restoring: true, .. }) => {
                return Err(CliError::Failed(format!(
                    "topic {name:?} is being restored from another backup: resume that one with \
                     --number, or delete its topics and queues"
                )));
            }
            Some(topic) if topic.name == SCHEMAS_TOPIC => {
                return Err(CliError::Failed(
                    "the cluster has its own schemas: restore into another cluster".into(),
                ));
            }
            Some(topic) => return Err(taken("topic", &topic.name)),
            // An earlier run may have created the queues.
            None if !existing.is_empty() => return Ok(()),
            None => {}
        }
        let names: BTreeSet<_> = self.manifest.queues.iter().map(|queue| &queue.name).collect();
        let queues = self.client.list_queues().await?;
        queues
            .iter()
            .find(|it| names.contains(&it.name))
            .map_or(Ok(()), |it| Err(taken("queue", &it.name)))
    }

    async fn create_topic(
        &self,
        saved: &SavedTopic,
        replicas: u32,
    ) -> Result<CatalogTopic, CliError> {
        if replicas < saved.replicas && saved.name != SCHEMAS_TOPIC {
            self.progress.note(&format!(
                "topic {} had {} replicas, and now has {replicas}",
                saved.name, saved.replicas
            ));
        }
        let topic = Some(CatalogTopic {
            name: saved.name.clone(),
            partitions: u32::try_from(saved.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: replicas,
            settings: saved.settings.clone().into_iter().collect(),
            backup: self.manifest.id.clone(),
            ..CatalogTopic::default()
        });
        let producer_id_end = self.manifest.producer_id_end;
        let request = v1::RestoreTopicRequest { topic, producer_id_end, ..Default::default() };
        Ok(self.client.backup().restore_topic(&request).await?)
    }

    async fn create_queue(&self, saved: &SavedQueue) -> Result<(), CliError> {
        let (name, mut settings) = (&saved.name, saved.settings.clone());
        if saved.topics.is_empty() {
            self.progress.note(&format!("skipped queue {name}, which has no topics"));
            return Ok(());
        }
        if let Some(topic) = Policy::parse(name, &settings).ok().and_then(|it| it.dead_letter_topic)
            && !self.manifest.topics.iter().any(|it| it.name == topic)
        {
            self.progress
                .note(&format!("queue {name}: skipped dead.letters, because {topic} was deleted"));
            settings.remove("dead.letters");
        }
        let topics = saved.topics.clone().into_iter();
        let request = v1::ChangeQueueRequest {
            queue: name.clone(),
            topics: topics.map(|(topic, weight)| v1::QueueTopic { topic, weight }).collect(),
            set: settings.into_iter().collect(),
            request_id: xxh3_64(format!("{} {name}", self.manifest.id).as_bytes()).max(1),
            ..v1::ChangeQueueRequest::default()
        };
        Ok(self.client.backup().restore_queue(&request).await?)
    }

    /// Restores the batches and ledgers of a partition. `topic_id` is that of the old cluster.
    async fn fill(
        &self,
        topic_id: &str,
        target: NamedPartition,
        saved: &SavedPartition,
    ) -> Result<(), CliError> {
        let (admin, dir) = (self.client.backup(), partition_dir(topic_id, target.partition.get()));
        let execute = async |step| admin.restore_partition(&target, step).await.map(Offset::get);
        // The log starts with a whole batch, even if a client has deleted some of its records.
        let mut base = saved.start;
        if let Some(chunk) = saved.chunks.first().filter(|chunk| chunk.start < base) {
            let bases =
                self.read(&dir, *chunk).await?.into_iter().map(|it| it.header().base_offset.get());
            base = bases.take_while(|it| *it <= saved.start).last().unwrap_or(base);
        }
        let mut end = execute(Step::SkipTo(base)).await?;
        while end < base {
            end = execute(Step::SkipTo(base)).await?;
        }
        for chunk in &saved.chunks {
            if chunk.end <= end {
                continue;
            }
            let mut batches = self.read(&dir, *chunk).await?.into_iter().peekable();
            while let Some(first) = batches.find(|batch| batch.header().base_offset.get() >= end) {
                let (mut bytes, most) =
                    (first.bytes().to_vec(), limits::BACKUP_CALL_BYTES as usize);
                while let Some(next) = batches.next_if(|it| bytes.len() + it.bytes().len() <= most)
                {
                    bytes.extend_from_slice(next.bytes());
                }
                self.progress.add(bytes.len());
                end = execute(Step::Batches(bytes.into())).await?;
            }
        }
        for (queue, pages) in &saved.ledgers {
            for content in pages {
                let page = self.archive.read(&page_path(*content), *content).await?;
                self.progress.add(page.len());
                execute(Step::Page(v1::LedgerPage { queue: queue.clone(), page })).await?;
            }
        }
        let delete_before = if base < saved.start { saved.start } else { 0 };
        execute(Step::Complete(v1::CompletePartition { end_offset: saved.end, delete_before }))
            .await?;
        Ok(())
    }

    async fn read(&self, dir: &str, chunk: Chunk) -> Result<Vec<Batch>, CliError> {
        let path = chunk.path(dir);
        let file = self.archive.read(&path, chunk.content).await?;
        chunk.batches(file).map_err(|problem| self.archive.damaged(&path, &problem))
    }
}
