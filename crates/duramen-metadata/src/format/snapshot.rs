//! The encoding of the entire state.

use std::sync::Arc;

use bytes::Bytes;
use duramen_auth::Access;
use duramen_proto::internal as proto;
use duramen_topology::Topology;
use duramen_types::{FeatureLevel, MetadataIndex, NodeId, ReplicaId, label};
use prost::Message;

use super::command::decode_new_topic;
use super::queue::{decode_queue, encode_queue};
use super::{
    BAD_ACCESS, BAD_TOPOLOGY, check_version, decode_cluster_id, decode_node, decode_settings,
    decode_topic_id, encode_id, encode_node, encode_partition, encode_settings, version_for,
};
use crate::error::DecodeError;
use crate::limits::{
    DELETED_TOPICS_MAX, PRODUCER_ID_END, REMOVED_REPLICAS_MAX, RETIRED_INCARNATIONS_MAX,
};
use crate::state::State;
use crate::topic::Topic;

impl State {
    /// Encodes the state as a snapshot.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let access = (*self.access != Access::default()).then(|| self.access.encode());
        let snapshot = proto::MetadataSnapshot {
            version: version_for(self.level),
            applied: self.applied.get(),
            cluster_id: self.cluster.map(|id| encode_id(id.as_bytes())).unwrap_or_default(),
            nodes: self.nodes.values().map(encode_node).collect(),
            retired_incarnations: self.retired.iter().map(ReplicaId::get).collect(),
            topics: self.topics.values().map(|topic| encode_topic(topic)).collect(),
            deleted_topics: self.deleted.iter().map(|id| encode_id(id.as_bytes())).collect(),
            next_producer_id: self.next_producer,
            removed_replicas: self.removed.iter().map(ReplicaId::get).collect(),
            balance_paused: self.balance_paused,
            labels: encode_settings(&self.labels),
            level: self.level.get(),
            queues: self.queues.iter().map(|queue| encode_queue(queue)).collect(),
            access: access.unwrap_or_default().into(),
            topology: self.topology.encode().into(),
            leaving_nodes: self.leaving.iter().map(|node| node.get()).collect(),
        };
        snapshot.encode_to_vec().into()
    }

    /// Decodes a snapshot and checks the invariants of the state.
    ///
    /// # Errors
    /// Returns an error for bytes that no version up to this one can produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::MetadataSnapshot::decode(bytes)?;
        check_version(message.version)?;
        let mut state = Self {
            applied: MetadataIndex::new(message.applied),
            balance_paused: message.balance_paused,
            labels: decode_settings(message.labels),
            next_producer: message.next_producer_id,
            level: FeatureLevel::new(message.level),
            ..Self::default()
        };
        if message.version != version_for(state.level) {
            return Err(DecodeError::Field { field: "version" });
        }
        if state.next_producer > PRODUCER_ID_END {
            return Err(DecodeError::Field { field: "next_producer_id" });
        }
        if !message.cluster_id.is_empty() {
            state.cluster = Some(decode_cluster_id(&message.cluster_id)?);
        }
        for incarnation in message.retired_incarnations {
            state.retired.push(ReplicaId::new(incarnation), RETIRED_INCARNATIONS_MAX);
        }
        for id in message.deleted_topics {
            state.deleted.push(decode_topic_id(&id)?, DELETED_TOPICS_MAX);
        }
        for replica in message.removed_replicas {
            state.removed.push(ReplicaId::new(replica), REMOVED_REPLICAS_MAX);
        }
        state.decode_nodes(message.nodes)?;
        state.leaving = message.leaving_nodes.into_iter().map(NodeId::new).collect();
        if state.leaving.iter().any(|node| !state.nodes.contains_key(node)) {
            return Err(DecodeError::Field { field: "leaving_nodes" });
        }
        for topic in message.topics {
            state.decode_topic(topic)?;
        }
        for queue in message.queues {
            let queue = decode_queue(queue)?;
            let has_topics = queue.topics.keys().all(|topic| state.topics.contains_key(topic));
            if !has_topics || state.queues.get(&queue.name).is_some() {
                return Err(DecodeError::Field { field: "queues" });
            }
            Arc::make_mut(&mut state.queues).insert(queue);
        }
        state.topology = Arc::new(Topology::decode(&message.topology).ok_or(BAD_TOPOLOGY)?);
        if !message.access.is_empty() {
            state.access = Arc::new(Access::decode(&message.access).map_err(|_| BAD_ACCESS)?);
        }
        Ok(state)
    }

    fn decode_nodes(&mut self, nodes: Vec<proto::MetadataNode>) -> Result<(), DecodeError> {
        let bad = DecodeError::Field { field: "nodes" };
        for node in nodes {
            let node = decode_node(node);
            if node.id == NodeId::ZERO
                || self.retired.contains(&node.incarnation)
                || self.node_of_incarnation(node.incarnation).is_some()
                || self.nodes.insert(node.id, node).is_some()
            {
                return Err(bad);
            }
        }
        Ok(())
    }

    fn decode_topic(&mut self, topic: proto::CreateTopic) -> Result<(), DecodeError> {
        let topic = Topic::from(decode_new_topic(topic)?);
        self.topic_label_bytes += label::bytes(&topic.settings);
        if self.deleted.contains(&topic.id)
            || self.names.insert(topic.name.clone(), topic.id).is_some()
            || self.topics.insert(topic.id, Arc::new(topic)).is_some()
        {
            return Err(DecodeError::Field { field: "topics" });
        }
        Ok(())
    }
}

fn encode_topic(topic: &Topic) -> proto::CreateTopic {
    proto::CreateTopic {
        name: topic.name.clone(),
        topic_id: encode_id(topic.id.as_bytes()),
        replication_factor: topic.replication_factor,
        partitions: topic.partitions.iter().map(encode_partition).collect(),
        settings: encode_settings(&topic.settings),
        created_at: topic.created_at.as_millis(),
    }
}
