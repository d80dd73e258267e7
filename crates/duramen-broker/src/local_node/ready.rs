//! Determines when a started node serves its partitions.
//!
//! Elections take a while after a start, especially if all nodes start at the same time. A node
//! that has been ready once stays ready, because later elections are short and clients wait for
//! them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_raft::{GroupId, RaftGroup};
use duramen_types::NodeId;

use super::LocalNode;
use crate::limits;

/// Partitions of this node that are not served yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Unserved {
    /// The metadata group has no leader.
    metadata: bool,
    /// Replicas on this node whose logs are not open yet.
    closed: usize,
    /// Partitions on this node without a leader, although a majority of their nodes are reachable.
    leaderless: usize,
}

impl Unserved {
    /// Returns what the node is waiting for, given the time since its start.
    fn reason(self, uptime: Duration) -> Option<String> {
        if self.closed > 0 {
            return Some(format!("{} partition replicas are not open yet", self.closed));
        }
        if uptime >= limits::READY_LEADERS_WAIT {
            return None;
        }
        if self.metadata {
            return Some("the metadata group has no leader yet".to_owned());
        }
        (self.leaderless > 0).then(|| format!("{} partitions have no leader yet", self.leaderless))
    }
}

impl LocalNode {
    /// Checks that this node's partitions have been served at some point since it started.
    ///
    /// # Errors
    /// What the node is waiting for.
    pub(crate) fn ready(&self) -> Result<(), String> {
        if let Some(reason) = self.claimed_by() {
            return Err(reason);
        }
        if self.has_served.load(Ordering::Relaxed) {
            return Ok(());
        }
        match self.unserved().reason(self.started.elapsed()) {
            Some(reason) => Err(reason),
            None => {
                self.has_served.store(true, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn unserved(&self) -> Unserved {
        let own = self.host.identity().node;
        let state = self.metadata().state().clone();
        let mut unserved = Unserved::default();
        if let Some(group) = self.host.group(GroupId::Metadata) {
            let voters = group.membership().voters;
            let nodes = voters.iter().map(|id| state.node_of_incarnation(*id).map(|node| node.id));
            unserved.metadata = self.could_be_led(&group, nodes);
        }
        for (id, partition) in state.partitions().filter(|(_, partition)| partition.formed) {
            let Some(replica) = partition.served_on(own) else { continue };
            match self.replicas.get(id) {
                _ if self.replicas.is_out(id, replica.id) => {}
                None => unserved.closed += 1,
                Some(handle) => {
                    let nodes = partition.replicas.iter().map(|replica| Some(replica.node));
                    unserved.leaderless += usize::from(self.could_be_led(&handle.group, nodes));
                }
            }
        }
        unserved
    }

    /// Whether a group has no leader but could have one: a majority of its voters' nodes are
    /// reachable or may still be starting.
    fn could_be_led(
        &self,
        group: &RaftGroup,
        nodes: impl ExactSizeIterator<Item = Option<NodeId>>,
    ) -> bool {
        if group.has_serving_leader() {
            return false;
        }
        let count = nodes.len();
        let up: BTreeSet<_> = nodes.flatten().filter(|id| self.host.is_node_up(*id)).collect();
        up.len() > count / 2 || self.started.elapsed() < limits::READY_PEERS_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_replicas_with_leaders_make_a_node_ready() {
        let start = Duration::ZERO;
        assert_eq!(Unserved::default().reason(start), None);
        for unserved in [
            Unserved { metadata: true, ..Unserved::default() },
            Unserved { closed: 1, ..Unserved::default() },
            Unserved { leaderless: 1, ..Unserved::default() },
        ] {
            assert!(unserved.reason(start).is_some(), "{unserved:?}");
        }
    }

    #[test]
    fn partition_that_never_gets_a_leader_does_not_keep_a_node_unready() {
        let unserved = Unserved { leaderless: 1, ..Unserved::default() };
        assert_eq!(unserved.reason(limits::READY_LEADERS_WAIT), None);
        let closed = Unserved { closed: 1, ..Unserved::default() };
        assert!(closed.reason(limits::READY_LEADERS_WAIT).is_some());
    }
}
