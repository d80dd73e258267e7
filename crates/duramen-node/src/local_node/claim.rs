//! Detects that a node created its own cluster because its data directory was lost.
//!
//! A node whose only seed is itself creates a cluster if its directory is empty. This is right for
//! a first start, but wrong for the first node of a cluster that has grown. The node cannot
//! distinguish the two cases, but the other nodes of the old cluster can: they still contact it by
//! its id.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_env::panics::poisoned;
use duramen_proto::internal as pb;
use duramen_types::{ClusterId, NodeId};
use tokio::time::Instant;

use super::LocalNode;
use crate::limits;

/// The last call from another cluster's node that considers this node a member of that cluster.
#[derive(Debug, Default)]
pub(crate) struct Claim {
    is_noted: AtomicBool,
    last: Mutex<Option<Claimant>>,
}

#[derive(Clone, Copy, Debug)]
struct Claimant {
    cluster: ClusterId,
    node: NodeId,
    at: Instant,
}

impl Claim {
    pub(crate) fn note(&self, hello: &pb::Hello) {
        let Some(cluster) = ClusterId::from_slice(&hello.cluster_id) else { return };
        let claimant = Claimant { cluster, node: NodeId::new(hello.node_id), at: Instant::now() };
        *self.last.lock().unwrap_or_else(poisoned) = Some(claimant);
        if !self.is_noted.swap(true, Ordering::Relaxed) {
            tracing::error!(%cluster, node = %claimant.node, "another cluster claims this node");
        }
    }

    fn current(&self) -> Option<Claimant> {
        if !self.is_noted.load(Ordering::Relaxed) {
            return None;
        }
        let last = *self.last.lock().unwrap_or_else(poisoned);
        let current = last.filter(|claimant| claimant.at.elapsed() < limits::CLAIM_TIME);
        self.is_noted.store(current.is_some(), Ordering::Relaxed);
        current
    }
}

impl LocalNode {
    /// Returns a description of the cluster that this node should belong to, if it is the only node
    /// of its own cluster.
    pub(crate) fn claimed_by(&self) -> Option<String> {
        let Claimant { cluster, node, .. } = self.claim.current()?;
        if self.metadata().state().nodes().count() > 1 {
            return None;
        }
        let (own, id) = (self.writer.cluster, self.host.identity().node);
        Some(format!(
            "this node created cluster {own} by itself, but node {node} of cluster {cluster} knows \
             it as node {id}. Was its data directory lost? To let it join cluster {cluster} again, \
             start it with an empty directory and --seed with the other nodes; otherwise run \
             `duramen node remove {id}` there"
        ))
    }
}
