//! Which nodes and replicas can take over a leadership.

use std::collections::{BTreeMap, BTreeSet};

use duramen_raft::{ClockState, RaftGroup, ReplicaLag};
use duramen_types::{NodeId, ReplicaId};

use crate::limits;
use crate::local_node::LocalNode;

/// Returns the nodes that would keep a leadership: they are reachable, healthy, neither stopping
/// nor leaving, have disk space, and their clocks are not known to be wrong.
pub(crate) fn fit_nodes(local: &LocalNode) -> BTreeSet<NodeId> {
    let (clocks, state) = (local.clocks(), local.metadata().state());
    let is_fit = |node: &NodeId| {
        local.host.has_room(*node)
            && !local.host.is_stopping(*node)
            && local.host.sickness(*node).is_none()
            && !state.is_leaving(*node)
            && (clocks.state == ClockState::Unknown
                || !clocks.ahead_ms.contains_key(node)
                || clocks.is_right(*node))
    };
    state.nodes().map(|node| node.id).filter(is_fit).collect()
}

/// Returns the other voters that respond and have nearly the whole log, with the number of entries
/// that each one lacks. Only a leader knows any.
pub(crate) fn caught_up_followers(group: &RaftGroup) -> BTreeMap<ReplicaId, u64> {
    let voters = group.membership().voters;
    let followers = group
        .replication()
        .into_iter()
        .flatten()
        .filter(|(id, lag)| *id != group.replica() && voters.contains(id) && is_caught_up(lag));
    followers.map(|(id, lag)| (id, lag.entries)).collect()
}

/// Whether a follower responds and has nearly the whole log. Operators see this as "in sync".
pub fn is_caught_up(lag: &ReplicaLag) -> bool {
    lag.matched.is_some()
        && lag.entries <= limits::PROMOTE_LAG_MAX
        && lag.silent_for.is_some_and(|silent| silent <= limits::PROMOTE_SILENCE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_is_in_sync_as_long_as_it_could_be_promoted() {
        let (entries, silence) = (limits::PROMOTE_LAG_MAX, limits::PROMOTE_SILENCE_MAX);
        let lag = ReplicaLag {
            matched: Some(duramen_types::LogIndex::new(1)),
            entries,
            silent_for: Some(silence),
        };
        assert!(is_caught_up(&lag));
        assert!(!is_caught_up(&ReplicaLag { entries: entries + 1, ..lag }));
        assert!(!is_caught_up(&ReplicaLag { matched: None, ..lag }));
        assert!(!is_caught_up(&ReplicaLag { silent_for: Some(2 * silence), ..lag }));
    }
}
