//! `CreateTopics`, `DeleteTopics` and `CreatePartitions`.

use std::collections::BTreeMap;

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, TopicDescription};
use duramen_metadata::{PartitionsRequest, TopicRequest as NewTopic};
use duramen_types::{NodeId, TopicId};
use futures::future::join_all;
use tokio::task::coop::consume_budget;

use super::configs::described_settings;
use crate::context::Context;
use crate::error::{Failure, admin_code, code};
use crate::format::RequestHeader;
use crate::messages::*;

/// Converts the node ids in a request. A negative id maps to a node that does not exist.
fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId::new(u64::try_from(*id).unwrap_or(u64::MAX))).collect()
}

fn failure(error: &BrokerError) -> Failure {
    (admin_code(error), error.describe())
}

pub(super) async fn create_topics(
    context: &Context,
    _: &RequestHeader,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut has_caught_up = false;
    for topic in request.topics {
        consume_budget().await;
        let name = topic.name.clone();
        let created = create(context, topic, request.validate_only, has_caught_up).await;
        has_caught_up |= matches!(created, Err((code::TOPIC_ALREADY_EXISTS, _)));
        let answer = CreatableTopicResult { name, ..Default::default() };
        topics.push(match created {
            Ok(topic)
                if !context.allows(Operation::DescribeConfigs, Resource::Topic(&topic.name)) =>
            {
                CreatableTopicResult {
                    topic_id: topic.id,
                    topic_config_error_code: code::TOPIC_AUTHORIZATION_FAILED,
                    ..answer
                }
            }
            Ok(topic) => CreatableTopicResult {
                topic_id: topic.id,
                num_partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
                replication_factor: i16::try_from(topic.replication_factor).unwrap_or(i16::MAX),
                configs: Some(described_settings(&topic)),
                ..answer
            },
            Err((error_code, reason)) => {
                CreatableTopicResult { error_code, error_message: Some(reason), ..answer }
            }
        });
    }
    // The partitions of all topics are formed at the same time.
    let created = topics.iter().filter(|it| it.error_code == code::NONE && !request.validate_only);
    join_all(created.map(|topic| context.broker.topics().wait_for_topic(topic.topic_id))).await;
    CreateTopicsResponse { topics, ..Default::default() }
}

async fn create(
    context: &Context,
    topic: CreatableTopic,
    validate_only: bool,
    has_caught_up: bool,
) -> Result<TopicDescription, Failure> {
    let mut assignments = topic.assignments;
    assignments.sort_by_key(|it| it.partition_index);
    if !(0..).zip(&assignments).all(|(index, it)| it.partition_index == index) {
        let reason = "partitions must be numbered consecutively from 0";
        return Err((code::INVALID_REPLICA_ASSIGNMENT, reason.into()));
    }
    // -1 stands for the default, which the broker represents by 0.
    let number = |given: i32, code| match given {
        -1 => Ok(0),
        given if given < 1 => Err((code, "must be larger than 0".to_owned())),
        given => Ok(given.unsigned_abs()),
    };
    let settings = topic.configs.into_iter().filter_map(|it| Some((it.name, it.value?)));
    let request = NewTopic {
        name: topic.name,
        partitions: match number(topic.num_partitions, code::INVALID_PARTITIONS)? {
            0 => context.options.default_partitions,
            partitions => partitions,
        },
        replication_factor: number(
            topic.replication_factor.into(),
            code::INVALID_REPLICATION_FACTOR,
        )?,
        nodes: assignments.iter().map(|it| nodes(&it.broker_ids)).collect(),
        settings: settings.collect(),
        ..NewTopic::default()
    };
    let topics = context.broker.topics();
    let created = if has_caught_up {
        topics.register_further_topic(&context.session(), request, validate_only).await
    } else {
        topics.register_topic(&context.session(), request, validate_only).await
    };
    created.map(|(topic, _)| topic).map_err(|error| failure(&error))
}

pub(super) async fn delete_topics(
    context: &Context,
    _: &RequestHeader,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let has_ids = request.topics.iter().any(|it| it.name.is_none());
    // Without it, this node could miss the name of a new topic.
    if has_ids && let Err(error) = context.broker.metadata().refresh().await {
        let responses = request
            .topics
            .into_iter()
            .map(|it| DeletableTopicResult {
                name: it.name,
                topic_id: it.topic_id,
                error_code: admin_code(&error),
                error_message: Some(error.describe()),
            })
            .collect();
        return DeleteTopicsResponse { responses, ..Default::default() };
    }
    let by_name = request.topic_names.into_iter().map(|name| (Some(name), TopicId::NIL));
    let asked = by_name.chain(request.topics.into_iter().map(|it| (it.name, it.topic_id)));
    let mut responses = Vec::new();
    for (name, id) in asked {
        consume_budget().await;
        responses.push(delete(context, name, id).await);
    }
    DeleteTopicsResponse { responses, ..Default::default() }
}

async fn delete(context: &Context, name: Option<String>, id: TopicId) -> DeletableTopicResult {
    let is_by_id = name.is_none();
    let known = match name {
        Some(name) => Some(name),
        None => context.broker.topics().topic_names([id]).remove(&id),
    };
    let Some(name) = known else {
        let error_code =
            if id == TopicId::NIL { code::INVALID_REQUEST } else { code::UNKNOWN_TOPIC_ID };
        return DeletableTopicResult { topic_id: id, error_code, ..Default::default() };
    };
    // Neither the result nor its message may reveal the name.
    if is_by_id && let Err(error) = context.authorize(Operation::Describe, Resource::Topic(&name)) {
        return DeletableTopicResult {
            topic_id: id,
            error_code: admin_code(&error),
            ..Default::default()
        };
    }
    let deleted = context.broker.topics().delete_topic(&context.session(), &name, id).await;
    let failed = deleted.err().map(|error| failure(&error));
    let (error_code, error_message) =
        failed.map_or((code::NONE, None), |(it, why)| (it, Some(why)));
    DeletableTopicResult { name: Some(name), topic_id: id, error_code, error_message }
}

pub(super) async fn create_partitions(
    context: &Context,
    _: &RequestHeader,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = BTreeMap::new();
    for CreatePartitionsTopic { name, count, assignments } in request.topics {
        consume_budget().await;
        let more = PartitionsRequest {
            name: name.clone(),
            total: u32::try_from(count).unwrap_or(0),
            nodes: assignments.iter().flatten().map(|it| nodes(&it.broker_ids)).collect(),
            ..PartitionsRequest::default()
        };
        let (session, validate_only) = (context.session(), request.validate_only);
        let added = context.broker.topics().add_partitions(&session, more, validate_only).await;
        let (error_code, error_message) = match added {
            Ok(_) => (code::NONE, None),
            Err(error) => (admin_code(&error), Some(error.describe())),
        };
        let result = CreatePartitionsTopicResult { name: name.clone(), error_code, error_message };
        results.insert(name, result);
    }
    CreatePartitionsResponse { results: results.into_values().collect(), ..Default::default() }
}
