//! Returns the leaders and replicas of partitions, for clients that choose the node of each
//! request.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Node, Topic};
use duramen_node::bounds::find_leaders;
use duramen_node::wait_formed;
use duramen_types::{ClusterId, MetadataIndex, NodeId, PartitionId, Term, TopicId, TopicPartition};

use super::Topics;
use crate::access::authorize::Operation;
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// The nodes of the cluster, as known to one of them.
#[derive(Clone, Debug)]
pub struct ClusterRoutes {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The nodes, except those that have been unreachable for [`limits::ABSENT_NODE_LISTED`].
    pub nodes: Vec<Node>,
    /// The leader of the metadata group, if known.
    pub controller: Option<NodeId>,
    /// The node that created this description.
    pub this_node: NodeId,
}

/// The partitions of a topic.
#[derive(Clone, Debug)]
pub struct TopicRoutes {
    /// The topic's name.
    pub name: String,
    /// The topic's id.
    pub id: TopicId,
    /// The partitions, starting at 0.
    pub partitions: Vec<PartitionRoute>,
}

/// The leader and replicas of a partition.
#[derive(Clone, Debug)]
pub struct PartitionRoute {
    /// The partition.
    pub id: PartitionId,
    /// The leader, if known, and its term. Earlier versions tell it only to nodes with a replica.
    pub leader: Option<(NodeId, Option<Term>)>,
    /// The nodes with replicas. The first one is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The reachable ones among them.
    pub reachable: Vec<NodeId>,
}

impl Topics {
    /// Returns the nodes of the cluster.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn cluster_routes(&self, session: &Session) -> Result<ClusterRoutes, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let (state, this_node) = (local.metadata().state(), local.host.identity().node);
        // Clients forget the nodes that are not listed, and could then never leave this one.
        let is_cut_off = local.host.is_cut_off();
        let is_listed = |node: &&Node| {
            is_cut_off || !local.host.is_node_down_for(node.id, limits::ABSENT_NODE_LISTED)
        };
        Ok(ClusterRoutes {
            cluster: local.writer.cluster,
            nodes: state.nodes().filter(is_listed).cloned().collect(),
            controller: local.controller(),
            this_node,
        })
    }

    /// Returns the names and ids of the topics that the caller may describe, except reserved ones.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn topic_ids(&self, session: &Session) -> Result<Vec<(String, TopicId)>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.check_metadata_is_current()?;
        let state = local.metadata().state();
        let topics = state.topics().filter(|topic| !topic.is_reserved());
        let topics = topics.filter(|topic| local.is_topic_visible(session, &topic.name));
        Ok(topics.map(|topic| (topic.name.clone(), topic.id)).collect())
    }

    /// Finds the partitions of topics by name, or by id if the name is empty.
    ///
    /// # Errors
    /// [`BrokerError`] if this node is not ready. The result contains errors for unknown topics.
    #[boxed]
    pub async fn topic_routes(
        &self,
        session: &Session,
        topics: &[(String, TopicId)],
    ) -> Result<Vec<Result<TopicRoutes, BrokerError>>, BrokerError> {
        let mut found = Vec::with_capacity(topics.len());
        let local = self.gate.admit_user(session)?;
        for (name, id) in topics {
            let unknown = || BrokerError::UnknownTopic { name: name.clone() };
            let allowed = local.authorize_topic(session, Operation::Describe, name, *id);
            let topic = allowed.and_then(|()| local.find_topic(name, *id));
            found.push(topic.and_then(|it| if it.is_internal() { Err(unknown()) } else { Ok(it) }));
        }
        // Clients cache a partition without a leader, and Kafka's new topics have leaders at once.
        let now = local.host.time().now();
        let is_new = |topic: &&mut Arc<Topic>| {
            u128::from(now.millis_since(topic.created_at)) < limits::FORM_WAIT.as_millis()
        };
        let forming = async {
            for topic in found.iter_mut().flatten().filter(is_new) {
                wait_for_leaders(local, topic).await;
            }
        };
        let _formed = tokio::time::timeout(limits::FIRST_LEADER_WAIT, forming).await;
        let elsewhere = find_remote_leaders(local, found.iter().flatten()).await;
        let routes = |topic: Arc<Topic>| routes(local, &topic, &elsewhere);
        Ok(found.into_iter().map(|topic| topic.map(routes)).collect())
    }

    /// Prefers the elections of a topic's partitions, for a client that only waits for new routes.
    pub fn hurry_elections(&self, topic: &TopicRoutes) {
        let Ok(local) = self.gate.local() else { return };
        for route in &topic.partitions {
            if !route.leader.is_some_and(|(node, _)| route.reachable.contains(&node))
                && let Some(handle) =
                    local.replicas.get(TopicPartition { topic: topic.id, partition: route.id })
            {
                handle.group.hurry_election();
            }
        }
    }
}

/// Waits until this node knows the leaders of all partitions, and updates the topic. A follower may
/// hear from its leader only after the topic is formed.
async fn wait_for_leaders(local: &Arc<ServingNode>, topic: &mut Arc<Topic>) {
    wait_formed(local, topic.id, MetadataIndex::ZERO).await;
    while let Ok(current) = local.find_topic("", topic.id) {
        *topic = current;
        let elsewhere = find_remote_leaders(local, std::iter::once(&*topic)).await;
        if routes(local, topic, &elsewhere).partitions.iter().all(|it| it.leader.is_some()) {
            return;
        }
        tokio::time::sleep(limits::FORWARD_RETRY).await;
    }
}

/// Finds the leaders of partitions without a replica on this node. The replicas of a sick node do not
/// learn of new leaders, so it asks for all.
pub(super) async fn find_remote_leaders(
    local: &Arc<ServingNode>,
    topics: impl Iterator<Item = &Arc<Topic>>,
) -> BTreeMap<TopicPartition, (NodeId, Option<Term>)> {
    let partitions = topics.flat_map(|topic| {
        topic.partitions().map(|(partition, _)| TopicPartition { topic: topic.id, partition })
    });
    let is_sick = local.sickness().is_some();
    let remote: Vec<_> =
        partitions.filter(|id| is_sick || local.replicas.get(*id).is_none()).collect();
    if remote.is_empty() { BTreeMap::new() } else { find_leaders(local, remote).await }
}

fn routes(
    local: &ServingNode,
    topic: &Arc<Topic>,
    elsewhere: &BTreeMap<TopicPartition, (NodeId, Option<Term>)>,
) -> TopicRoutes {
    let this_node = local.host.identity().node;
    let partitions = topic.partitions().map(|(id, partition)| {
        let place = TopicPartition { topic: topic.id, partition: id };
        let found = ResolvedPartition { topic: Arc::clone(topic), id: place };
        // A new leader rejects requests until it serves. If it rejected only the first request of a
        // producer, the retry would be stored out of order.
        let serves = || local.replicas.get(place).is_some_and(|it| it.group.has_serving_leader());
        let here = local.leader_of(&found).filter(|_| partition.formed || serves());
        let here = here.map(|(node, term)| (node, Some(term)));
        let leader = elsewhere.get(&place).copied().or(here);
        let replicas: Vec<NodeId> = partition.replicas.iter().map(|replica| replica.node).collect();
        let is_up = |node: &&NodeId| **node == this_node || local.host.is_node_up(**node);
        let reachable = replicas.iter().filter(is_up).copied().collect();
        PartitionRoute { id, leader, replicas, reachable }
    });
    TopicRoutes { name: topic.name.clone(), id: topic.id, partitions: partitions.collect() }
}
