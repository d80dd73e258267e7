//! The encoding of commands, outcomes and snapshots as messages of
//! `proto/duramen/internal/v1/metadata.proto`. The rest of this crate does not depend on these
//! messages.
//!
//! Decoders accept any input and return a value or a typed error.

mod command;
mod outcome;
mod queue;
mod snapshot;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use duramen_proto::internal as proto;
use duramen_types::{ClusterId, FeatureLevel, NodeId, Offset, ReplicaId, Timestamp, TopicId};

use crate::config::Settings;
use crate::error::DecodeError;
use crate::limits::PARTITIONS_MAX;
use crate::topic::{ExternalAddresses, Node, Partition, Replacement, Replica};

/// The version of messages that every node can read, independently of feature levels.
const VERSION: u32 = 1;

/// The error for bytes that `duramen-auth` cannot decode.
const BAD_ACCESS: DecodeError = DecodeError::Field { field: "access" };
const BAD_TOPOLOGY: DecodeError = DecodeError::Field { field: "topology" };

/// Returns the version of a message that requires a feature level.
const fn version_for(level: FeatureLevel) -> u32 {
    VERSION.saturating_add(level.get())
}

fn check_version(found: u32) -> Result<(), DecodeError> {
    if (VERSION..=version_for(FeatureLevel::NEWEST)).contains(&found) {
        Ok(())
    } else {
        Err(DecodeError::UnknownVersion { found })
    }
}

fn encode_id(id: &[u8; 16]) -> Bytes {
    Bytes::copy_from_slice(id)
}

fn decode_topic_id(bytes: &[u8]) -> Result<TopicId, DecodeError> {
    TopicId::from_slice(bytes).ok_or(DecodeError::Field { field: "topic_id" })
}

fn decode_cluster_id(bytes: &[u8]) -> Result<ClusterId, DecodeError> {
    ClusterId::from_slice(bytes).ok_or(DecodeError::Field { field: "cluster_id" })
}

fn encode_node(node: &Node) -> proto::MetadataNode {
    proto::MetadataNode {
        id: node.id.get(),
        incarnation: node.incarnation.get(),
        client_address: node.client_address.clone(),
        peer_address: node.peer_address.clone(),
        http_address: node.http_address.clone(),
        kafka_address: node.kafka_address.clone(),
        external_client_address: node.external.client.clone(),
        external_kafka_address: node.external.kafka.clone(),
        rack: node.rack.clone(),
        version: node.version.clone(),
        replicas_max: node.replicas_max,
    }
}

fn decode_node(node: proto::MetadataNode) -> Node {
    Node {
        id: NodeId::new(node.id),
        incarnation: ReplicaId::new(node.incarnation),
        client_address: node.client_address,
        peer_address: node.peer_address,
        http_address: node.http_address,
        kafka_address: node.kafka_address,
        external: ExternalAddresses {
            client: node.external_client_address,
            kafka: node.external_kafka_address,
        },
        rack: node.rack,
        version: node.version,
        replicas_max: node.replicas_max,
    }
}

fn encode_settings(settings: &Settings) -> Vec<proto::Setting> {
    let setting = |(key, value): (&String, &String)| proto::Setting {
        key: key.clone(),
        value: value.clone(),
    };
    settings.iter().map(setting).collect()
}

/// The encoder writes unique keys. If a key is repeated nevertheless, the last value is used.
fn decode_settings(settings: Vec<proto::Setting>) -> Settings {
    settings.into_iter().map(|setting| (setting.key, setting.value)).collect()
}

fn encode_partition(partition: &Partition) -> proto::MetadataPartition {
    let replacement = |replacement: &Replacement| {
        let (old_replica_id, other_old_replica_ids) = encode_old(&replacement.old);
        let (new_replica, other_new_replicas) = encode_new(&replacement.new);
        proto::MetadataReplacement {
            old_replica_id,
            new_replica,
            automatic: replacement.automatic,
            promoting: replacement.promoting,
            other_old_replica_ids,
            other_new_replicas,
        }
    };
    proto::MetadataPartition {
        replicas: partition.replicas.iter().map(encode_replica).collect(),
        formed: partition.formed,
        replacement: partition.replacement.as_ref().map(replacement),
        first_offset: partition.first_offset.get(),
        added_at: partition.added_at.map(Timestamp::as_millis),
    }
}

/// The first leaving replica has its own field, because feature level 0 supports only one.
fn encode_old(old: &[ReplicaId]) -> (u64, Vec<u64>) {
    let mut ids = old.iter().map(|id| id.get());
    (ids.next().unwrap_or(0), ids.collect())
}

fn decode_old(first: u64, others: &[u64]) -> Vec<ReplicaId> {
    let ids = [first].into_iter().chain(others.iter().copied());
    ids.filter(|id| *id != 0).map(ReplicaId::new).collect()
}

/// The first replica that joins has its own field: the lowest feature level knows only that one.
fn encode_new(new: &[Replica]) -> (Option<proto::MetadataReplica>, Vec<proto::MetadataReplica>) {
    let mut replicas = new.iter().map(encode_replica);
    (replicas.next(), replicas.collect())
}

fn decode_new(
    first: Option<&proto::MetadataReplica>,
    others: &[proto::MetadataReplica],
) -> Vec<Replica> {
    first.into_iter().chain(others).map(decode_replica).collect()
}

fn encode_replica(replica: &Replica) -> proto::MetadataReplica {
    proto::MetadataReplica {
        node_id: replica.node.get(),
        replica_id: replica.id.get(),
        formed: replica.formed,
    }
}

fn decode_replica(replica: &proto::MetadataReplica) -> Replica {
    Replica {
        node: NodeId::new(replica.node_id),
        id: ReplicaId::new(replica.replica_id),
        formed: replica.formed,
    }
}

fn decode_partition(partition: proto::MetadataPartition) -> Result<Partition, DecodeError> {
    let replicas: Vec<_> = partition.replicas.iter().map(decode_replica).collect();
    let replacement = partition.replacement.map(|found| Replacement {
        old: decode_old(found.old_replica_id, &found.other_old_replica_ids),
        new: decode_new(found.new_replica.as_ref(), &found.other_new_replicas),
        automatic: found.automatic,
        promoting: found.promoting,
    });
    if replacement.as_ref().is_some_and(|found| !found.is_valid_for(&replicas)) {
        return Err(DecodeError::Field { field: "replacement" });
    }
    let first_offset = Offset::new(partition.first_offset);
    let added_at = partition.added_at.map(Timestamp::from_millis);
    Ok(Partition { replicas, added_at, formed: partition.formed, replacement, first_offset })
}

fn decode_partitions(
    partitions: Vec<proto::MetadataPartition>,
) -> Result<Vec<Partition>, DecodeError> {
    if u32::try_from(partitions.len()).is_ok_and(|count| count <= PARTITIONS_MAX) {
        partitions.into_iter().map(decode_partition).collect()
    } else {
        Err(DecodeError::Field { field: "partitions" })
    }
}
