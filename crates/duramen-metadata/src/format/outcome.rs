//! The encoding of outcomes, which the leader returns to the node that proposed the command.

use bytes::Bytes;
use duramen_auth::AccessError;
use duramen_proto::internal as proto;
use duramen_topology::TopologyError;
use duramen_types::{FeatureLevel, NodeId, PartitionId, ProducerId, QueueId, ReplicaId};
use prost::Message;
use proto::MetadataRefusalCode as Code;
use proto::metadata_outcome::Outcome as Wire;

use super::{
    BAD_ACCESS, BAD_TOPOLOGY, VERSION, check_version, decode_cluster_id, decode_topic_id, encode_id,
};
use crate::error::DecodeError;
use crate::outcome::{Outcome, Refusal};

impl Outcome {
    /// Encodes the outcome.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let outcome = match self {
            Self::ClusterFormed { cluster } => Wire::ClusterFormed(encode_id(cluster.as_bytes())),
            Self::NodeRegistered { previous } => Wire::NodeRegistered(proto::NodeRegistered {
                previous: previous.map(ReplicaId::get),
            }),
            Self::TopicCreated { topic } => Wire::TopicCreated(encode_id(topic.as_bytes())),
            Self::TopicAltered { topic } => Wire::TopicAltered(encode_id(topic.as_bytes())),
            Self::TopicDeleted { topic } => Wire::TopicDeleted(encode_id(topic.as_bytes())),
            Self::MarksSet { unknown } => Wire::MarksSet(proto::MarksSet { unknown: *unknown }),
            Self::ProducersAllocated { first, count } => {
                let allocated = proto::ProducersAllocated { first: first.get(), count: *count };
                Wire::ProducersAllocated(allocated)
            }
            Self::ReplacementSet { replica } => Wire::ReplacementSet(replica.get()),
            Self::LevelFinalized { level } => Wire::LevelFinalized(level.get()),
            Self::NodeRemoved { node } => Wire::NodeRemoved(node.get()),
            Self::QueueChanged { queue } => Wire::QueueChanged(queue.get()),
            Self::ClusterChanged => Wire::BalanceSet(true),
            Self::TopologyChanged => Wire::TopologyChanged(true),
            Self::AccessChanged => Wire::AccessChanged(true),
            Self::Refused(refusal) => Wire::Refused(encode_refusal(*refusal)),
        };
        proto::MetadataOutcome { version: VERSION, outcome: Some(outcome) }.encode_to_vec().into()
    }

    /// Decodes an outcome.
    ///
    /// # Errors
    /// Returns an error for bytes that no version up to this one can produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::MetadataOutcome::decode(bytes)?;
        check_version(message.version)?;
        match message.outcome.ok_or(DecodeError::Unknown { what: "metadata outcome" })? {
            Wire::ClusterFormed(id) => Ok(Self::ClusterFormed { cluster: decode_cluster_id(&id)? }),
            Wire::NodeRegistered(node) => {
                Ok(Self::NodeRegistered { previous: node.previous.map(ReplicaId::new) })
            }
            Wire::TopicCreated(id) => Ok(Self::TopicCreated { topic: decode_topic_id(&id)? }),
            Wire::TopicAltered(id) => Ok(Self::TopicAltered { topic: decode_topic_id(&id)? }),
            Wire::TopicDeleted(id) => Ok(Self::TopicDeleted { topic: decode_topic_id(&id)? }),
            Wire::MarksSet(marks) => Ok(Self::MarksSet { unknown: marks.unknown }),
            Wire::ProducersAllocated(block) => Ok(Self::ProducersAllocated {
                first: ProducerId::new(block.first),
                count: block.count,
            }),
            Wire::ReplacementSet(replica) => {
                Ok(Self::ReplacementSet { replica: ReplicaId::new(replica) })
            }
            Wire::LevelFinalized(level) => {
                Ok(Self::LevelFinalized { level: FeatureLevel::new(level) })
            }
            Wire::NodeRemoved(node) => Ok(Self::NodeRemoved { node: NodeId::new(node) }),
            Wire::QueueChanged(queue) => Ok(Self::QueueChanged { queue: QueueId::new(queue) }),
            Wire::BalanceSet(_) => Ok(Self::ClusterChanged),
            Wire::TopologyChanged(_) => Ok(Self::TopologyChanged),
            Wire::AccessChanged(_) => Ok(Self::AccessChanged),
            Wire::Refused(refusal) => decode_refusal(&refusal).map(Self::Refused),
        }
    }
}

fn encode_refusal(refusal: Refusal) -> proto::MetadataRefusal {
    let (code, id, number) = match refusal {
        Refusal::NotFormed => (Code::NotFormed, None, 0),
        Refusal::AlreadyFormed { cluster } => (Code::AlreadyFormed, Some(*cluster.as_bytes()), 0),
        Refusal::InvalidNode => (Code::InvalidNode, None, 0),
        Refusal::IncarnationInUse { node } => (Code::IncarnationInUse, None, node.get()),
        Refusal::IncarnationRetired => (Code::IncarnationRetired, None, 0),
        Refusal::TopicExists { topic } => (Code::TopicExists, Some(*topic.as_bytes()), 0),
        Refusal::TopicIdUsed => (Code::TopicIdUsed, None, 0),
        Refusal::UnknownTopic => (Code::UnknownTopic, None, 0),
        Refusal::TopicReplaced { current } => (Code::TopicReplaced, Some(*current.as_bytes()), 0),
        Refusal::UnknownNode { node } => (Code::UnknownNode, None, node.get()),
        Refusal::BadPlacement { partition } => {
            (Code::BadPlacement, None, u64::from(partition.get()))
        }
        Refusal::ProducersExhausted => (Code::ProducersExhausted, None, 0),
        Refusal::UnknownReplica { replica } => (Code::UnknownReplica, None, replica.get()),
        Refusal::ReplacementUnderWay { replica } => {
            (Code::ReplacementUnderWay, None, replica.get())
        }
        Refusal::BadReplacement => (Code::BadReplacement, None, 0),
        Refusal::NoReplacement => (Code::NoReplacement, None, 0),
        Refusal::ReplacementPromoting => (Code::ReplacementPromoting, None, 0),
        Refusal::QueueExists => (Code::QueueExists, None, 0),
        Refusal::UnknownQueue => (Code::UnknownQueue, None, 0),
        Refusal::QueueLimit => (Code::QueueLimit, None, 0),
        Refusal::LabelLimit => (Code::LabelLimit, None, 0),
        Refusal::Access(_) => (Code::Access, None, 0),
        Refusal::Topology(_) => (Code::Topology, None, 0),
        Refusal::LastNode => (Code::LastNode, None, 0),
        Refusal::NodeInUse { node } => (Code::NodeInUse, None, node.get()),
    };
    let id = id.as_ref().map(encode_id).unwrap_or_default();
    let access = if let Refusal::Access(error) = refusal { error.encode() } else { Vec::new() };
    let topology = if let Refusal::Topology(error) = refusal { error.encode() } else { Vec::new() };
    proto::MetadataRefusal {
        code: code.into(),
        id,
        number,
        access: access.into(),
        topology: topology.into(),
    }
}

fn decode_refusal(refusal: &proto::MetadataRefusal) -> Result<Refusal, DecodeError> {
    let unknown = DecodeError::Unknown { what: "metadata refusal" };
    let node = NodeId::new(refusal.number);
    let replica = ReplicaId::new(refusal.number);
    match Code::try_from(refusal.code).map_err(|_| unknown.clone())? {
        Code::Unspecified => Err(unknown),
        Code::NotFormed => Ok(Refusal::NotFormed),
        Code::AlreadyFormed => {
            Ok(Refusal::AlreadyFormed { cluster: decode_cluster_id(&refusal.id)? })
        }
        Code::InvalidNode => Ok(Refusal::InvalidNode),
        Code::IncarnationInUse => Ok(Refusal::IncarnationInUse { node }),
        Code::IncarnationRetired => Ok(Refusal::IncarnationRetired),
        Code::TopicExists => Ok(Refusal::TopicExists { topic: decode_topic_id(&refusal.id)? }),
        Code::TopicIdUsed => Ok(Refusal::TopicIdUsed),
        Code::UnknownTopic => Ok(Refusal::UnknownTopic),
        Code::TopicReplaced => {
            Ok(Refusal::TopicReplaced { current: decode_topic_id(&refusal.id)? })
        }
        Code::UnknownNode => Ok(Refusal::UnknownNode { node }),
        Code::BadPlacement => {
            let partition = u32::try_from(refusal.number)
                .map_err(|_| DecodeError::Field { field: "number" })?;
            Ok(Refusal::BadPlacement { partition: PartitionId::new(partition) })
        }
        Code::ProducersExhausted => Ok(Refusal::ProducersExhausted),
        Code::UnknownReplica => Ok(Refusal::UnknownReplica { replica }),
        Code::ReplacementUnderWay => Ok(Refusal::ReplacementUnderWay { replica }),
        Code::BadReplacement => Ok(Refusal::BadReplacement),
        Code::NoReplacement => Ok(Refusal::NoReplacement),
        Code::ReplacementPromoting => Ok(Refusal::ReplacementPromoting),
        Code::QueueExists => Ok(Refusal::QueueExists),
        Code::UnknownQueue => Ok(Refusal::UnknownQueue),
        Code::QueueLimit => Ok(Refusal::QueueLimit),
        Code::LabelLimit => Ok(Refusal::LabelLimit),
        Code::Access => {
            AccessError::decode(&refusal.access).map(Refusal::Access).map_err(|_| BAD_ACCESS)
        }
        Code::Topology => {
            TopologyError::decode(&refusal.topology).map(Refusal::Topology).ok_or(BAD_TOPOLOGY)
        }
        Code::LastNode => Ok(Refusal::LastNode),
        Code::NodeInUse => Ok(Refusal::NodeInUse { node }),
    }
}
