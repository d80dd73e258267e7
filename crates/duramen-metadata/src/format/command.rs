//! The encoding of commands in the metadata log.

use bytes::Bytes;
use duramen_auth::Change;
use duramen_proto::internal as proto;
use duramen_types::{
    FeatureLevel, NodeId, Offset, PartitionId, QueueId, ReplicaId, Timestamp, TopicPartition,
};
use prost::Message;
use proto::metadata_command::Command as Wire;

use super::queue::{decode_change, decode_lifetime, encode_change, encode_lifetime};
use super::{
    BAD_ACCESS, BAD_TOPOLOGY, check_version, decode_cluster_id, decode_new, decode_node,
    decode_old, decode_partitions, decode_settings, decode_topic_id, encode_id, encode_new,
    encode_node, encode_old, encode_partition, encode_settings, version_for,
};
use crate::command::{
    AdvanceReplacement, Command, FormedMark, NewPartitions, NewTopic, RemoveNode, ReplaceReplicas,
    ReplacementStep, TopicChange,
};
use crate::error::DecodeError;

impl Command {
    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let command = match self {
            Self::FormCluster { cluster, level } => Wire::FormCluster(proto::FormCluster {
                cluster_id: encode_id(cluster.as_bytes()),
                level: level.get(),
            }),
            Self::RegisterNode(node) => Wire::RegisterNode(encode_node(node)),
            Self::CreateTopic(topic) => Wire::CreateTopic(encode_new_topic(topic)),
            Self::AlterTopic(change) => Wire::AlterTopic(proto::AlterTopic {
                name: change.name.clone(),
                topic_id: encode_id(change.topic.as_bytes()),
                set: encode_settings(&change.set),
                unset: change.unset.clone(),
                replication_factor: change.replication_factor,
            }),
            Self::AddPartitions(new) => Wire::AddPartitions(proto::AddPartitions {
                name: new.name.clone(),
                topic_id: encode_id(new.topic.as_bytes()),
                first: new.first.get(),
                partitions: new.partitions.iter().map(encode_partition).collect(),
            }),
            Self::DeleteRecords { partition, first_offset } => {
                Wire::DeleteRecords(proto::DeleteRecords {
                    topic_id: encode_id(partition.topic.as_bytes()),
                    partition: partition.partition.get(),
                    first_offset: first_offset.get(),
                })
            }
            Self::DeleteTopic { name, topic } => Wire::DeleteTopic(proto::DeleteTopic {
                name: name.clone(),
                topic_id: encode_id(topic.as_bytes()),
            }),
            Self::MarkFormed(marks) => Wire::MarkFormed(proto::MarkFormed {
                marks: marks.iter().map(encode_mark).collect(),
            }),
            Self::ReplaceReplicas(replace) => Wire::ReplaceReplica(encode_replace(replace)),
            Self::AdvanceReplacement(advance) => Wire::AdvanceReplacement(encode_advance(advance)),
            Self::AllocateProducers { count } => {
                Wire::AllocateProducers(proto::AllocateProducers { count: *count })
            }
            Self::FinalizeLevel { level } => {
                Wire::FinalizeLevel(proto::FinalizeLevel { level: level.get() })
            }
            Self::PreferLeaders(leaders) => Wire::PreferLeaders(encode_leaders(leaders)),
            Self::KeepNode(node) => Wire::KeepNode(node.get()),
            Self::ReplaceAutomatically(it) => Wire::ReplaceAutomatically(encode_replace(it)),
            Self::PauseBalance(paused) => Wire::PauseBalance(*paused),
            Self::SetLabel(key, value) => {
                Wire::SetLabel(proto::Setting { key: key.clone(), value: value.clone() })
            }
            Self::CreateQueue(new) => Wire::CreateQueue(encode_change(new)),
            Self::AlterQueue(change) => Wire::AlterQueue(encode_change(change)),
            Self::DeleteQueue { name, id } => {
                Wire::DeleteQueue(proto::DeleteQueue { name: name.clone(), id: id.get() })
            }
            Self::ChangeLifetime(change) => Wire::ChangeLifetime(encode_lifetime(change)),
            Self::ChangeAccess(change) => Wire::ChangeAccess(change.encode().into()),
            Self::ChangeTopology(change) => Wire::ChangeTopology(change.encode().into()),
            Self::RemoveNode(remove) => Wire::RemoveNode(proto::RemoveNode {
                node_id: remove.node.get(),
                incarnation: remove.incarnation.get(),
                is_last: remove.is_last,
            }),
        };
        let version = self.version();
        proto::MetadataCommand { version, command: Some(command) }.encode_to_vec().into()
    }

    /// Returns the format version. Nodes that do not support the level reject it.
    fn version(&self) -> u32 {
        version_for(match self {
            Self::FormCluster { level, .. } | Self::FinalizeLevel { level } => *level,
            _ => self.needs(),
        })
    }

    /// Decodes the bytes of a log entry.
    ///
    /// # Errors
    /// Returns an error for bytes that [`Command::encode`] of this or an earlier version cannot
    /// produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = proto::MetadataCommand::decode(bytes)?;
        check_version(message.version)?;
        let unknown = DecodeError::Unknown { what: "the metadata command" };
        let command = Self::from_wire(message.command.ok_or(unknown)?)?;
        if message.version < command.version() {
            return Err(DecodeError::Field { field: "version" });
        }
        Ok(command)
    }

    fn from_wire(command: Wire) -> Result<Self, DecodeError> {
        match command {
            Wire::FormCluster(form) => Ok(Self::FormCluster {
                cluster: decode_cluster_id(&form.cluster_id)?,
                level: FeatureLevel::new(form.level),
            }),
            Wire::RegisterNode(node) => Ok(Self::RegisterNode(decode_node(node))),
            Wire::CreateTopic(topic) => Ok(Self::CreateTopic(decode_new_topic(topic)?)),
            Wire::AlterTopic(change) => Ok(Self::AlterTopic(TopicChange {
                name: change.name,
                topic: decode_topic_id(&change.topic_id)?,
                set: decode_settings(change.set),
                unset: change.unset,
                replication_factor: change.replication_factor,
            })),
            Wire::AddPartitions(add) => Ok(Self::AddPartitions(NewPartitions {
                name: add.name,
                topic: decode_topic_id(&add.topic_id)?,
                first: PartitionId::new(add.first),
                partitions: decode_partitions(add.partitions)?,
            })),
            Wire::DeleteRecords(delete) => {
                let topic = decode_topic_id(&delete.topic_id)?;
                let partition = PartitionId::new(delete.partition);
                let partition = TopicPartition { topic, partition };
                let first_offset = Offset::new(delete.first_offset);
                Ok(Self::DeleteRecords { partition, first_offset })
            }
            Wire::DeleteTopic(delete) => Ok(Self::DeleteTopic {
                name: delete.name,
                topic: decode_topic_id(&delete.topic_id)?,
            }),
            Wire::MarkFormed(formed) => {
                let marks = formed.marks.into_iter().map(decode_mark);
                marks.collect::<Result<_, _>>().map(Self::MarkFormed)
            }
            Wire::ReplaceReplica(replace) => decode_replace(&replace).map(Self::ReplaceReplicas),
            Wire::AdvanceReplacement(advance) => {
                decode_advance(&advance).map(Self::AdvanceReplacement)
            }
            Wire::AllocateProducers(allocate) => {
                Ok(Self::AllocateProducers { count: allocate.count })
            }
            Wire::FinalizeLevel(finalize) => {
                Ok(Self::FinalizeLevel { level: FeatureLevel::new(finalize.level) })
            }
            Wire::PreferLeaders(prefer) => decode_leaders(&prefer).map(Self::PreferLeaders),
            Wire::KeepNode(node) => Ok(Self::KeepNode(NodeId::new(node))),
            Wire::ReplaceAutomatically(it) => decode_replace(&it).map(Self::ReplaceAutomatically),
            Wire::PauseBalance(paused) => Ok(Self::PauseBalance(paused)),
            Wire::SetLabel(label) => Ok(Self::SetLabel(label.key, label.value)),
            Wire::CreateQueue(new) => decode_change(new).map(Self::CreateQueue),
            Wire::AlterQueue(change) => decode_change(change).map(Self::AlterQueue),
            Wire::DeleteQueue(delete) => {
                Ok(Self::DeleteQueue { name: delete.name, id: QueueId::new(delete.id) })
            }
            Wire::ChangeLifetime(change) => decode_lifetime(change).map(Self::ChangeLifetime),
            Wire::ChangeAccess(change) => {
                Change::decode(&change).map(Self::ChangeAccess).map_err(|_| BAD_ACCESS)
            }
            Wire::ChangeTopology(change) => decode_topology_change(&change),
            Wire::RemoveNode(remove) => Ok(Self::RemoveNode(RemoveNode {
                node: NodeId::new(remove.node_id),
                incarnation: ReplicaId::new(remove.incarnation),
                is_last: remove.is_last,
            })),
        }
    }
}

pub(super) fn encode_new_topic(topic: &NewTopic) -> proto::CreateTopic {
    proto::CreateTopic {
        name: topic.name.clone(),
        topic_id: encode_id(topic.id.as_bytes()),
        replication_factor: topic.replication_factor,
        partitions: topic.partitions.iter().map(encode_partition).collect(),
        settings: encode_settings(&topic.settings),
        created_at: topic.created_at.as_millis(),
    }
}

pub(super) fn decode_new_topic(topic: proto::CreateTopic) -> Result<NewTopic, DecodeError> {
    Ok(NewTopic {
        id: decode_topic_id(&topic.topic_id)?,
        name: topic.name,
        replication_factor: topic.replication_factor,
        partitions: decode_partitions(topic.partitions)?,
        settings: decode_settings(topic.settings),
        created_at: Timestamp::from_millis(topic.created_at),
    })
}

fn encode_leaders(leaders: &[(TopicPartition, NodeId)]) -> proto::PreferLeaders {
    let leaders = leaders.iter().map(|(id, node)| proto::PreferredLeader {
        topic_id: encode_id(id.topic.as_bytes()),
        partition: id.partition.get(),
        node_id: node.get(),
    });
    proto::PreferLeaders { leaders: leaders.collect() }
}

fn decode_leaders(
    prefer: &proto::PreferLeaders,
) -> Result<Vec<(TopicPartition, NodeId)>, DecodeError> {
    let leaders = prefer.leaders.iter().map(|leader| {
        let topic = decode_topic_id(&leader.topic_id)?;
        let partition = PartitionId::new(leader.partition);
        Ok((TopicPartition { topic, partition }, NodeId::new(leader.node_id)))
    });
    leaders.collect()
}

fn encode_mark(mark: &FormedMark) -> proto::FormedMark {
    proto::FormedMark {
        topic_id: encode_id(mark.topic.as_bytes()),
        partition: mark.partition.get(),
        replica_id: mark.replica.map(ReplicaId::get),
    }
}

fn decode_mark(mark: proto::FormedMark) -> Result<FormedMark, DecodeError> {
    Ok(FormedMark {
        topic: decode_topic_id(&mark.topic_id)?,
        partition: PartitionId::new(mark.partition),
        replica: mark.replica_id.map(ReplicaId::new),
    })
}

fn encode_replace(replace: &ReplaceReplicas) -> proto::ReplaceReplica {
    let (old_replica_id, other_old_replica_ids) = encode_old(&replace.old);
    let (new_replica, other_new_replicas) = encode_new(&replace.new);
    proto::ReplaceReplica {
        topic_id: encode_id(replace.topic.as_bytes()),
        partition: replace.partition.get(),
        old_replica_id,
        new_replica,
        instead_of: replace.instead_of.map(ReplicaId::get),
        other_old_replica_ids,
        other_new_replicas,
    }
}

fn decode_replace(replace: &proto::ReplaceReplica) -> Result<ReplaceReplicas, DecodeError> {
    Ok(ReplaceReplicas {
        topic: decode_topic_id(&replace.topic_id)?,
        partition: PartitionId::new(replace.partition),
        old: decode_old(replace.old_replica_id, &replace.other_old_replica_ids),
        new: decode_new(replace.new_replica.as_ref(), &replace.other_new_replicas),
        instead_of: replace.instead_of.map(ReplicaId::new),
    })
}

fn encode_advance(advance: &AdvanceReplacement) -> proto::AdvanceReplacement {
    let step = match advance.step {
        ReplacementStep::Promote => proto::ReplacementStep::Promote,
        ReplacementStep::Finish => proto::ReplacementStep::Finish,
        ReplacementStep::Cancel => proto::ReplacementStep::Cancel,
    };
    proto::AdvanceReplacement {
        topic_id: encode_id(advance.topic.as_bytes()),
        partition: advance.partition.get(),
        old_replica_id: advance.old.get(),
        new_replica_id: advance.new.get(),
        step: step.into(),
    }
}

fn decode_advance(advance: &proto::AdvanceReplacement) -> Result<AdvanceReplacement, DecodeError> {
    let unknown = DecodeError::Unknown { what: "step of a replacement" };
    let step = match proto::ReplacementStep::try_from(advance.step) {
        Ok(proto::ReplacementStep::Promote) => ReplacementStep::Promote,
        Ok(proto::ReplacementStep::Finish) => ReplacementStep::Finish,
        Ok(proto::ReplacementStep::Cancel) => ReplacementStep::Cancel,
        Ok(proto::ReplacementStep::Unspecified) | Err(_) => return Err(unknown),
    };
    Ok(AdvanceReplacement {
        topic: decode_topic_id(&advance.topic_id)?,
        partition: PartitionId::new(advance.partition),
        old: ReplicaId::new(advance.old_replica_id),
        new: ReplicaId::new(advance.new_replica_id),
        step,
    })
}

fn decode_topology_change(bytes: &[u8]) -> Result<Command, DecodeError> {
    duramen_topology::Change::decode(bytes).map(Command::ChangeTopology).ok_or(BAD_TOPOLOGY)
}
