//! Restores a backup into a running cluster.
//!
//! The cluster holds all progress, and every step can be repeated. The topics are opened for clients
//! when their records, ledgers and group offsets are complete. Users and quotas are last, so that
//! they cannot hinder the restore.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use duramen_broker::SCHEMAS_TOPIC;
use duramen_client::{
    Client, ClientError, ErrorCode, GroupOffset, NamedPartition, Offset, QueueChange,
};
use duramen_command::error::CliError;
use duramen_metadata::TierConfig;
use duramen_proto::v1::restore_partition_request::Step;
use duramen_proto::v1::{self, CatalogTopic};
use duramen_queue::PageOutline;
use duramen_record::RECORDS_MAX;
use duramen_types::FeatureLevel;
use xxhash_rust::xxh3::xxh3_64;

use super::progress::Progress;
use super::report::Summary;
use super::save::partitions;
use super::selection::{Existing, Selection, select};
use super::{RestoreOptions, needs, objects, security, topology};
use crate::archive::Archive;
use crate::archive::format::{
    Manifest, SavedPartition, SavedQueue, SavedTopic, page_path, partition_dir,
};
use crate::limits;
use crate::packer::Packer;

struct Restore<'a> {
    client: &'a Client,
    archive: &'a Archive,
    manifest: &'a Manifest,
    selection: &'a Selection,
    progress: &'a Progress,
}

pub(super) async fn run(
    client: &Client,
    archive: &Archive,
    number: u32,
    options: &RestoreOptions,
    progress: &Progress,
) -> Result<Summary, CliError> {
    let mut manifest = archive.read_manifest(number).await?;
    if manifest.security_only {
        return Err(CliError::Failed(
            "this backup has only users, ACLs and quotas: restore it with --security-only".into(),
        ));
    }
    let mut users = Vec::new();
    if options.security {
        users = security::read(archive, &manifest).await?;
        security::check_permission(client).await?;
    } else if manifest.security.is_some() && options.topics.is_empty() {
        progress.note("the saved users, ACLs and quotas are not restored without --security");
    }
    if client.admin().describe_cluster().await?.level >= FeatureLevel::NINE.get() {
        topology::migrate(&mut manifest);
    }
    let selection = &select(&mut manifest, options, &Existing::read(client).await?, progress)?;
    let missing = Box::pin(objects::skip_gone(archive, &mut manifest, progress)).await?;
    let manifest = &manifest;
    Box::pin(objects::check_adoptable(client, archive, manifest)).await?;
    let doubts = needs::describe_possible_losses(manifest, |_| None, |_| 0);
    needs::describe_left_out(manifest).iter().chain(&doubts).for_each(|text| progress.note(text));
    let restore = Restore { client, archive, manifest, selection, progress };
    Box::pin(restore.topics(options.replicas)).await.inspect_err(|_| {
        progress.note(
            "topics that this restore has created cannot be used, and keep backups from working, \
             until you run it again or delete them",
        );
    })?;
    security::restore(client, &users, progress).await?;
    Ok(Summary::of(number, manifest, Some(progress.bytes())).without(missing))
}

/// Restores the users, API keys, ACLs and quotas of any backup that has them, and nothing else.
pub(super) async fn security_only(
    client: &Client,
    archive: &Archive,
    number: u32,
    progress: &Progress,
) -> Result<Summary, CliError> {
    let Manifest { time, security, .. } = archive.read_manifest(number).await?;
    let manifest = Manifest { time, security, ..Manifest::default() };
    let users = security::read(archive, &manifest).await?;
    security::check_permission(client).await?;
    security::restore(client, &users, progress).await?;
    Ok(Summary::of(number, &manifest, Some(progress.bytes())))
}

/// Returns the number of the catalog from which the cluster has topics. A repeated restore
/// continues with it, although the old cluster may have written newer ones.
pub(super) async fn begun_catalog(
    client: &Client,
    archive: &Archive,
) -> Result<Option<u32>, CliError> {
    let topics = client.backup().catalog().await?.topics;
    if topics.iter().all(|topic| topic.backup.is_empty()) {
        return Ok(None);
    }
    for number in archive.numbers().await?.into_iter().rev() {
        // The old cluster may prune a catalog at any time.
        if let Ok(manifest) = archive.read_manifest(number).await
            && topics.iter().any(|topic| topic.backup == manifest.id)
        {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

impl Restore<'_> {
    async fn topics(&self, replicas: Option<NonZeroU32>) -> Result<(), CliError> {
        let Self { client, progress, selection, .. } = *self;
        let nodes =
            client.admin().describe_cluster().await?.nodes.iter().filter(|it| !it.leaving).count();
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let mut topics = Vec::new();
        // One at a time, so that the placement of each topic considers the earlier ones.
        for saved in &self.manifest.topics {
            progress.show(format!("creating {}", saved.name));
            let replicas = replicas.map_or(saved.replicas.min(nodes), NonZeroU32::get);
            let topic = self.create_topic(saved, replicas).await?;
            topics.extend(topic.restoring.then_some((saved, topic)));
        }
        if topics.is_empty() && selection.new_queues.is_empty() && selection.topology.is_empty() {
            progress.note("the topics are restored already, and were not changed");
            return Ok(());
        }
        // Concurrent runs share their topics. A later restore has new ones, and so gets new queue ids.
        let run = xxh3_64(topics.first().map_or(self.manifest.id.as_bytes(), |(_, it)| &it.id));
        progress.run_jobs("queues", &selection.new_queues, |it| self.create_queue(it, run)).await?;
        progress.run_jobs("queues", &selection.extended_queues, |it| self.extend_queue(it)).await?;
        topology::restore(client, &selection.topology, progress).await?;
        // Later calls then wait until their node knows the queues.
        client.backup().catalog().await?;
        let all = || {
            topics.iter().flat_map(|(saved, new)| {
                partitions(new).zip(&saved.partitions).map(|(target, it)| (*saved, target, it))
            })
        };
        progress
            .run_jobs("partitions", all(), |(topic, target, it)| self.fill(topic, target, it))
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
        progress.run_jobs("groups", groups, |(group, it)| self.reset_group(group, it)).await?;
        for (_, topic) in topics {
            let request =
                v1::RestoreTopicRequest { topic: Some(topic), finish: true, ..Default::default() };
            client.backup().restore_topic(&request).await?;
        }
        Ok(())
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

    async fn create_queue(&self, saved: &SavedQueue, run: u64) -> Result<(), CliError> {
        let SavedQueue { name, topics, settings } = saved.clone();
        let request = v1::ChangeQueueRequest {
            request_id: xxh3_64(format!("{run} {name}").as_bytes()).max(1),
            queue: name,
            topics: topics
                .into_iter()
                .map(|(topic, weight)| v1::QueueTopic { topic, weight })
                .collect(),
            set: settings.into_iter().collect(),
            ..v1::ChangeQueueRequest::default()
        };
        Ok(self.client.backup().restore_queue(&request).await?)
    }

    /// Adds topics to an existing queue, which keeps its settings.
    async fn extend_queue(&self, saved: &SavedQueue) -> Result<(), CliError> {
        let add = |change: QueueChange, (topic, weight): (&String, &u32)| {
            change.weighted_topic(topic, *weight)
        };
        let change = saved.topics.iter().fold(QueueChange::default(), add);
        Ok(self.client.queue(&saved.name).alter(change).await.map(drop)?)
    }

    async fn reset_group(&self, group: &str, offsets: Vec<GroupOffset>) -> Result<(), CliError> {
        match self.client.groups().reset(group, &offsets, None).await {
            Err(error) if error.code() == Some(ErrorCode::GroupInUse) => {
                Err(CliError::Failed(format!(
                    "group {group:?} has members: stop them and run the command again, or add \
                     --no-groups"
                )))
            }
            reset => Ok(reset.map(drop)?),
        }
    }

    /// Restores the batches and ledgers of a partition.
    async fn fill(
        &self,
        topic: &SavedTopic,
        target: NamedPartition,
        saved: &SavedPartition,
    ) -> Result<(), CliError> {
        let dir = partition_dir(&topic.id, target.partition.get());
        // The log starts with a whole batch, even if a client has deleted some of its records.
        let mut base = saved.start;
        if let Some(objects) = &saved.objects {
            base = objects.offsets().end;
        } else if let Some(chunk) = saved.chunks.first().filter(|chunk| chunk.start < base) {
            let batches = self.archive.read_chunk(&dir, *chunk).await?;
            let first =
                batches.iter().map(|it| it.header()).find(|it| it.next_offset().get() > base);
            base = first.filter(|it| it.record_count > 0).map_or(base, |it| it.base_offset.get());
        }
        let mut end = self.execute(&target, Step::SkipTo(base)).await?;
        while end < base {
            end = self.execute(&target, Step::SkipTo(base)).await?;
        }
        if let Some(objects) = &saved.objects {
            end = self.execute(&target, Step::Adopt(objects.0.encode())).await?;
            base = objects.offsets().start;
        }
        self.append(topic, &target, &dir, saved, end).await?;
        self.import_pages(&target, saved).await?;
        let delete_before = if base < saved.start { saved.start } else { 0 };
        let complete = v1::CompletePartition { end_offset: saved.end, delete_before };
        self.execute(&target, Step::Complete(complete)).await.map(drop)
    }

    /// Appends the saved batches from the offset `end`.
    async fn append(
        &self,
        topic: &SavedTopic,
        target: &NamedPartition,
        dir: &str,
        saved: &SavedPartition,
        end: u64,
    ) -> Result<(), CliError> {
        let send = async |packer: Packer| {
            let (end, bytes) = (packer.end(), packer.finish());
            if bytes.is_empty() {
                return Ok(end);
            }
            self.progress.add(bytes.len());
            if TierConfig::is_enabled(&topic.settings) {
                return self.execute_patiently(target, Step::Batches(bytes)).await;
            }
            self.execute(target, Step::Batches(bytes)).await
        };
        let mut packer = Packer::new(end);
        for chunk in &saved.chunks {
            if chunk.end <= packer.end() {
                continue;
            }
            for batch in self.archive.read_chunk(dir, *chunk).await? {
                // A call counts its offsets in 32 bits.
                if packer.size() + batch.bytes().len() > limits::BACKUP_CALL_BYTES as usize
                    || packer.end() - packer.start() > u64::from(RECORDS_MAX)
                {
                    packer = Packer::new(send(packer).await?);
                }
                packer.push(&batch).map_err(|it| self.archive.damaged(&chunk.path(dir), &it))?;
            }
            // A resumed restore then needs no earlier chunk, even if the next one is damaged.
            if packer.size() > 0 {
                packer = Packer::new(send(packer).await?);
            }
        }
        send(packer).await.map(drop)
    }

    async fn import_pages(
        &self,
        target: &NamedPartition,
        saved: &SavedPartition,
    ) -> Result<(), CliError> {
        for (queue, pages) in &saved.ledgers {
            for content in pages {
                let page = self.archive.read(&page_path(*content), *content).await?;
                if let Ok(PageOutline { destination: Some(topic), .. }) = PageOutline::of(&page)
                    && !self.selection.restored_topics.contains(&topic)
                {
                    self.progress.note(&format!(
                        "{target}: skipped unsent outputs for topic {topic:?}, which is not restored"
                    ));
                    continue;
                }
                self.progress.add(page.len());
                let page = v1::LedgerPage { queue: queue.clone(), page };
                self.execute(target, Step::Page(page)).await?;
            }
        }
        Ok(())
    }

    /// Repeats a step that may wait for an upload, which can outlast the timeout of a call.
    async fn execute_patiently(
        &self,
        target: &NamedPartition,
        step: Step,
    ) -> Result<u64, CliError> {
        for _ in 1..limits::RESTORE_UPLOAD_WAITS {
            match self.execute(target, step.clone()).await {
                Err(CliError::Client(error @ ClientError::Timeout { .. })) => {
                    self.progress.note(&format!("{target}: {error}; retrying"));
                }
                result => return result,
            }
        }
        self.execute(target, step).await
    }

    /// Returns the end of the partition after a step.
    async fn execute(&self, target: &NamedPartition, step: Step) -> Result<u64, CliError> {
        Ok(self.client.backup().restore_partition(target, step).await?.get())
    }
}
