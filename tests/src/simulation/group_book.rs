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
    /// Whether the group has read everything, so that its members may stop.
    pub(super) is_finished: Cell<bool>,
}
