//! Describes the replacement of a partition's replicas.

use duramen_metadata::Replica;
use duramen_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::access::serving_node::{ResolvedPartition, ServingNode};

/// A change of a partition's replicas as seen by this node. If several replicas change at once,
/// this is the one that is the furthest behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacementDescription {
    /// The node of the old replica; zero if a replica is added.
    pub from: NodeId,
    /// The node of the new replica; zero if a replica is removed. For a repair, it is the same.
    pub to: NodeId,
    /// The state of the replacement.
    pub state: ReplacementState,
    /// The number of log entries that the new replica lacks. Only known on the leader.
    pub lag_entries: Option<u64>,
}

/// The state of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementState {
    /// The new replica has not been created yet.
    Creating,
    /// The new replica receives the log.
    CatchingUp,
    /// The new replica has caught up and is becoming a voter.
    Promoting,
}

impl ReplacementDescription {
    pub(crate) fn of(local: &ServingNode, found: &ResolvedPartition) -> Option<Self> {
        let partition = found.topic.partition(found.id.partition)?;
        let now = partition.replacement.as_ref()?;
        let replication = local.replicas.get(found.id).and_then(|open| open.group.replication());
        let lag = |new: &Replica| {
            let lag = replication.as_ref()?.get(&new.id).copied();
            lag.filter(|lag| lag.matched.is_some()).map(|lag| lag.entries)
        };
        let last = now.new.iter().max_by_key(|new| (!new.formed, lag(new)));
        let from = now.old.first().and_then(|old| partition.member(*old));
        let state = match last {
            Some(new) if !now.promoting && !new.formed => ReplacementState::Creating,
            Some(_) if !now.promoting => ReplacementState::CatchingUp,
            _ => ReplacementState::Promoting,
        };
        let node = |replica: Option<&Replica>| replica.map_or(NodeId::ZERO, |replica| replica.node);
        Some(Self { from: node(from), to: node(last), state, lag_entries: last.and_then(lag) })
    }
}
