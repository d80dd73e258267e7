//! Tells which nodes are sick or catching up.

use duramen_env::panics::lock;
use duramen_types::NodeId;
use tokio::time::Instant;

use super::RaftHost;
use crate::condition::Sickness;
use crate::health::{Copying, hang_reason};
use crate::limits;

impl RaftHost {
    /// Why a node has stepped aside; `None` if it is healthy or cannot be reached.
    #[must_use]
    pub fn sickness(&self, node: NodeId) -> Option<Sickness> {
        if node == self.local.node {
            self.condition.borrow().sickness()
        } else {
            self.links.sickness(node)
        }
    }

    /// Whether this node has stepped aside and reaches no majority, so that it cannot even pass calls on.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        if !self.sickness(self.local.node).is_some_and(Sickness::stops_metadata) {
            return false;
        }
        let others = self.links.nodes();
        2 * others.iter().filter(|node| self.links.answers(**node)).count() < others.len()
    }

    /// Whether another node has answered nothing on an open link for about an election. That holds
    /// until it answers or has a new link.
    #[must_use]
    pub fn is_node_frozen(&self, node: NodeId) -> bool {
        self.links.silent_for(node) >= limits::FROZEN_AFTER + self.links.patience()
    }

    /// Waits until a node is frozen and keeps its link. Without a link, a call fails by itself, and
    /// tells whether it was sent.
    pub async fn until_frozen(&self, node: NodeId) {
        while !(self.is_node_frozen(node) && self.is_node_up(node)) {
            tokio::time::sleep(limits::HEALTH_INTERVAL).await;
        }
    }

    /// Whether another node answers, and is known to follow the metadata.
    #[must_use]
    pub fn has_informed_peer(&self) -> bool {
        self.links.nodes().into_iter().any(|node| {
            self.links.answers(node)
                && self.links.health(node).is_some_and(|health| health.has_metadata)
                && !self.links.sickness(node).is_some_and(Sickness::stops_metadata)
        })
    }

    /// Whether a third node that answers reports that it reaches `node`.
    #[must_use]
    pub fn is_reached_by_peer(&self, node: NodeId) -> bool {
        self.links.nodes().into_iter().any(|peer| {
            peer != node
                && self.links.answers(peer)
                && self.links.reports_unreachable(peer, node) == Some(false)
        })
    }

    /// Returns a time such that this node has applied all metadata that was committed before it.
    /// Voters of earlier versions do not help to find one.
    #[must_use]
    pub fn metadata_as_of(&self) -> Option<Instant> {
        *lock(&self.groups.metadata_as_of)
    }

    /// Waits until this node's sickness differs from `seen`, and returns it.
    pub async fn sickness_changed(&self, seen: Option<Sickness>) -> Option<Sickness> {
        drop(self.condition.subscribe().wait_for(|condition| condition.sickness() != seen).await);
        self.sickness(self.local.node)
    }

    /// Whether another node was sick a short time ago, or is still catching up.
    #[must_use]
    pub fn is_recovering(&self, node: NodeId) -> bool {
        self.links.health(node).is_some_and(|health| health.recovering)
            || self.copying(node).voter_bytes >= self.links.scale.length(limits::CATCHING_UP_BYTES)
    }

    /// The number of partitions that another node leads, if it answers and reports that.
    #[must_use]
    pub fn reported_leaders(&self, node: NodeId) -> Option<usize> {
        if !self.links.answers(node) {
            return None;
        }
        self.links.health(node)?.leaders.try_into().ok()
    }

    /// What a node has left to copy from the leaders that this node can reach.
    #[must_use]
    pub fn copying(&self, node: NodeId) -> Copying {
        self.copying.of(node).unwrap_or_default()
    }

    /// Waits until a sync hangs, and marks the node as failed.
    pub(super) async fn fail_on_hang(&self) {
        while self.sync_watch.oldest() < limits::SYNC_HUNG {
            tokio::time::sleep(limits::HEALTH_INTERVAL).await;
        }
        self.fail_stop.fail(hang_reason(self.sync_watch.oldest()));
    }
}
