//! The state that the clients of a changing consumer group share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use duramen_checker::PartitionAudit;
use duramen_types::{PartitionId, TopicId};

/// What has happened in the group.
#[derive(Default)]
pub(super) struct GroupBook {
    /// A topic that is created again has another id, and therefore new audits.
    pub(super) audits: RefCell<BTreeMap<(TopicId, PartitionId), PartitionAudit>>,
    /// The ids that each topic name has had, in the order in which they were first seen.
    pub(super) ids: RefCell<BTreeMap<String, Vec<TopicId>>>,
    pub(super) counts: RefCell<BTreeMap<String, u64>>,
    /// Whether the group has read everything, so that its members may stop.
    pub(super) is_finished: Cell<bool>,
}

impl GroupBook {
    /// Counts an event.
    pub(super) fn count(&self, event: &str) {
        *self.counts.borrow_mut().entry(event.to_owned()).or_default() += 1;
    }

    /// Records the id of a topic that was created during the run. Returns whether an earlier topic
    /// had the same name.
    pub(super) fn saw_topic(&self, name: &str, id: TopicId) -> bool {
        let mut ids = self.ids.borrow_mut();
        let ids = ids.entry(name.to_owned()).or_default();
        if !ids.contains(&id) {
            self.count(if ids.is_empty() { "topics_created" } else { "topics_recreated" });
            ids.push(id);
        }
        ids.first() != Some(&id)
    }
}
