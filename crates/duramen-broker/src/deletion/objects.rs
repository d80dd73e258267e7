//! The deletions of records in the tier.

use duramen_metadata::{State, TierConfig, TopicConfig};
use duramen_raft::tier::Change;
use duramen_raft::{ProposeError, RaftGroup};
use duramen_types::{LedgerId, Term, TopicId};

use super::{Confirmed, Deletion};

/// The removal of objects from a partition's list. The change is its bound.
pub(crate) struct TierTrim {
    pub(crate) topic: TopicId,
    pub(crate) config: TopicConfig,
    pub(crate) is_tiered: bool,
    /// The topic's queues, whose backlog stays.
    pub(crate) queues: Vec<LedgerId>,
    pub(crate) change: Change,
}

impl Deletion for TierTrim {
    fn is_allowed(&self, state: &State) -> bool {
        state.queues().of_topic(self.topic).all(|it| self.queues.contains(&it.0))
            && state.topic_by_id(self.topic).is_some_and(|topic| {
                topic.config() == self.config
                    && TierConfig::is_enabled(&topic.settings) == self.is_tiered
            })
    }
}

impl Confirmed<TierTrim> {
    /// Commits the change. The objects are deleted later, whatever the settings become.
    pub(crate) async fn commit(&self, group: &RaftGroup, term: Term) -> Result<(), ProposeError> {
        debug_assert!(
            !self.is_tiered || !matches!(self.change, Change::Clear(_)),
            "a tier is cleared while it is switched on"
        );
        group.commit_tier(&self.change, term).await
    }
}

/// The removal of all objects of a topic that was found in the store.
pub(crate) struct DeletedTopic {
    pub(crate) id: TopicId,
}

impl Deletion for DeletedTopic {
    fn is_allowed(&self, state: &State) -> bool {
        state.topic_by_id(self.id).is_none()
    }
}
