//! The Raft groups that are open on a node.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock};

use duramen_env::panics::poisoned;

use crate::group::RaftGroup;
use crate::types::GroupId;

/// The groups of a node by id.
#[derive(Debug, Default)]
pub(crate) struct RaftGroups {
    by_id: RwLock<BTreeMap<GroupId, Arc<RaftGroup>>>,
}

impl RaftGroups {
    pub(crate) fn get(&self, id: GroupId) -> Option<Arc<RaftGroup>> {
        self.by_id.read().unwrap_or_else(poisoned).get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<RaftGroup>> {
        self.by_id.read().unwrap_or_else(poisoned).values().cloned().collect()
    }

    pub(crate) fn each(&self, visit: impl FnMut(&Arc<RaftGroup>)) {
        self.by_id.read().unwrap_or_else(poisoned).values().for_each(visit);
    }

    pub(crate) fn insert(&self, group: Arc<RaftGroup>) {
        let mut by_id = self.by_id.write().unwrap_or_else(poisoned);
        by_id.insert(group.id(), group);
    }

    pub(crate) fn remove(&self, id: GroupId) -> Option<Arc<RaftGroup>> {
        self.by_id.write().unwrap_or_else(poisoned).remove(&id)
    }
}
