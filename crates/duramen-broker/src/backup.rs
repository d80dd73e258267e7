//! The reads of a backup that ordinary clients do not need: stored settings, ledgers, and the
//! progress of compaction.

mod objects;
mod pace;
mod remaining;
pub(crate) mod restore;
mod security;

use std::sync::Arc;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::{State, Topic};
use duramen_node::{find_fresh, with_causes};
use duramen_queue::{ExportedPage, Ledgers, PageError, ReadError};
use duramen_raft::CompactionPlan;
use duramen_types::{LedgerId, MetadataIndex, Offset, ProducerId, TopicId, label};
use tokio::sync::Semaphore;

use crate::access::authorize::{Operation, Resource};
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;
use crate::log::Log;
use crate::log::fetch::{PartitionName, PrivateBatches, Reader};
use crate::topics::Topics;
use crate::users::Users;

use self::pace::Pace;
pub use self::remaining::{RemainingTier, remaining_tier};
pub use self::security::SecurityPage;

/// A part of the list of all topics.
#[derive(Debug)]
pub struct CatalogPage {
    /// The topics, ordered by name. Empty after the last one.
    pub topics: Vec<Arc<Topic>>,
    /// The index of the metadata.
    pub index: MetadataIndex,
    /// All producer ids of the cluster are lower.
    pub producer_id_end: u64,
}

/// What a partition has removed, and what its transactions hold back.
#[derive(Clone, Copy, Debug)]
pub struct BackupState {
    /// The first retained offset.
    pub log_start_offset: Offset,
    /// The first offset of the oldest open transaction, or else the high watermark.
    pub last_stable_offset: Offset,
    /// One past the last committed record.
    pub high_watermark: Offset,
    /// No replica has removed more than this plan allows.
    pub compaction: CompactionPlan,
    /// The producer of the oldest open transaction.
    pub open_producer: Option<ProducerId>,
}

/// Serves the reads of a backup, and stores what a restore sends.
#[derive(Debug)]
pub struct Backup {
    gate: Arc<Gate>,
    log: Arc<Log>,
    users: Arc<Users>,
    topics: Arc<Topics>,
    restore_steps: Semaphore,
    pace: Pace,
}

impl Backup {
    pub(crate) fn new(
        gate: Arc<Gate>,
        log: Arc<Log>,
        users: Arc<Users>,
        topics: Arc<Topics>,
    ) -> Self {
        let restore_steps = Semaphore::const_new(limits::RESTORE_STEPS_IN_PARALLEL);
        Self { gate, log, users, topics, restore_steps, pace: Pace::default() }
    }

    /// Returns topics whose names follow `after`. The first page includes all changes that were
    /// committed before the call.
    ///
    /// # Errors
    /// [`BrokerError`]; `Denied` unless the caller may read all of these topics and all queues.
    #[boxed]
    pub async fn catalog(
        &self,
        session: &Session,
        after: &str,
        index: MetadataIndex,
    ) -> Result<CatalogPage, BrokerError> {
        let local =
            self.gate.admit_at(session, Operation::Describe, Resource::Cluster, index).await?;
        if after.is_empty() {
            find_fresh(local, |_| None::<()>).await?;
            let queues: Vec<_> = local.metadata().state().queues().iter().cloned().collect();
            for queue in queues {
                self.gate.admit(session, Operation::Read, Resource::Queue(&queue.name))?;
            }
        }
        let page = {
            let state = local.metadata().state();
            let topics = state.topics().filter(|it| it.name.as_str() > after && !it.is_internal());
            let mut label_bytes = 0;
            let topics = topics.take(limits::CATALOG_PAGE_TOPICS).take_while(|topic| {
                label_bytes += label::bytes(&topic.settings);
                label_bytes <= limits::CATALOG_PAGE_LABEL_BYTES
            });
            let topics = topics.cloned().collect();
            CatalogPage { topics, index: state.applied(), producer_id_end: state.producer_id_end() }
        };
        for operation in [Operation::Read, Operation::DescribeConfigs] {
            local.authorize_topics(session, operation, page.topics.iter().map(|topic| topic.id))?;
        }
        Ok(page)
    }

    /// Returns the state of a partition that this node leads.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn partition_state(
        &self,
        session: &Session,
        name: &PartitionName,
    ) -> Result<BackupState, BrokerError> {
        self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        let reader = self.log.open_reader(session, Operation::Read, name).await?;
        let compaction = committed_plan(&reader).await?;
        let open_producer = reader.group().with_transactions(|all| {
            let open = all.open().filter_map(|(it, first)| Some((first?, it.producer.id)));
            open.min().map(|(_, producer)| producer)
        });
        let progress = reader.progress();
        reader.lease()?;
        Ok(BackupState {
            log_start_offset: progress.log_start_offset,
            last_stable_offset: progress.last_stable_offset,
            high_watermark: progress.high_watermark,
            compaction,
            open_producer,
        })
    }

    /// Returns a page of a queue's ledger, or of the unsent outputs if `queue` is empty. Also returns
    /// the offset from which the messages need the partition's records. This node must be the leader.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn export_ledger(
        &self,
        session: &Session,
        name: &PartitionName,
        queue: &str,
        cursor: Bytes,
        private: PrivateBatches,
    ) -> Result<(ExportedPage, Offset), BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        let reader = self.log.open_reader(session, Operation::Read, name).await?;
        let mut ledger = None;
        if !queue.is_empty() {
            self.gate.admit(session, Operation::Read, Resource::Queue(queue))?;
            ledger = Some(find_ledger(local, queue, reader.topic_id()).await?);
        }
        let (first_index, start) =
            (reader.group().replay_start(), reader.progress().log_start_offset);
        let ledgers = committed_ledgers(&reader).await?;
        if private == PrivateBatches::Hidden
            && ledger.is_some_and(|id| ledgers.may_have_private_records(id))
        {
            let cause = "has rules whose copies this program would leave out: use a newer one";
            return Err(BrokerError::invalid("queue", cause));
        }
        if ledger.is_none() {
            // The page omits outputs for unknown topics, so these must really be deleted.
            let knows_all =
                |state: &State| ledgers.destinations().all(|id| state.topic_by_id(id).is_some());
            find_fresh(local, |state| knows_all(state).then_some(())).await?;
            local.authorize_topics(session, Operation::Read, ledgers.destinations())?;
        }
        let (group, names) =
            (Arc::clone(reader.group()), local.topic_names(ledgers.destinations()));
        let exporting = move || {
            let read = |entry| group.read_ledger_entry(entry).map_err(ReadError::new);
            match ledger {
                Some(id) => ledgers.export_ledger(id, &cursor, &read),
                None => ledgers.export_outputs(&cursor, |id| names.get(&id).cloned(), &read),
            }
        };
        let page = self.log.opening_reads.reserve().await.run("ledger-export", exporting).await;
        // The page lacks the contents of entries that were trimmed or removed meanwhile.
        if reader.group().replay_start() != first_index {
            return Err(BrokerError::Overloaded);
        }
        Ok((page?, start))
    }
}

/// Returns the last plan of compaction when it is committed.
async fn committed_plan(reader: &Reader) -> Result<CompactionPlan, BrokerError> {
    let mut progress = reader.group().progress();
    let committed = async {
        loop {
            if let Some(plan) = reader.group().compaction_plan() {
                return Some(plan);
            }
            progress.changed().await.ok()?;
        }
    };
    let plan = tokio::time::timeout(limits::LEADER_WAIT, committed).await;
    plan.ok().flatten().ok_or(BrokerError::NoLeader)
}

/// Returns the current ledgers when their last entry is committed.
async fn committed_ledgers(reader: &Reader) -> Result<Ledgers, BrokerError> {
    let ledgers = reader.group().with_ledgers(Clone::clone);
    let (end, mut progress) = (reader.group().log_end(), reader.group().progress());
    let applied = async { progress.wait_for(|now| now.applied_end >= end).await.is_ok() };
    if tokio::time::timeout(limits::LEADER_WAIT, applied).await != Ok(true) {
        return Err(BrokerError::NoLeader);
    }
    reader.lease().map(|_| ledgers)
}

pub(crate) async fn find_ledger(
    local: &ServingNode,
    queue: &str,
    topic: TopicId,
) -> Result<LedgerId, BrokerError> {
    let found =
        find_fresh(local, |state| Some(state.queues().get(queue)?.topics.get(&topic)?.ledger));
    let name = queue.chars().take(limits::SHOWN_NAME_CHARS).collect();
    found.await?.ok_or(BrokerError::UnknownQueue { name })
}

impl From<PageError> for BrokerError {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Read(_) => Self::Storage { reason: with_causes(&error) },
            _ => Self::invalid("page", with_causes(&error)),
        }
    }
}
