//! Finds out who uses queues in the whole cluster. Each node knows its own clients, and asks the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::{Holder, Queue};
use duramen_raft::Sickness;
use duramen_types::{FeatureLevel, NodeId};
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::Queues;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::{Answer, PeerCall};
use crate::forward::send::send;
use crate::forward::values::{Activity, Consumers};
use crate::limits;

/// The use of a queue on all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Census {
    pub(super) known: Activity,
    /// Whether a node that may have more has not answered.
    is_incomplete: bool,
    /// Whether such a node may answer soon.
    is_late: bool,
}

impl Census {
    pub(super) const fn has_no_consumer(self) -> bool {
        self.known.consumers.all == 0 && !self.is_incomplete
    }

    fn add(&mut self, more: Activity) {
        self.known.consumers += more.consumers;
        self.known.had_poller |= more.had_poller;
        self.known.called_ago = self.known.called_ago.into_iter().chain(more.called_ago).min();
    }
}

/// Since when each node is unreachable or without the metadata, and when that was last seen.
#[derive(Debug, Default)]
pub(super) struct Absences(Mutex<BTreeMap<NodeId, (Instant, Instant)>>);

impl Absences {
    pub(super) fn update(&self, local: &ServingNode, nodes: impl Iterator<Item = NodeId>) {
        let now = Instant::now();
        let absent: Vec<_> = nodes.filter(|node| !may_have_clients(local, *node)).collect();
        let mut all = lock(&self.0);
        *all = absent
            .into_iter()
            .map(|node| (node, (all.get(&node).map_or(now, |it| it.0), now)))
            .collect();
    }

    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }

    /// Whether the clients of a node count as gone.
    pub(super) fn is_gone(&self, local: &ServingNode, node: NodeId) -> bool {
        let is_long = lock(&self.0)
            .get(&node)
            .is_some_and(|(since, seen)| *seen - *since >= limits::NODE_GONE_AFTER);
        is_long && !may_have_clients(local, node)
    }
}

/// Whether a node is this one, or has a working connection to it and receives the metadata. A node
/// without the metadata sends its clients away, and cannot clean up after them. It may keep them if
/// this node's metadata has stalled too.
pub(super) fn may_have_clients(local: &ServingNode, node: NodeId) -> bool {
    let own = local.host.identity().node;
    let is_stalled = |node| local.host.sickness(node).is_some_and(Sickness::stops_metadata);
    node == own || (local.host.is_node_up(node) && (!is_stalled(node) || is_stalled(own)))
}

impl Queues {
    pub(super) fn is_closed_here(&self, holder: Holder) -> bool {
        holder.node == self.gate.options.id && !self.clients.is_open(holder.connection)
    }

    /// Makes one call to each node.
    #[boxed]
    pub(super) async fn census(&self, local: &ServingNode, queues: &[Arc<Queue>]) -> Vec<Census> {
        let own = self.gate.options.id;
        let mut nodes: Vec<_> =
            local.metadata().state().nodes().map(|it| it.id).filter(|it| *it != own).collect();
        if queues.iter().all(|it| it.lifetime().holder.is_some_and(|it| it.node == own)) {
            nodes.clear();
        }
        let answers = join_all(nodes.iter().map(|node| self.ask(local, *node, queues))).await;
        let mut all = vec![Census::default(); queues.len()];
        for (node, answer) in nodes.into_iter().zip(answers) {
            for (index, census) in all.iter_mut().enumerate() {
                if let Some(Some(activity)) = answer.get(index) {
                    census.add(*activity);
                } else {
                    census.is_incomplete |= !self.absences.is_gone(local, node);
                    census.is_late |= may_have_clients(local, node);
                }
            }
        }
        for (census, queue) in all.iter_mut().zip(queues) {
            census.add(self.clients.activity(queue.id));
        }
        all
    }

    pub(super) async fn census_of(&self, local: &ServingNode, queue: &Arc<Queue>) -> Census {
        self.census(local, std::slice::from_ref(queue)).await[0]
    }

    /// Returns what is known about each queue at another node; nothing if it does not answer.
    async fn ask(
        &self,
        local: &ServingNode,
        node: NodeId,
        queues: &[Arc<Queue>],
    ) -> Vec<Option<Activity>> {
        let counted = |consumers| Activity { consumers, ..Activity::default() };
        if let Some(all) = super::before_finalize::labelled_consumers(local, node, queues) {
            return all.into_iter().map(|it| it.map(counted)).collect();
        }
        if !local.host.is_node_up(node) {
            return Vec::new();
        }
        let ids = queues.iter().map(|it| it.id).collect();
        let call = if local.metadata().level() >= FeatureLevel::FOURTEEN {
            PeerCall::Activity(ids)
        } else {
            PeerCall::Consumers(ids)
        };
        match timeout(limits::APPLIED_WAIT, send(local, node, call)).await {
            Ok(Ok(Answer::Activity(all))) => all.into_iter().map(Some).collect(),
            Ok(Ok(Answer::Consumers(all))) => all.into_iter().map(|it| Some(counted(it))).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the number of consumers of each queue on the nodes that answer. This checks no permission.
    #[boxed]
    pub async fn known_consumers(&self, queues: &[Arc<Queue>]) -> Vec<u32> {
        let Ok(local) = self.gate.local() else { return vec![0; queues.len()] };
        self.census(local, queues).await.iter().map(|it| it.known.consumers.all).collect()
    }

    /// Returns the consumers of a queue on all reachable nodes. This checks no permission.
    ///
    /// # Errors
    /// [`BrokerError`] if the queue was deleted, or if such a node does not answer.
    #[boxed]
    pub async fn count_consumers(&self, queue: &Arc<Queue>) -> Result<Consumers, BrokerError> {
        let census = self.census_of(self.reopen(queue)?.local, queue).await;
        if census.is_late {
            return Err(BrokerError::MetadataUnavailable {
                reason: "a node does not report its consumers".to_owned(),
            });
        }
        Ok(census.known.consumers)
    }
}
