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
use std::time::Duration;

use duramen_broker::SCHEMAS_TOPIC;
use duramen_client::{Client, NamedPartition, PartitionId, TopicId};
use duramen_command::error::CliError;
use duramen_env::Env;
use duramen_env::planted::{Planted, is_planted};
use duramen_proto::v1::CatalogTopic;
use tokio::time::Instant;

use super::copy::{Copier, Pass};
use super::image::Image;
use super::outage::Outage;
use super::progress::Progress;
use super::readers::{self, AllLedgers, Offsets};
use super::report::Summary;
use super::stale::Previous;
use super::transactions::{End, Waiter};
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
    outage: Outage<'a>,
    previous: Previous,
    /// What the earlier passes have copied.
    images: RefCell<BTreeMap<NamedPartition, Image>>,
    /// The partitions that have lost records during an attempt. The next one copies them first.
    urgent: RefCell<BTreeSet<NamedPartition>>,
}

/// What a run saves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// All partitions and groups. The run fails without one of them.
    Everything,
    /// The partitions and groups that are available after this wait. Others keep their saved state.
    Available(Duration),
    /// Only users, API keys, ACLs and quotas.
    Security,
}

pub(super) async fn run(
    client: &Client,
    archive: &Archive,
    options: &SaveOptions,
    scope: Scope,
    env: &Env,
    progress: &Progress,
) -> Result<Summary, CliError> {
    let security_only = scope == Scope::Security;
    let newest = archive.numbers().await?.pop_last();
    let mut previous = Previous::default();
    if let Some(number) = newest {
        let manifest = archive.read_manifest(number).await?;
        check_destination(client, &manifest, security_only)?;
        previous = Previous::of(manifest);
    }
    let number = newest.unwrap_or(0).saturating_add(1);
    if options.security {
        security::check_permission(client).await?;
    }
    let mut manifest = if security_only {
        Manifest { security_only, ..empty_manifest(client, env) }
    } else {
        let outage = match scope {
            Scope::Available(wait) => Box::pin(Outage::tolerated(client, wait)).await?,
            _ => Outage::not_tolerated(client),
        };
        let backup = Backup {
            client,
            env,
            progress,
            copier: Copier::new(client.backup(), archive, progress).await?,
            waiter: Waiter::new(client, env, options, progress),
            outage,
            previous,
            images: RefCell::default(),
            urgent: RefCell::default(),
        };
        Box::pin(backup.copy_cluster()).await?
    };
    if options.security || security_only {
        manifest.security = Some(security::save(client, archive, progress).await?);
    }
    objects::check_settings(&manifest)?;
    let files = archive.complete(number, &manifest).await?;
    needs::describe_left_out(&manifest).iter().for_each(|text| progress.warn(text));
    if let Some(keep) = options.keep {
        archive.prune(keep, files).await?;
    }
    Ok(Summary::of(number, &manifest, Some(progress.bytes())))
}

fn check_destination(
    client: &Client,
    newest: &Manifest,
    security_only: bool,
) -> Result<(), CliError> {
    let found = if newest.cluster != client.cluster_id().to_string() {
        "of another cluster"
    } else if newest.security_only == security_only {
        return Ok(());
    } else if security_only {
        // `--keep` would delete one kind of backup in favour of the other.
        "with records"
    } else {
        "of --security-only"
    };
    Err(CliError::Failed(format!("the destination has backups {found}: use a new one")))
}

fn empty_manifest(client: &Client, env: &Env) -> Manifest {
    Manifest {
        id: format!("{:016x}{:016x}", env.random.next_u64(), env.random.next_u64()),
        cluster: client.cluster_id().to_string(),
        time: env.clock.now().as_millis(),
        ..Manifest::default()
    }
}

/// The result of one attempt to save the readers and their records.
enum Attempt {
    Complete(Box<Manifest>),
    /// Describes needed records that were removed before they were copied.
    Incomplete(String),
}

impl Backup<'_> {
    async fn copy_cluster(&self) -> Result<Manifest, CliError> {
        let topics = self.catalog().await?.0;
        if self.outage.is_tolerated {
            // This finds the partitions that do not answer, many at a time.
            self.find_ends(&topics).await?;
        }
        let first = topics.iter().flat_map(partitions);
        let copying = self.progress.run_jobs("partitions", first, |it| async move {
            let copying = async {
                self.copier.batches(&it, None, Pass::First, &self.copier.state(&it).await?).await
            };
            let image = self.outage.unless_down(&it, Box::pin(copying)).await?;
            Ok(image.map(|image| (it, image)))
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
        let Self { client, progress, outage, .. } = self;
        let empty = empty_manifest(client, self.env);
        let (topics, mut queues) = (self.catalog().await?.0, readers::list_queues(client).await?);
        let all = topics.iter().flat_map(partitions);
        let ledgers =
            &readers::copy_ledgers(&self.copier, outage, progress, all, &mut queues).await?;
        let mut groups = readers::read_groups(client, outage, progress).await?;
        let stale_groups = self.previous.complete(&mut groups);
        let offsets = &groups.offsets;
        // Consumers and workers may have written their results to new partitions.
        let (mut topics, producer_id_end) = self.catalog().await?;
        topics.retain(|topic| topic.name != SCHEMAS_TOPIC);
        let mut saved = self.copy_ends(&topics, ledgers, offsets).await?;
        let schemas = self.catalog().await?.0.into_iter().find(|it| it.name == SCHEMAS_TOPIC);
        saved.extend(self.copy_ends(schemas.as_slice(), ledgers, offsets).await?);
        // After a restore, a stale registry would issue the ids of saved records again.
        if schemas.iter().flat_map(partitions).any(|it| outage.contains(&it)) {
            return Err(CliError::Failed("the schema registry is not available".into()));
        }
        let missed_group = self.find_missed_group(&saved).await?;
        let topics = schemas.into_iter().chain(topics).filter_map(|topic| {
            let take = |it: NamedPartition| {
                if outage.contains(&it) {
                    return Some(self.previous.partition(&topic, it.partition, &queues));
                }
                saved.remove(&it)
            };
            Some(SavedTopic {
                partitions: partitions(&topic).map(take).collect::<Option<_>>()?,
                id: TopicId::from_slice(&topic.id)?.to_string(),
                name: topic.name,
                replicas: topic.replication_factor,
                settings: topic.settings.into_iter().collect(),
            })
        });
        let topics: Vec<_> = topics.collect();
        let names: BTreeSet<_> = topics.iter().map(|topic| &topic.name).collect();
        queues.iter_mut().for_each(|queue| queue.topics.retain(|name, _| names.contains(name)));
        let topology = topology::export(client).await?;
        let manifest =
            Manifest { producer_id_end, topics, queues, topology, stale_groups, ..empty };
        let losses = needs::describe_losses(&manifest, |page| self.copier.first_needed(page));
        let loss = losses.into_iter().next().or(missed_group);
        Ok(loss.map_or_else(|| Attempt::Complete(Box::new(manifest)), Attempt::Incomplete))
    }

    /// Returns the high watermarks of the available partitions, in their order.
    async fn find_ends(
        &self,
        topics: &[CatalogTopic],
    ) -> Result<Vec<(NamedPartition, End)>, CliError> {
        let all = topics.iter().flat_map(partitions);
        let ask = |it| async move {
            let log = self.outage.unless_down(&it, self.copier.state(&it)).await?;
            Ok(log.map(|log| (it, End { offset: log.high_watermark, seen_at: Instant::now() })))
        };
        let ends = self.progress.run_at_once(limits::BACKUP_QUESTIONS, "partitions", all, ask);
        let mut ends: Vec<_> = ends.await?.into_iter().flatten().collect();
        ends.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(ends)
    }

    /// Extends the partitions of topics to their high watermarks, and adds their readers.
    async fn copy_ends(
        &self,
        topics: &[CatalogTopic],
        ledgers: &AllLedgers,
        offsets: &Offsets,
    ) -> Result<Partitions, CliError> {
        let mut all = self.find_ends(topics).await?;
        all.sort_by_key(|(it, _)| !self.urgent.borrow().contains(it));
        let saved = self.progress.run_jobs("partitions", all, |(it, end)| async move {
            let (before, pages) =
                ledgers.get(&it).map(|it| (it.before, it.pages.clone())).unwrap_or_default();
            let copying = Box::pin(self.copy_end(&it, before.start, end));
            let Some(mut saved) = self.outage.unless_down(&it, copying).await? else {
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
        end: End,
    ) -> Result<SavedPartition, CliError> {
        let log = self.waiter.wait(&self.copier, partition, end).await?;
        let earlier = self.images.borrow_mut().remove(partition).and_then(|it| it.trimmed(start));
        let earlier = earlier.filter(|_| !is_planted(Planted::BackupIgnoresNeededRecords));
        let needed = earlier.as_ref().map_or(log.log_start_offset, |it| it.saved.start);
        let image = self.copier.batches(partition, earlier, Pass::Last(needed), &log).await?;
        let left_out = end.offset.saturating_sub(image.saved.end);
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
        let offsets = readers::read_groups(self.client, &self.outage, self.progress).await?.offsets;
        Ok(lossy.into_iter().find_map(|(name, saved)| {
            let mut groups = offsets.get(&(name.topic_id, name.partition))?.keys();
            let group = groups.find(|group| !saved.groups.contains_key(*group))?;
            Some(format!(
                "group {group:?} began to read {name}, which lost records during the backup"
            ))
        }))
    }

    /// Returns all topics, and the end of the producer ids.
    async fn catalog(&self) -> Result<(Vec<CatalogTopic>, u64), CliError> {
        let catalog = self.client.backup().catalog().await?;
        if let Some(topic) = catalog.topics.iter().find(|topic| topic.restoring)
            && !self.outage.is_tolerated
        {
            return Err(CliError::Failed(format!(
                "topic {:?} is being restored: finish the restore, or delete the topic",
                topic.name
            )));
        }
        Ok((catalog.topics, catalog.producer_id_end))
    }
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
