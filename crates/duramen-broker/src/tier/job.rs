//! What an upload or a cleanup knows about its partition.

use std::sync::{Arc, Mutex, MutexGuard};

use duramen_env::panics::lock;
use duramen_metadata::{TierConfig, Topic};
use duramen_node::OpenReplica;
use duramen_raft::tier::{Change, List, Owner};
use duramen_raft::{Progress, RaftGroup};
use duramen_types::{FeatureLevel, Offset, Term, Timestamp, TopicPartition};
use tokio::time::{Instant, timeout};

use super::bucket::Bucket;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::limits;

/// What a node remembers about the tier of a replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaTier(Mutex<Notes>);

#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The first record that is not uploaded, and its append time.
    pub(super) oldest: Option<(Offset, Timestamp)>,
    /// The term of the last upload, if it has succeeded.
    pub(super) clean_term: Option<Term>,
    /// Since when there may be objects that were never committed.
    pub(super) orphans_since: Option<Instant>,
    /// The error of the last upload and of the last cleanup.
    pub(super) errors: [Option<String>; 2],
}

pub(super) fn notes(replica: &OpenReplica) -> MutexGuard<'_, Notes> {
    lock(&replica.attached::<ReplicaTier>().expect("every replica is opened with its notes").0)
}

/// A partition that this node leads, and that has or had a tier.
pub(super) struct Job {
    pub(super) bucket: Arc<Bucket>,
    pub(super) local: Arc<ServingNode>,
    pub(super) id: TopicPartition,
    pub(super) handle: Arc<OpenReplica>,
    pub(super) topic: Arc<Topic>,
    pub(super) config: Option<TierConfig>,
    pub(super) term: Term,
    pub(super) progress: Progress,
    /// The applied list. It is at least as new as `progress`.
    pub(super) list: Arc<List>,
}

impl Job {
    pub(super) fn open(
        bucket: &Arc<Bucket>,
        local: &Arc<ServingNode>,
        id: TopicPartition,
    ) -> Option<Self> {
        let handle = local
            .replicas
            .get(id)
            .filter(|_| local.metadata().level() >= FeatureLevel::THIRTEEN)?;
        let term = handle.group.serving_term()?;
        let topic = Arc::clone(local.metadata().state().topic_by_id(id.topic)?);
        let progress = *handle.group.progress().borrow();
        let (mut config, list) = (TierConfig::of(&topic.settings), handle.group.tier());
        if topic.is_internal() || (config.is_none() && list.is_none()) {
            return None;
        }
        if topic.is_restoring() && !topic.is_restoring_with_uploads() {
            return None;
        }
        if let Some(config) = config.as_mut().filter(|_| topic.is_restoring()) {
            config.local_retention_ms = Some(limits::RESTORE_UPLOAD_DELAY_MS);
            config.local_retention_bytes = None;
        }
        let (bucket, local, list) =
            (Arc::clone(bucket), Arc::clone(local), list.unwrap_or_default());
        Some(Self { bucket, local, id, handle, topic, config, term, progress, list })
    }

    /// Whether the log may still begin with the offsets that a restore skips. They have no batches,
    /// and must not be uploaded.
    pub(super) async fn is_skipping(&self) -> bool {
        let start = self.progress.local_start_offset;
        if !self.topic.is_restoring() || self.list.end > start {
            return false;
        }
        let read = self.handle.group.read(start, 1).await;
        !read.is_ok_and(|it| it.batches.first().is_some_and(|entry| !entry.is_empty()))
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { cluster: self.local.host.identity().cluster, partition: self.id }
    }
}

/// Commits a change that drops no records.
pub(super) async fn commit(
    group: &RaftGroup,
    change: Change,
    term: Term,
) -> Result<(), BrokerError> {
    let drops = matches!(
        change,
        Change::Expire(..) | Change::ExpireAll(..) | Change::Clear(_) | Change::Trim(..)
    );
    assert!(!drops, "{change:?} is not confirmed");
    let committed = timeout(limits::LEADER_CALL_TIMEOUT, group.commit_tier(&change, term)).await;
    Ok(committed.map_err(|_| BrokerError::UnknownOutcome)??)
}
