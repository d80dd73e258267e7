//! Read access to the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_auth::Access;
use duramen_types::{
    ClusterId, FeatureLevel, MetadataIndex, NodeId, ProducerId, ReplicaId, TopicId, TopicPartition,
};

use super::State;
use crate::error::PlanError;
use crate::placement::Candidate;
use crate::topic::{Node, Partition, Replica, Topic};

impl State {
    /// Returns the index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> MetadataIndex {
        self.applied
    }

    /// Returns the cluster's id, or `None` if the cluster is not formed yet.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the users, API keys, ACLs and quotas.
    #[must_use]
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// The cluster's feature level. Callers check it before they propose a command or write a file,
    /// but never while they apply an entry, because replicas apply an entry at different times.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Checks that the cluster has at least this feature level.
    ///
    /// # Errors
    /// [`PlanError::LevelTooLow`], which tells users how to raise the level.
    pub fn require(&self, needed: FeatureLevel) -> Result<(), PlanError> {
        let level = self.level;
        if level >= needed { Ok(()) } else { Err(PlanError::LevelTooLow { needed, level }) }
    }

    /// Returns a node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Returns the node with this incarnation, which is also its id in the metadata group.
    #[must_use]
    pub fn node_of_incarnation(&self, incarnation: ReplicaId) -> Option<&Node> {
        self.nodes.values().find(|node| node.incarnation == incarnation)
    }

    /// Whether an incarnation must stop: a later one has replaced it, or its node was removed.
    #[must_use]
    pub fn is_retired(&self, incarnation: ReplicaId) -> bool {
        self.retired.contains(&incarnation)
    }

    /// Returns all nodes, sorted by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Whether a node is being removed.
    #[must_use]
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.leaving.contains(&node)
    }

    /// Whether an operator has paused the automatic moves of leaders and replicas.
    #[must_use]
    pub fn is_balance_paused(&self) -> bool {
        self.balance_paused
    }

    /// Returns a label of the cluster.
    #[must_use]
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    /// Returns the number of nodes that are not being removed.
    #[must_use]
    pub fn staying_nodes(&self) -> usize {
        self.nodes.len() - self.leaving.len()
    }

    /// Returns a topic by its name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(name)?)
    }

    /// Returns a topic by its id.
    #[must_use]
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// Whether a producer id was allocated.
    #[must_use]
    pub fn is_issued(&self, id: ProducerId) -> bool {
        id.get() < self.next_producer
    }

    /// Returns all topics, ordered by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.values().filter_map(|id| self.topics.get(id))
    }

    /// Returns the number of topics.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// Returns the number of partitions of all topics.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.topics.values().map(|topic| topic.partitions.len()).sum()
    }

    /// Whether a topic was deleted, so that nodes delete its files. Only the last
    /// [`crate::DELETED_TOPICS_MAX`] deleted topics are known. A topic that neither exists nor was
    /// deleted is either unknown to this node so far, or was deleted long ago.
    #[must_use]
    pub fn is_deleted(&self, id: TopicId) -> bool {
        self.deleted.contains(&id)
    }

    /// Returns the topic that was deleted last.
    #[must_use]
    pub fn last_deleted_topic(&self) -> Option<TopicId> {
        self.deleted.iter().next_back()
    }

    /// Whether a replica was replaced or cancelled, so that its files can be deleted. Only the last
    /// [`crate::REMOVED_REPLICAS_MAX`] removed replicas are known.
    #[must_use]
    pub fn is_removed(&self, replica: ReplicaId) -> bool {
        self.removed.contains(&replica)
    }

    /// Returns a partition by its topic and id.
    #[must_use]
    pub fn partition(&self, id: TopicPartition) -> Option<&Partition> {
        self.topics.get(&id.topic)?.partition(id.partition)
    }

    /// Returns all partitions, sorted by topic id.
    pub fn partitions(&self) -> impl Iterator<Item = (TopicPartition, &Partition)> {
        self.topics.values().flat_map(|topic| {
            topic.partitions().map(|(id, partition)| {
                (TopicPartition { topic: topic.id, partition: id }, partition)
            })
        })
    }

    /// Returns the replicas on a node, sorted by topic id.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = (TopicPartition, &Replica)> {
        self.partitions().filter_map(move |(id, partition)| Some((id, partition.replica_on(node)?)))
    }

    /// Returns the nodes that may receive new replicas, sorted by id.
    #[must_use]
    pub fn candidates(&self, avoid: &BTreeSet<NodeId>) -> Vec<Candidate> {
        let candidate = |node: &Node| Candidate {
            node: node.id,
            rack: node.rack.clone(),
            replicas: 0,
            leaders: 0,
            avoid: avoid.contains(&node.id),
            replicas_max: node.replicas_max,
        };
        let staying = self.nodes.values().filter(|node| !self.is_leaving(node.id));
        let mut candidates: Vec<Candidate> = staying.map(candidate).collect();
        for (_, partition) in self.partitions() {
            for (at, replica) in partition.members().enumerate() {
                if let Ok(found) = candidates.binary_search_by_key(&replica.node, |c| c.node) {
                    candidates[found].replicas += 1;
                    candidates[found].leaders += u64::from(at == 0);
                }
            }
        }
        candidates
    }
}
