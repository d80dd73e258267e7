//! `DescribeCluster`, `DescribeLogDirs`, moves of partitions and elections of leaders.

use std::collections::BTreeMap;

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, TopicDescription};
use duramen_types::{MetadataIndex, NodeId, PartitionId};
use tokio::task::coop::consume_budget;

use super::metadata::broker;
use super::{node_id, operations, places};
use crate::context::Context;
use crate::error::{admin_code, code, partition_code};
use crate::format::RequestHeader;
use crate::format::signed;
use crate::messages::*;

pub(super) async fn describe_cluster(
    context: &Context,
    _: &RequestHeader,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    const BROKERS: i8 = 1;
    const CONTROLLERS: i8 = 2;
    let endpoint_type = request.endpoint_type;
    if endpoint_type != BROKERS {
        let error_code = if endpoint_type == CONTROLLERS {
            code::MISMATCHED_ENDPOINT_TYPE
        } else {
            code::UNSUPPORTED_ENDPOINT_TYPE
        };
        let error_message = Some("every node is a broker: use bootstrap.servers".to_owned());
        return DescribeClusterResponse { error_code, error_message, ..Default::default() };
    }
    let includes_operations = request.include_cluster_authorized_operations;
    let cluster = match context.broker.topics().cluster_routes(&context.session()) {
        Ok(cluster) => cluster,
        Err(error) => {
            return DescribeClusterResponse {
                error_code: admin_code(&error),
                error_message: Some(error.describe()),
                endpoint_type,
                ..Default::default()
            };
        }
    };
    let described = |it: MetadataResponseBroker| DescribeClusterBroker {
        broker_id: it.node_id,
        host: it.host,
        port: it.port,
        rack: it.rack,
        is_fenced: false,
    };
    DescribeClusterResponse {
        endpoint_type,
        cluster_id: cluster.cluster.to_string(),
        controller_id: cluster.controller.map_or(-1, node_id),
        brokers: cluster
            .nodes
            .iter()
            .filter_map(|node| broker(node, context.side))
            .map(described)
            .collect(),
        cluster_authorized_operations: operations(context, includes_operations, Resource::Cluster),
        ..Default::default()
    }
}

pub(super) async fn describe_log_dirs(
    context: &Context,
    _: &RequestHeader,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let sizes = match context.broker.admin().replica_sizes(&context.session()) {
        Ok(sizes) => sizes,
        Err(error) => {
            return DescribeLogDirsResponse {
                error_code: admin_code(&error),
                ..Default::default()
            };
        }
    };
    let asked = places(request.topics.as_ref(), |it| (&it.topic, &it.partitions));
    let mut topics: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for size in sizes {
        let partition_index = i32::try_from(size.partition.get()).unwrap_or(i32::MAX);
        if asked.as_ref().is_none_or(|asked| asked.contains(&(&*size.topic, partition_index))) {
            topics.entry(size.topic).or_default().push(DescribeLogDirsPartition {
                partition_index,
                partition_size: signed(size.bytes),
                ..Default::default()
            });
        }
    }
    let topic = |(name, partitions)| DescribeLogDirsTopic { name, partitions };
    let result = DescribeLogDirsResult {
        log_dir: LOG_DIR.to_owned(),
        topics: topics.into_iter().map(topic).collect(),
        ..Default::default()
    };
    DescribeLogDirsResponse { results: vec![result], ..Default::default() }
}

/// The name of a node's only directory.
const LOG_DIR: &str = "data";

/// Confirms a node's only directory. The plans with which Kafka's tool undoes a move name it.
pub(super) async fn alter_replica_log_dirs(
    context: &Context,
    _: &RequestHeader,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let allowed = context.authorize(Operation::Alter, Resource::Cluster);
    let mut results = Vec::new();
    for AlterReplicaLogDir { path, topics } in request.dirs {
        let error_code = match &allowed {
            Err(error) => admin_code(error),
            Ok(()) if path == LOG_DIR => code::NONE,
            Ok(()) => code::LOG_DIR_NOT_FOUND,
        };
        let partition =
            |partition_index| AlterReplicaLogDirPartitionResult { partition_index, error_code };
        results.extend(topics.into_iter().map(|it| AlterReplicaLogDirTopicResult {
            topic_name: it.name,
            partitions: it.partitions.into_iter().map(partition).collect(),
        }));
    }
    AlterReplicaLogDirsResponse { results, ..Default::default() }
}

/// The election of a replica that may have lost records. Duramen does not support it.
const UNCLEAN: i8 = 1;

pub(super) async fn elect_leaders(
    context: &Context,
    header: &RequestHeader,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let session = context.session();
    // Version 0 has error codes only for partitions, and the broker checks each of them.
    if header.version > 0
        && let Err(error) = context.authorize(Operation::Alter, Resource::Cluster)
    {
        return ElectLeadersResponse { error_code: admin_code(&error), ..Default::default() };
    }
    let is_for_all = request.topic_partitions.is_none();
    let asked = match request.topic_partitions {
        Some(asked) => asked,
        None => match context.broker.topics().list_topics(&session, MetadataIndex::ZERO).await {
            Ok((topics, _)) => topics.into_iter().map(all_partitions).collect(),
            Err(error) => {
                let error_code = admin_code(&error);
                return ElectLeadersResponse { error_code, ..Default::default() };
            }
        },
    };
    let mut replica_election_results = Vec::with_capacity(asked.len());
    for TopicPartitions { topic, partitions } in asked {
        let mut partition_result = Vec::with_capacity(partitions.len());
        for partition_id in partitions {
            consume_budget().await;
            let partition = PartitionId::new(u32::try_from(partition_id).unwrap_or(u32::MAX));
            let elected = match request.election_type {
                UNCLEAN => Ok(false),
                _ => context.broker.admin().elect_preferred(&session, (&topic, partition)).await,
            };
            let (error_code, error_message) = match elected {
                Ok(true) => (code::NONE, None),
                Ok(false) if is_for_all => continue,
                Ok(false) => (code::ELECTION_NOT_NEEDED, None),
                Err(BrokerError::NoLeader) => (code::PREFERRED_LEADER_NOT_AVAILABLE, None),
                Err(error) => (partition_code(&error), Some(error.describe())),
            };
            partition_result.push(PartitionResult { partition_id, error_code, error_message });
        }
        replica_election_results.push(ReplicaElectionResult { topic, partition_result });
    }
    ElectLeadersResponse { replica_election_results, ..Default::default() }
}

fn all_partitions(topic: TopicDescription) -> TopicPartitions {
    let ids = topic.partitions.iter().filter_map(|it| i32::try_from(it.id.get()).ok());
    TopicPartitions { partitions: ids.collect(), topic: topic.name }
}

pub(super) async fn alter_partition_reassignments(
    context: &Context,
    _: &RequestHeader,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    if let Err(error) = context.authorize(Operation::Alter, Resource::Cluster) {
        return AlterPartitionReassignmentsResponse {
            error_code: admin_code(&error),
            error_message: Some(error.describe()),
            ..Default::default()
        };
    }
    let mut responses = Vec::with_capacity(request.topics.len());
    for ReassignableTopic { name, partitions: asked } in request.topics {
        let mut partitions = Vec::with_capacity(asked.len());
        for ReassignablePartition { partition_index, replicas } in asked {
            consume_budget().await;
            // A negative number maps to a partition or node that does not exist.
            let partition = PartitionId::new(u32::try_from(partition_index).unwrap_or(u32::MAX));
            let node = |id: i32| NodeId::new(u64::try_from(id).unwrap_or(u64::MAX));
            let nodes: Option<Vec<_>> = replicas.map(|ids| ids.into_iter().map(node).collect());
            let (session, place) = (context.session(), (name.as_str(), partition));
            let moved = context.broker.admin().reassign(&session, place, nodes.as_deref()).await;
            partitions.push(ReassignablePartitionResponse {
                partition_index,
                error_code: moved.as_ref().err().map_or(code::NONE, admin_code),
                error_message: moved.as_ref().err().map(BrokerError::describe),
            });
        }
        responses.push(ReassignableTopicResponse { name, partitions });
    }
    AlterPartitionReassignmentsResponse { responses, ..Default::default() }
}

pub(super) async fn list_partition_reassignments(
    context: &Context,
    _: &RequestHeader,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let listed = async {
        context.authorize(Operation::Describe, Resource::Cluster)?;
        context.broker.topics().list_topics(&context.session, MetadataIndex::ZERO).await
    };
    let topics = match listed.await {
        Ok((topics, _)) => topics,
        Err(error) => {
            return ListPartitionReassignmentsResponse {
                error_code: admin_code(&error),
                error_message: Some(error.describe()),
                ..Default::default()
            };
        }
    };
    let asked = places(request.topics.as_ref(), |it| (&it.name, &it.partition_indexes));
    let is_asked = |name: &str, partition: i32| {
        asked.as_ref().is_none_or(|asked| asked.contains(&(name, partition)))
    };
    let some = |node: NodeId| if node == NodeId::ZERO { Vec::new() } else { vec![node_id(node)] };
    let moving = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().filter_map(|partition| {
            let partition_index = i32::try_from(partition.id.get()).ok()?;
            // A replica that is repaired on its own node does not move.
            let moved = partition.replacement.filter(|it| it.from != it.to)?;
            is_asked(&topic.name, partition_index).then(|| OngoingPartitionReassignment {
                partition_index,
                replicas: partition.replicas.iter().copied().map(node_id).collect(),
                adding_replicas: some(moved.to),
                removing_replicas: some(moved.from),
            })
        });
        let partitions = partitions.collect();
        OngoingTopicReassignment { name: topic.name, partitions }
    });
    let topics = moving.filter(|topic| !topic.partitions.is_empty()).collect();
    ListPartitionReassignmentsResponse { topics, ..Default::default() }
}
