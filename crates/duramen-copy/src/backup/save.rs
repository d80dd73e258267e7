//! Makes a backup of a running cluster.
//!
//! The order makes it consistent:
//!
//! 1. A first pass copies most batches, so that the other steps take little time.
//! 2. Each partition reports what it has removed. Its ledgers follow, then the offsets of all groups.
//! 3. A second pass extends each partition to its high watermark. So no reader is ahead of its
//!    records, and the results of finished work are saved.
//! 4. The schema registry is last, so it has the schemas of all copied records.
//!
//! The steps 2 to 4 are repeated if a record that a saved reader needs was removed between 2 and 3.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use duramen_broker::SCHEMAS_TOPIC;
use duramen_client::{Client, NamedPartition, PartitionId, TopicId};
use duramen_command::error::CliError;
use duramen_env::Env;
use duramen_env::planted::{Planted, is_planted};
use duramen_proto::v1::CatalogTopic;

use super::copy::Copier;
use super::image::Image;
use super::progress::Progress;
use super::readers::{self, AllLedgers, Offsets, unless_deleted};
use super::report::Summary;
use super::transactions::Waiter;
use super::{SaveOptions, needs, objects, security, topology};
use crate::archive::Archive;
use crate::archive::format::{Manifest, SavedPartition, SavedTopic};
use crate::limits;

type Partitions = BTreeMap<NamedPartition, SavedPartition>;

struct Backup<'a> {
    client: &'a Client,
    env: &'a Env,
    progress: &'a Progress,
    copier: Copier<'a>,
    waiter: Waiter<'a>,
    /// What the earlier passes have copied.
    images: RefCell<BTreeMap<NamedPartition, Image>>,
    /// The partitions that have lost records during an attempt. The next one copies them first.
    urgent: RefCell<BTreeSet<NamedPartition>>,
}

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
    if options.security {
        security::check_permission(client).await?;
    }
    let backup = Backup {
        client,
        env,
        progress,
        copier: Copier::new(client.backup(), archive, progress).await?,
        waiter: Waiter::new(client, env, options, progress),
        images: RefCell::default(),
        urgent: RefCell::default(),
    };
    let mut manifest = Box::pin(backup.copy_cluster()).await?;
    if options.security {
        manifest.security = Some(security::save(client, archive, progress).await?);
    }
    objects::check_settings(&manifest)?;
    let files = archive.complete(number, &manifest).await?;
    needs::describe_left_out(&manifest).iter().for_each(|text| progress.note(text));
    if let Some(keep) = options.keep {
        archive.prune(keep, files).await?;
    }
    Ok(Summary::of(number, &manifest, Some(progress.bytes())))
}

/// The result of one attempt to save the readers and their records.
enum Attempt {
    Complete(Box<Manifest>),
    /// Describes needed records that were removed before they were copied.
    Incomplete(String),
}

impl Backup<'_> {
    async fn copy_cluster(&self) -> Result<Manifest, CliError> {
        let topics = catalog(self.client).await?.0;
        let first = topics.iter().flat_map(partitions);
        let copying = self.progress.run_jobs("partitions", first, |it| async move {
            let copying = async {
                self.copier.batches(&it, None, u64::MAX, &self.copier.state(&it).await?).await
            };
            Ok(unless_deleted(copying.await)?.map(|image| (it, image)))
        });
        self.images.replace(copying.await?.into_iter().flatten().collect());
        let mut attempts = 1;
        loop {
            match Box::pin(self.attempt()).await? {
                Attempt::Complete(manifest) => return Ok(*manifest),
                Attempt::Incomplete(loss) if attempts < limits::BACKUP_ATTEMPTS => {
                    self.progress.note(&format!("{loss}; reading the groups and queues again"));
                }
                Attempt::Incomplete(loss) => {
                    return Err(CliError::Failed(format!(
                        "records are removed faster than they are copied: {loss}; raise the \
                         topic's retention or min.compaction.lag.ms, or pause what deletes its records"
                    )));
                }
            }
            attempts += 1;
        }
    }

    /// Reads the queues and groups, and then copies the ends of the partitions.
    async fn attempt(&self) -> Result<Attempt, CliError> {
        let (client, progress, time) =
            (self.client, self.progress, self.env.clock.now().as_millis());
        let (topics, mut queues) = (catalog(client).await?.0, readers::list_queues(client).await?);
        let all = topics.iter().flat_map(partitions);
        let ledgers = &readers::copy_ledgers(&self.copier, progress, all, &mut queues).await?;
        let offsets = &readers::read_groups(client, progress).await?;
        // Consumers and workers may have written their results to new partitions.
        let (mut topics, producer_id_end) = catalog(client).await?;
        topics.retain(|topic| topic.name != SCHEMAS_TOPIC);
        let mut saved = self.copy_ends(&topics, ledgers, offsets).await?;
        let schemas = catalog(client).await?.0.into_iter().find(|it| it.name == SCHEMAS_TOPIC);
        saved.extend(self.copy_ends(schemas.as_slice(), ledgers, offsets).await?);
        let missed_group = self.find_missed_group(&saved).await?;
        let topics = schemas.into_iter().chain(topics).filter_map(|topic| {
            Some(SavedTopic {
                partitions: partitions(&topic)
                    .map(|it| saved.remove(&it))
                    .collect::<Option<_>>()?,
                id: TopicId::from_slice(&topic.id)?.to_string(),
                name: topic.name,
                replicas: topic.replication_factor,
                settings: topic.settings.into_iter().collect(),
            })
        });
        let topics: Vec<_> = topics.collect();
        let names: BTreeSet<_> = topics.iter().map(|topic| &topic.name).collect();
        queues.iter_mut().for_each(|queue| queue.topics.retain(|name, _| names.contains(name)));
        let random = &self.env.random;
        let id = format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
        let (cluster, security) = (client.cluster_id().to_string(), None);
        let topology = topology::export(client).await?;
        let manifest =
            Manifest { id, cluster, time, producer_id_end, topics, queues, security, topology };
        let losses = needs::describe_losses(&manifest, |page| self.copier.first_needed(page));
        let loss = losses.into_iter().next().or(missed_group);
        Ok(loss.map_or_else(|| Attempt::Complete(Box::new(manifest)), Attempt::Incomplete))
    }

    /// Extends the partitions of topics to their high watermarks, and adds their readers.
    async fn copy_ends(
        &self,
        topics: &[CatalogTopic],
        ledgers: &AllLedgers,
        offsets: &Offsets,
    ) -> Result<Partitions, CliError> {
        let mut all: Vec<_> = topics.iter().flat_map(partitions).collect();
        all.sort_by_key(|it| !self.urgent.borrow().contains(it));
        let saved = self.progress.run_jobs("partitions", all, |it| async move {
            let (before, pages) =
                ledgers.get(&it).map(|it| (it.before, it.pages.clone())).unwrap_or_default();
            let Some(mut saved) = unless_deleted(self.copy_end(&it, before.start).await)? else {
                return Ok(None);
            };
            (saved.before, saved.ledgers) = (Some(before), pages);
            saved.groups = offsets.get(&(it.topic_id, it.partition)).cloned().unwrap_or_default();
            // A client may commit any offset, also one behind an open transaction.
            saved.groups.values_mut().for_each(|(offset, _)| *offset = saved.end.min(*offset));
            Ok(Some((it, saved)))
        });
        Ok(saved.await?.into_iter().flatten().collect())
    }

    /// Extends a partition to its high watermark. It keeps the copied records from `start`.
    async fn copy_end(
        &self,
        partition: &NamedPartition,
        start: u64,
    ) -> Result<SavedPartition, CliError> {
        let (log, end) = self.waiter.wait(&self.copier, partition).await?;
        let earlier = self.images.borrow_mut().remove(partition).and_then(|it| it.trimmed(start));
        let earlier = earlier.filter(|_| !is_planted(Planted::BackupIgnoresNeededRecords));
        let needed = earlier.as_ref().map_or(log.log_start_offset, |it| it.saved.start);
        let image = self.copier.batches(partition, earlier, needed, &log).await?;
        let left_out = end.saturating_sub(image.saved.end);
        let saved = SavedPartition { left_out, ..image.saved.clone() };
        self.images.borrow_mut().insert(partition.clone(), image);
        Ok(saved)
    }

    /// Looks for a group whose first commit in a partition came after the offsets were read, and
    /// whose records were removed before they were copied.
    async fn find_missed_group(&self, saved: &Partitions) -> Result<Option<String>, CliError> {
        let lossy: Vec<_> = saved.iter().filter(|(_, it)| needs::loss(it, 0).is_some()).collect();
        if lossy.is_empty() {
            return Ok(None);
        }
        self.urgent.borrow_mut().extend(lossy.iter().map(|(name, _)| (*name).clone()));
        let offsets = readers::read_groups(self.client, self.progress).await?;
        Ok(lossy.into_iter().find_map(|(name, saved)| {
            let mut groups = offsets.get(&(name.topic_id, name.partition))?.keys();
            let group = groups.find(|group| !saved.groups.contains_key(*group))?;
            Some(format!(
                "group {group:?} began to read {name}, which lost records during the backup"
            ))
        }))
    }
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
