//! The Raft groups that are open on a node.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, RwLock};

use duramen_env::panics::poisoned;
use duramen_log::LogMemory;
use duramen_proto::internal as pb;
use tokio::time::Instant;

use crate::group::RaftGroup;
use crate::host::Changes;
use crate::liveness::{Sources, WakeList};
use crate::types::GroupId;
use crate::wire;

/// The groups of a node by id.
#[derive(Debug, Default)]
pub(crate) struct RaftGroups {
    by_id: RwLock<BTreeMap<GroupId, Arc<RaftGroup>>>,
    pub(crate) memory: Arc<LogMemory>,
    pub(crate) woken: Arc<WakeList>,
    pub(crate) sources: Sources,
    pub(crate) changes: Changes,
    /// All metadata that was committed before this time is applied here.
    pub(crate) metadata_as_of: Mutex<Option<Instant>>,
}

impl RaftGroups {
    pub(crate) fn get(&self, id: GroupId) -> Option<Arc<RaftGroup>> {
        self.by_id.read().unwrap_or_else(poisoned).get(&id).cloned()
    }

    /// Returns the replica to which a message is sent, or why there is none.
    pub(crate) fn find(
        &self,
        address: Option<&pb::GroupAddress>,
    ) -> Result<Arc<RaftGroup>, String> {
        let address = address.ok_or_else(|| "the request names no group".to_owned())?;
        let id = wire::group_from_wire(address).map_err(|error| error.to_string())?;
        let group = self.get(id).ok_or_else(|| format!("no replica of {id} is served here"))?;
        if group.replica().get() == address.to_replica {
            Ok(group)
        } else {
            Err(format!("the replica of {id} was replaced"))
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.read().unwrap_or_else(poisoned).len()
    }

    /// Returns the ids that follow one, or the first ones.
    pub(crate) fn ids(&self, last: Option<GroupId>, count: usize) -> Vec<GroupId> {
        let range = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let by_id = self.by_id.read().unwrap_or_else(poisoned);
        by_id.range(range).take(count).map(|(id, _)| *id).collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<RaftGroup>> {
        self.by_id.read().unwrap_or_else(poisoned).values().cloned().collect()
    }

    pub(crate) fn insert(&self, group: Arc<RaftGroup>) {
        let id = group.id();
        self.by_id.write().unwrap_or_else(poisoned).insert(id, group);
        self.woken.add(id);
    }

    pub(crate) fn remove(&self, id: GroupId) -> Option<Arc<RaftGroup>> {
        let removed = self.by_id.write().unwrap_or_else(poisoned).remove(&id);
        self.woken.add(id);
        removed
    }
}
