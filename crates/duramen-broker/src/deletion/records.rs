//! The deletions of a partition's records, and the calls that execute them.

use std::sync::Arc;

use duramen_metadata::{CompactionConfig, Queue, State, TierConfig, TopicConfig};
use duramen_node::OpenReplica;
use duramen_raft::tier::Change;
use duramen_raft::{CompactionPlan, ProposeError, RaftGroup, TrimTarget};
use duramen_types::{LedgerId, LogIndex, Offset, Term, TopicId, TopicPartition};

use super::{Confirmed, Deletion};

/// The removal of a partition's oldest segments.
pub(crate) struct Trim {
    pub(crate) id: TopicPartition,
    pub(crate) handle: Arc<OpenReplica>,
    pub(crate) config: TopicConfig,
    pub(crate) tier: Option<TierConfig>,
    /// The term in which this replica planned the trim as the leader.
    pub(crate) term: Option<Term>,
    /// The end of the tier on which the bound relies.
    pub(crate) uploaded_end: Offset,
    /// The first index that retention keeps. Queues may need earlier ones.
    pub(crate) bound: LogIndex,
    /// The part of the bound that the total retention allows, even if the tier is empty.
    pub(crate) total_bound: LogIndex,
}

impl Trim {
    /// Whether the tier was emptied after the plan. The settings do not show that if it was switched
    /// off and on again.
    pub(crate) fn has_lost_uploads(&self) -> bool {
        self.handle.group.uploaded_end() < self.uploaded_end
    }

    /// Returns the bound, with the bytes that are still stored before it.
    pub(crate) fn target(&self) -> TrimTarget {
        self.target_at(self.bound)
    }

    /// Like [`Self::target`], for a shorter trim.
    pub(crate) fn target_at(&self, index: LogIndex) -> TrimTarget {
        let segments = self.handle.group.segments();
        let before = segments.iter().filter(|it| it.sealed && it.last_index < index);
        TrimTarget { index, bytes: before.map(|it| it.bytes).sum() }
    }
}

impl Deletion for Trim {
    fn is_allowed(&self, state: &State) -> bool {
        state.topic_by_id(self.id.topic).is_some_and(|topic| {
            topic.config() == self.config && TierConfig::of(&topic.settings) == self.tier
        })
    }
}

impl Confirmed<Trim> {
    /// Trims this replica alone.
    pub(crate) fn apply_locally(&self, target: TrimTarget) {
        assert!(target.index <= self.bound, "{target:?} is not confirmed");
        self.handle.group.trim_locally(target);
    }

    /// Commits a new log start for all replicas.
    pub(crate) async fn commit(&self, target: TrimTarget, term: Term) -> Result<(), ProposeError> {
        assert!(target.index <= self.bound, "{target:?} is not confirmed");
        self.handle.group.propose_log_start(target.index, term).await
    }

    /// Commits a new log start at the offset `start`, and drops the objects before it in the same entry.
    pub(crate) async fn commit_with_objects(
        &self,
        target: TrimTarget,
        start: Offset,
        term: Term,
    ) -> Result<(), ProposeError> {
        assert!(target.index <= self.bound, "{target:?} is not confirmed");
        let group = &self.handle.group;
        let generation = group.tier().map_or(0, |it| it.generation);
        group.commit_tier(&Change::Trim(generation, target.index, start), term).await
    }
}

/// The metadata from which the plans of a compacted topic are derived.
#[derive(Clone, PartialEq)]
pub(crate) struct CompactionSettings {
    pub(crate) config: CompactionConfig,
    queues: Vec<(LedgerId, Arc<Queue>)>,
}

impl CompactionSettings {
    /// Returns `None` if the topic is not compacted, or a restore is filling it.
    pub(crate) fn of(state: &State, topic: TopicId) -> Option<Self> {
        let config = state.topic_by_id(topic).filter(|it| !it.is_restoring())?.compaction()?;
        let queues = state.queues().of_topic(topic).map(|(id, it)| (id, Arc::clone(it)));
        Some(Self { config, queues: queues.collect() })
    }
}

/// The removal of superseded records and of expired tombstones. The plan is its bound.
pub(crate) struct Compaction {
    pub(crate) topic: TopicId,
    pub(crate) settings: CompactionSettings,
    pub(crate) plan: CompactionPlan,
}

impl Deletion for Compaction {
    fn is_allowed(&self, state: &State) -> bool {
        CompactionSettings::of(state, self.topic).is_some_and(|now| now == self.settings)
    }
}

impl Confirmed<Compaction> {
    /// Commits the plan. Each replica then executes it, whatever the settings become.
    pub(crate) async fn commit(&self, group: &RaftGroup, term: Term) -> Result<(), ProposeError> {
        group.commit_compaction(self.plan, term).await
    }
}
