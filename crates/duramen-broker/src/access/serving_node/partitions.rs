//! Finds the topics and partitions that calls name, and their leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_metadata::{Node, SCHEMAS_TOPIC, State, Topic};
use duramen_node::OpenReplica;
use duramen_types::{NodeId, PartitionId, ReplicaId, TopicId, TopicPartition};

use super::ServingNode;
use crate::error::BrokerError;
use crate::limits;

/// The topic and the partition that a call names.
pub(crate) struct ResolvedPartition {
    pub(crate) topic: Arc<Topic>,
    pub(crate) id: TopicPartition,
}

impl ResolvedPartition {
    /// Fails while a restore is filling the topic.
    pub(crate) fn check_complete(&self) -> Result<(), BrokerError> {
        if self.topic.is_restoring() { Err(BrokerError::Restoring) } else { Ok(()) }
    }

    /// Fails for a topic whose records only the cluster itself may append or delete.
    pub(crate) fn check_writable(&self) -> Result<(), BrokerError> {
        if self.topic.name == SCHEMAS_TOPIC {
            return Err(BrokerError::invalid("topic", "is changed only by the schema registry"));
        }
        Ok(())
    }

    /// The topic's `max.message.bytes`.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        usize::try_from(self.topic.config().max_message_bytes).unwrap_or(usize::MAX)
    }
}

impl ServingNode {
    /// Looks something up in this node's copy of the metadata. If it is missing, fails unless the
    /// copy is recent.
    pub(crate) fn look_up<T>(
        &self,
        find: impl Fn(&State) -> Option<T>,
    ) -> Result<Option<T>, BrokerError> {
        if let Some(found) = find(&self.metadata().state()) {
            return Ok(Some(found));
        }
        self.check_metadata_is_recent()?;
        // The node may have caught up since the first look.
        Ok(find(&self.metadata().state()))
    }

    /// Like [`Self::look_up`], for a topic or a part of it. An id that is deleted never returns, so
    /// even an old copy may say so.
    fn look_up_in_topic<T>(
        &self,
        id: TopicId,
        find: impl Fn(&State) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let state = self.metadata().state();
        let found = find(&state);
        if found.is_ok() || state.is_deleted(id) {
            return found;
        }
        drop(state);
        self.check_metadata_is_recent()?;
        // The node may have caught up since the first look.
        find(&self.metadata().state())
    }

    /// Finds the topic that a call names; an id that is not nil must be the topic's own.
    pub(crate) fn find_topic(&self, name: &str, id: TopicId) -> Result<Arc<Topic>, BrokerError> {
        self.look_up_in_topic(id, |state| topic_in(state, name, id))
    }

    /// Finds the partition that a call names.
    pub(crate) fn find(
        &self,
        name: &str,
        id: TopicId,
        partition: PartitionId,
    ) -> Result<ResolvedPartition, BrokerError> {
        self.look_up_in_topic(id, |state| {
            let topic = topic_in(state, name, id)?;
            if topic.partition(partition).is_none() {
                let (name, partitions) = (topic.name.clone(), topic.partitions.len());
                return Err(BrokerError::UnknownPartition { name, partition, partitions });
            }
            let id = TopicPartition { topic: topic.id, partition };
            Ok(ResolvedPartition { topic, id })
        })
    }

    /// Like [`Self::find`], for calls that read or write records. Internal topics have none.
    pub(crate) fn find_for_clients(
        &self,
        name: &str,
        id: TopicId,
        partition: PartitionId,
    ) -> Result<ResolvedPartition, BrokerError> {
        let found = self.find(name, id, partition)?;
        if found.topic.is_internal() {
            return Err(BrokerError::invalid("topic", "must not be an internal topic"));
        }
        Ok(found)
    }

    /// Like [`Self::find_for_clients`], without the topic's name.
    pub(crate) fn find_by_id(&self, id: TopicPartition) -> Result<ResolvedPartition, BrokerError> {
        self.find_for_clients("", id.topic, id.partition)
    }

    /// Returns the names of topics that exist.
    pub(crate) fn topic_names(
        &self,
        topics: impl IntoIterator<Item = TopicId>,
    ) -> BTreeMap<TopicId, String> {
        let topics: BTreeSet<TopicId> = topics.into_iter().collect();
        let state = self.metadata().state();
        let named = |id: TopicId| Some((id, state.topic_by_id(id)?.name.clone()));
        topics.into_iter().filter_map(named).collect()
    }

    /// Returns this node's replica of a partition, if it may serve clients as the leader.
    /// Otherwise, the error refers to the leader.
    pub(crate) fn led(&self, found: &ResolvedPartition) -> Result<Arc<OpenReplica>, BrokerError> {
        let Some(handle) = self.replicas.get(found.id) else {
            // Report this instead of a redirect. If all replicas are damaged, clients must learn
            // about it.
            if let Some(reason) = self.problem(found.id) {
                return Err(BrokerError::CorruptReplica { reason });
            }
            return Err(self.elsewhere(found).unwrap_or(BrokerError::NoLeader));
        };
        if handle.group.serving_term().is_some() {
            return Ok(handle);
        }
        handle.group.hurry_election();
        let status = handle.group.status();
        let is_heard = handle.group.leader_silent_for() < limits::LEADER_SILENCE;
        let leader = status.leader.filter(|_| !status.is_leader && is_heard);
        let Some(leader) = leader else {
            // The replica that replaces a damaged one may wait for a majority that never exists.
            return Err(match self.problem(found.id) {
                Some(reason) if !status.is_leader => BrokerError::CorruptReplica { reason },
                _ => BrokerError::NoLeader,
            });
        };
        let node = self.node_of_replica(found, leader).map(Box::new);
        Err(BrokerError::NotLeader { leader: node, leader_epoch: status.term })
    }

    fn node_of_replica(&self, found: &ResolvedPartition, replica: ReplicaId) -> Option<Node> {
        let partition = found.topic.partition(found.id.partition)?;
        let node = partition.member(replica)?.node;
        self.metadata().state().node(node).cloned()
    }

    /// Returns a redirect to another replica's node, if this node has no replica.
    fn elsewhere(&self, found: &ResolvedPartition) -> Option<BrokerError> {
        let partition = found.topic.partition(found.id.partition)?;
        let node = self.best_informed(partition.members().map(|replica| replica.node))?;
        let leader = self.metadata().state().node(node).cloned().map(Box::new);
        Some(BrokerError::NotLeader { leader, leader_epoch: duramen_types::Term::ZERO })
    }

    /// The current leader of a partition, if known.
    pub(crate) fn leader_of(
        &self,
        found: &ResolvedPartition,
    ) -> Option<(NodeId, duramen_types::Term)> {
        let handle = self.replicas.get(found.id)?;
        let status = handle.group.status();
        if self.sickness().is_some()
            && !status.is_leader
            && handle.group.leader_silent_for() >= limits::LEADER_SILENCE
        {
            return None;
        }
        let node = self.node_of_replica(found, status.leader?)?;
        Some((node.id, status.term))
    }
}

fn topic_in(state: &State, name: &str, id: TopicId) -> Result<Arc<Topic>, BrokerError> {
    let topic =
        if name.is_empty() && !id.is_nil() { state.topic_by_id(id) } else { state.topic(name) };
    let Some(topic) = topic else {
        return Err(BrokerError::UnknownTopic { name: shown(name) });
    };
    if !id.is_nil() && topic.id != id {
        return Err(BrokerError::TopicReplaced { name: shown(name), current: topic.id });
    }
    Ok(Arc::clone(topic))
}

/// Shortens a name for an error. A request can have many partitions of a topic with a long, invalid name.
pub(crate) fn shown(name: &str) -> String {
    name.chars().take(limits::SHOWN_NAME_CHARS).collect()
}
