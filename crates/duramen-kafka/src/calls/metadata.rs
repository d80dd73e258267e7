//! `Metadata` and `DescribeTopicPartitions`: the nodes, and the leaders and replicas of partitions.

use duramen_auth::Resource;
use duramen_broker::{BrokerError, PartitionRoute, TopicRoutes};
use duramen_metadata::{Node, TopicRequest as NewTopic, is_topic_name};
use duramen_net::Side;
use duramen_types::{NodeId, TopicId};
use tokio::task::coop::consume_budget;

use super::{distinct, epoch, node_id, operations};
use crate::address::{address_of, split_address};
use crate::context::Context;
use crate::error::{Rejected, admin_code, code, topic_code};
use crate::format::RequestHeader;
use crate::messages::*;

/// Names and ids of topics. Requests contain only one of them.
type Asked = Vec<(String, TopicId)>;

pub(super) async fn metadata(
    context: &Context,
    header: &RequestHeader,
    request: MetadataRequest,
) -> Result<MetadataResponse, Rejected> {
    let session = context.session();
    // Without brokers in the response, clients ask another node.
    let Ok(cluster) = context.broker.topics().cluster_routes(&session) else {
        return Ok(MetadataResponse::default());
    };
    // In the oldest version, an empty list stands for all topics.
    let all = request.topics.as_ref().is_none_or(|it| header.version == 0 && it.is_empty());
    let asked = match request.topics {
        Some(topics) if !all => {
            let asked = topics.into_iter().map(|it| (it.name.unwrap_or_default(), it.topic_id));
            distinct(asked.collect(), Clone::clone)
        }
        _ => all_topics(context)?,
    };
    let creates = context.options.auto_create_topics
        && !all
        && (header.version < 4 || request.allow_auto_topic_creation);
    let routes = find(context, &asked, creates).await;
    if !routes.is_empty() && !names_leader(&routes, cluster.this_node) {
        if context.broker.is_cut_off() {
            context.refusals.allow_last_metadata()?;
        }
        count_refusal(context, &routes)?;
    }
    if !all {
        routes.iter().flatten().for_each(|topic| context.broker.topics().hurry_elections(topic));
    }
    let includes_topics = request.include_topic_authorized_operations;
    let found = asked.into_iter().zip(routes).map(|it| topic(context, includes_topics, it));
    let includes_cluster = request.include_cluster_authorized_operations;
    Ok(MetadataResponse {
        brokers: cluster.nodes.iter().filter_map(|node| broker(node, context.side)).collect(),
        cluster_id: Some(cluster.cluster.to_string()),
        controller_id: cluster.controller.map_or(-1, node_id),
        // From version 12 on, a topic that is known only by its id has no name.
        topics: found
            .map(|it| MetadataResponseTopic {
                name: it.name.filter(|name| {
                    !name.is_empty() || header.version < 12 || it.topic_id == TopicId::NIL
                }),
                ..it
            })
            .collect(),
        cluster_authorized_operations: operations(context, includes_cluster, Resource::Cluster),
        ..Default::default()
    })
}

fn all_topics(context: &Context) -> Result<Asked, Rejected> {
    match context.broker.topics().topic_ids(&context.session()) {
        Err(BrokerError::SteppedAside(_)) => Err(Rejected::Outdated),
        listed => Ok(listed.unwrap_or_default()),
    }
}

/// Counts a response that lacks a topic whose creation this node may have missed.
fn count_refusal(
    context: &Context,
    found: &[Result<TopicRoutes, BrokerError>],
) -> Result<(), Rejected> {
    if found.iter().any(|it| matches!(it, Err(BrokerError::SteppedAside(_)))) {
        context.refusals.count(&context.broker)?;
    }
    Ok(())
}

/// Whether a node leads one of the partitions.
fn names_leader(found: &[Result<TopicRoutes, BrokerError>], node: NodeId) -> bool {
    let mut partitions = found.iter().flatten().flat_map(|topic| &topic.partitions);
    partitions.any(|it| it.leader.is_some_and(|(leader, _)| leader == node))
}

/// Finds topics, and creates missing ones if that is allowed.
async fn find(
    context: &Context,
    asked: &[(String, TopicId)],
    creates: bool,
) -> Vec<Result<TopicRoutes, BrokerError>> {
    let session = context.session();
    let mut found = match context.broker.topics().topic_routes(&session, asked).await {
        Ok(found) => found,
        // This node is no longer ready.
        Err(_) => return asked.iter().map(|_| Err(BrokerError::NoLeader)).collect(),
    };
    if !creates {
        return found;
    }
    for ((name, id), routes) in asked.iter().zip(&mut found) {
        consume_budget().await;
        if !matches!(routes, Err(BrokerError::UnknownTopic { .. })) || !id.is_nil() {
            continue;
        }
        let new = NewTopic {
            name: name.clone(),
            partitions: context.options.default_partitions,
            ..NewTopic::default()
        };
        let created = context.broker.topics().create_topic(&session, new, false).await;
        // Another client may have created it in the meantime.
        let again = context.broker.topics().topic_routes(&session, &[(name.clone(), *id)]).await;
        let again = again.map(|mut again| again.pop());
        *routes = match (again, created) {
            (Ok(Some(Ok(routes))), _) => Ok(routes),
            (_, Err(error)) | (Err(error), Ok(_)) => Err(error),
            (Ok(_), Ok(_)) => Err(BrokerError::NoLeader),
        };
    }
    found
}

pub(super) fn broker(node: &Node, side: Side) -> Option<MetadataResponseBroker> {
    let (host, port) = split_address(address_of(node, side))?;
    let rack = (!node.rack.is_empty()).then(|| node.rack.clone());
    Some(MetadataResponseBroker { node_id: node_id(node.id), host, port, rack })
}

fn topic(
    context: &Context,
    includes_operations: bool,
    ((name, topic_id), found): ((String, TopicId), Result<TopicRoutes, BrokerError>),
) -> MetadataResponseTopic {
    match found {
        Ok(found) => MetadataResponseTopic {
            topic_authorized_operations: operations(
                context,
                includes_operations,
                Resource::Topic(&found.name),
            ),
            name: Some(found.name),
            topic_id: found.id,
            partitions: found.partitions.into_iter().map(partition).collect(),
            ..Default::default()
        },
        Err(error) => MetadataResponseTopic {
            error_code: if topic_id.is_nil() && !is_topic_name(&name) {
                code::INVALID_TOPIC
            } else {
                unknown_code(&error, topic_id)
            },
            topic_authorized_operations: operations(
                context,
                includes_operations,
                Resource::Topic(&name),
            ),
            name: Some(name),
            topic_id,
            ..Default::default()
        },
    }
}

fn unknown_code(error: &BrokerError, topic_id: TopicId) -> i16 {
    match error {
        BrokerError::Plan(_) | BrokerError::Refused(_) => admin_code(error),
        BrokerError::NoLeader
        | BrokerError::SteppedAside(_)
        | BrokerError::MetadataUnavailable { .. } => code::LEADER_NOT_AVAILABLE,
        _ => topic_code(error, topic_id),
    }
}

fn partition(route: PartitionRoute) -> MetadataResponsePartition {
    let (leader_id, leader_epoch, error_code) = match route.leader {
        Some((node, term)) => (node_id(node), epoch(term), code::NONE),
        None => (-1, -1, code::LEADER_NOT_AVAILABLE),
    };
    let nodes = |nodes: &[NodeId]| nodes.iter().copied().map(node_id).collect();
    let offline = route.replicas.iter().filter(|node| !route.reachable.contains(node));
    MetadataResponsePartition {
        error_code,
        partition_index: i32::try_from(route.id.get()).unwrap_or(i32::MAX),
        leader_id,
        leader_epoch,
        replica_nodes: nodes(&route.replicas),
        isr_nodes: nodes(&route.reachable),
        offline_replicas: offline.copied().map(node_id).collect(),
    }
}

/// Maximum number of partitions in one response, same as in Kafka.
const DESCRIBED_MAX: usize = 2_000;

pub(super) async fn describe_topic_partitions(
    context: &Context,
    _: &RequestHeader,
    request: DescribeTopicPartitionsRequest,
) -> Result<DescribeTopicPartitionsResponse, Rejected> {
    let mut asked: Asked = if request.topics.is_empty() {
        all_topics(context)?
    } else {
        request.topics.into_iter().map(|topic| (topic.name, TopicId::NIL)).collect()
    };
    asked.sort();
    asked.dedup();
    let cursor = request.cursor.map(|it| (it.topic_name, it.partition_index));
    let (first_topic, first_partition) = cursor.unwrap_or_default();
    asked.retain(|(name, _)| *name >= first_topic);
    let limit = usize::try_from(request.response_partition_limit).unwrap_or(1);
    let mut room = limit.clamp(1, DESCRIBED_MAX);
    let found = find(context, &asked, false).await;
    count_refusal(context, &found)?;
    let mut answer = DescribeTopicPartitionsResponse::default();
    for (asked, found) in asked.into_iter().zip(found) {
        if room == 0 {
            answer.next_cursor = Some(TopicCursor { topic_name: asked.0, partition_index: 0 });
            break;
        }
        let skipped = if asked.0 == first_topic { first_partition } else { 0 };
        let skipped = usize::try_from(skipped).unwrap_or(0);
        let mut topic = described(topic(context, true, (asked, found)));
        topic.partitions.drain(..skipped.min(topic.partitions.len()));
        if topic.partitions.len() > room {
            answer.next_cursor = topic.partitions.get(room).map(|next| TopicCursor {
                topic_name: topic.name.clone().unwrap_or_default(),
                partition_index: next.partition_index,
            });
            topic.partitions.truncate(room);
        }
        room -= topic.partitions.len();
        answer.topics.push(topic);
        if answer.next_cursor.is_some() {
            break;
        }
    }
    Ok(answer)
}

/// Converts a topic to the form of `DescribeTopicPartitions`.
fn described(topic: MetadataResponseTopic) -> DescribeTopicPartitionsResponseTopic {
    let partition = |it: MetadataResponsePartition| DescribeTopicPartitionsResponsePartition {
        error_code: it.error_code,
        partition_index: it.partition_index,
        leader_id: it.leader_id,
        leader_epoch: it.leader_epoch,
        replica_nodes: it.replica_nodes,
        isr_nodes: it.isr_nodes,
        offline_replicas: it.offline_replicas,
        // Duramen has no such replicas. Clients do not accept null.
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
    };
    DescribeTopicPartitionsResponseTopic {
        error_code: topic.error_code,
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic.partitions.into_iter().map(partition).collect(),
        topic_authorized_operations: topic.topic_authorized_operations,
        ..Default::default()
    }
}
