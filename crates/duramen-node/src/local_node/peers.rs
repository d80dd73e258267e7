//! What a node knows about the other nodes beyond the metadata: new addresses, joining nodes, and
//! nodes that do not respond.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use duramen_env::panics::poisoned;
use duramen_metadata::Node;
use duramen_proto::internal as pb;
use duramen_raft::GroupId;
use duramen_types::{NodeId, ReplicaId};
use tokio::time::Instant;

use super::LocalNode;
use crate::limits;

/// Addresses that are used for nodes instead of their registered ones.
#[derive(Debug, Default)]
pub(crate) struct MovedNodes(Mutex<BTreeMap<NodeId, String>>);

impl MovedNodes {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        self.0.lock().unwrap_or_else(poisoned)
    }

    /// Returns the address to use for a node.
    pub(crate) fn address(&self, node: NodeId, registered: &str) -> String {
        self.lock().get(&node).map_or(registered, String::as_str).to_owned()
    }
}

/// When each member of the metadata group stopped responding. Only tracked on the leader.
#[derive(Debug, Default)]
pub(crate) struct Silence(Mutex<BTreeMap<ReplicaId, Instant>>);

impl Silence {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Instant>> {
        self.0.lock().unwrap_or_else(poisoned)
    }

    /// How long a member has been silent; zero if it responds.
    pub(crate) fn of(&self, replica: ReplicaId) -> Duration {
        self.lock().get(&replica).map_or(Duration::ZERO, Instant::elapsed)
    }
}

impl LocalNode {
    /// Updates Raft's addresses of the nodes, and the nodes of the metadata replicas.
    pub(crate) fn follow_nodes(&self) {
        let addresses: Vec<_> = {
            let state = self.metadata().state();
            let address = |node: &Node| self.moved.address(node.id, &node.peer_address);
            state.nodes().map(|node| (node.id, address(node))).collect()
        };
        for (node, address) in addresses {
            self.host.set_node_address(node, &address);
        }
        let members = self.metadata_members();
        if self.is_registered() {
            // Until this node is registered, its copy of the metadata may lack some members.
            self.host.retain_nodes(&members.values().copied().collect());
        }
        self.host.set_members(GroupId::Metadata, members);
    }

    /// Returns the node of each metadata replica.
    pub(crate) fn metadata_members(&self) -> BTreeMap<ReplicaId, NodeId> {
        let state = self.metadata().state();
        let founders = self.writer.founders.iter().filter(|founder| founder.node != 0);
        let mut members: BTreeMap<_, _> = founders
            .map(|founder| (ReplicaId::new(founder.incarnation), NodeId::new(founder.node)))
            .filter(|(incarnation, _)| !state.is_retired(*incarnation))
            .collect();
        let mut joining = self.joining.lock().unwrap_or_else(poisoned);
        let is_new = |replica: ReplicaId| {
            !state.is_retired(replica) && state.node_of_incarnation(replica).is_none()
        };
        joining.retain(|replica, _| is_new(*replica));
        members.extend(joining.iter());
        members.extend(state.nodes().map(|node| (node.incarnation, node.id)));
        members
    }

    /// Remembers the node of a metadata learner until the node is registered.
    pub(crate) fn add_joining(&self, replica: ReplicaId, node: NodeId) {
        let mut joining = self.joining.lock().unwrap_or_else(poisoned);
        joining.insert(replica, node);
    }

    /// Chooses the node to ask for a partition's leader. A sick one may not know it.
    pub fn best_informed(&self, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let others = nodes.filter(|node| *node != self.options.id);
        others.min_by_key(|node| {
            let is_away = !self.host.is_node_up(*node) || self.host.is_node_frozen(*node);
            (is_away, self.host.sickness(*node).is_some())
        })
    }

    /// Whether a node is up and has less free space than its reserve.
    pub fn is_disk_full(&self, node: NodeId) -> bool {
        self.host.is_node_up(node) && !self.host.has_room(node)
    }

    /// Whether this node has not heard from a leader of the metadata group for a while.
    pub(crate) fn is_lost(&self) -> bool {
        let group = self.host.group(GroupId::Metadata);
        group.is_some_and(|group| {
            group.serving_term().is_none() && group.leader_silent_for() >= limits::LEADER_SILENCE
        })
    }

    /// Whether this is the current incarnation of another node in the cluster.
    pub(crate) fn is_member(&self, known: &pb::Member) -> bool {
        let (node, incarnation) = (NodeId::new(known.node_id), ReplicaId::new(known.incarnation));
        node != self.host.identity().node
            && !known.peer_address.is_empty()
            && self.metadata_members().get(&incarnation) == Some(&node)
    }

    pub(crate) fn own_address(&self) -> pb::Member {
        let own = self.host.identity();
        pb::Member {
            node_id: own.node.get(),
            incarnation: own.incarnation.get(),
            peer_address: self.options.peer_address.clone(),
        }
    }

    /// The members of the metadata group, with the addresses at which this node reaches them.
    pub(crate) fn cluster_members(&self) -> Vec<pb::Member> {
        let own = self.host.identity().node;
        let members = self.metadata_members().into_iter().filter_map(|(incarnation, node)| {
            let peer_address = if node == own {
                self.options.peer_address.clone()
            } else {
                self.host.node_address(node)?
            };
            let (node_id, incarnation) = (node.get(), incarnation.get());
            Some(pb::Member { node_id, incarnation, peer_address })
        });
        members.collect()
    }

    /// Uses the address that another node gives for itself, if that node cannot be reached.
    pub(crate) fn note_address(&self, place: &pb::Member) {
        let (node, address) = (NodeId::new(place.node_id), place.peer_address.as_str());
        if self.host.is_node_up(node)
            || !self.is_member(place)
            || self.host.node_address(node).as_deref() == Some(address)
        {
            return;
        }
        tracing::info!(%node, address, "a node's address differs from its registration");
        self.moved.lock().insert(node, address.to_owned());
        self.host.set_node_address(node, address);
    }

    /// Returns to the registered addresses of unreachable nodes. They are up to date if there is a
    /// leader.
    pub(crate) fn forget_unreachable(&self) {
        let before = self.moved.lock().len();
        self.moved.lock().retain(|node, _| self.host.is_node_up(*node));
        if self.moved.lock().len() < before {
            self.follow_nodes();
        }
    }
}
