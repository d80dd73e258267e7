//! `AlterShareGroupOffsets`, which resets partitions of the group's queue.

use std::collections::{BTreeMap, BTreeSet};

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, QueueEdit, Source};
use duramen_metadata::{QUEUE_TOPICS_MAX, Topic};
use duramen_queue::Start;
use duramen_types::{Offset, TopicId};

use super::members::has_members;
use super::{coordinated, create_or_alter, failure};
use crate::context::Context;
use crate::error::{Failure, code, invalid, partition_code};
use crate::format::RequestHeader;
use crate::messages::*;

/// The name of a topic and the number of a partition.
type Place = (String, i32);

pub(crate) async fn alter_offsets(
    context: &Context,
    _: &RequestHeader,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    match alter(context, request).await {
        Ok(responses) => AlterShareGroupOffsetsResponse { responses, ..Default::default() },
        Err((error_code, reason)) => AlterShareGroupOffsetsResponse {
            error_code,
            error_message: Some(reason),
            ..Default::default()
        },
    }
}

async fn alter(
    context: &Context,
    AlterShareGroupOffsetsRequest { group_id, topics }: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlteredShareTopic>, Failure> {
    context.authorize(Operation::Alter, Resource::Queue(&group_id)).map_err(failure)?;
    let group = coordinated(context, &group_id).await?;
    check_topics(&topics)?;
    if has_members(context, &group) {
        return Err((code::NON_EMPTY_GROUP, "stop the members of the group first".to_owned()));
    }
    context.broker.metadata().refresh().await.map_err(failure)?;
    let mut starts = BTreeMap::new();
    let mut responses: Vec<_> =
        topics.into_iter().map(|it| accept_topic(context, it, &mut starts)).collect();
    if starts.is_empty() {
        return Ok(responses);
    }
    add_topics(context, &group_id, &starts).await.map_err(failure)?;
    let done = reset(context, &group_id, starts).await.map_err(failure)?;
    for topic in &mut responses {
        for it in topic.partitions.iter_mut().filter(|it| it.error_code == 0) {
            if !done.contains(&(topic.topic_name.clone(), it.partition_index)) {
                it.error_code = code::OFFSET_OUT_OF_RANGE;
            }
        }
    }
    Ok(responses)
}

fn check_topics(topics: &[ShareStartTopic]) -> Result<(), Failure> {
    if topics.len() > QUEUE_TOPICS_MAX {
        return Err(invalid(&format!("a share group has at most {QUEUE_TOPICS_MAX} topics")));
    }
    let mut names = BTreeSet::new();
    for topic in topics {
        let mut numbers = BTreeSet::new();
        if !names.insert(&topic.topic_name)
            || !topic.partitions.iter().all(|it| numbers.insert(it.partition_index))
        {
            return Err(invalid("a topic or a partition is named twice"));
        }
    }
    Ok(())
}

/// Adds the valid offsets of a topic to `starts`. Returns the answer, with the errors of the others.
fn accept_topic(
    context: &Context,
    ShareStartTopic { topic_name, partitions }: ShareStartTopic,
    starts: &mut BTreeMap<Place, Offset>,
) -> AlteredShareTopic {
    // This comes first, because the node may catch up just after the look-up.
    let is_recent = context.broker.metadata().check_is_recent().map_err(|it| partition_code(&it));
    let topic = context
        .authorize(Operation::Read, Resource::Topic(&topic_name))
        .and_then(|()| context.broker.queues().look_up_topic(&context.session(), &topic_name))
        .map_err(|error| partition_code(&error))
        .and_then(|found| found.ok_or(code::UNKNOWN_TOPIC_OR_PARTITION));
    let mut answers = Vec::new();
    for asked in partitions {
        let mut answer =
            AlteredSharePartition { partition_index: asked.partition_index, ..Default::default() };
        match topic.clone().and_then(|topic| start_offset(&topic, &asked, is_recent)) {
            Ok(offset) => _ = starts.insert((topic_name.clone(), asked.partition_index), offset),
            Err(error_code) => answer.error_code = error_code,
        }
        answers.push(answer);
    }
    let topic_id = topic.map_or(TopicId::NIL, |it| it.id);
    AlteredShareTopic { topic_name, topic_id, partitions: answers }
}

fn start_offset(
    topic: &Topic,
    asked: &ShareStart,
    is_recent: Result<(), i16>,
) -> Result<Offset, i16> {
    if !usize::try_from(asked.partition_index).is_ok_and(|it| it < topic.partitions.len()) {
        is_recent?;
        return Err(code::UNKNOWN_TOPIC_OR_PARTITION);
    }
    u64::try_from(asked.start_offset).map(Offset::new).map_err(|_| code::OFFSET_OUT_OF_RANGE)
}

/// Creates the queue or adds topics to it, so that offsets can be set before the first member joins.
async fn add_topics(
    context: &Context,
    name: &str,
    starts: &BTreeMap<Place, Offset>,
) -> Result<(), BrokerError> {
    let queue = context.broker.queues().known_queue(&context.session(), name)?.unwrap_or_default();
    let known = context.broker.topics().topic_names(queue.topics.keys().copied());
    let mut missing: BTreeSet<_> = starts.keys().map(|(topic, _)| topic).collect();
    for topic in known.values() {
        missing.remove(topic);
    }
    if missing.is_empty() {
        return Ok(());
    }
    let topics = missing.into_iter().map(|it| (it.clone(), 1)).collect();
    create_or_alter(context, QueueEdit { name: name.to_owned(), topics, ..Default::default() })
        .await
}

/// Resets the partitions and returns them. Leaves out those whose start is beyond their end, because
/// the queue would start at the end instead, and deliver records that the caller wants to skip.
async fn reset(
    context: &Context,
    name: &str,
    starts: BTreeMap<Place, Offset>,
) -> Result<BTreeSet<Place>, BrokerError> {
    let (queues, session) = (context.broker.queues(), context.session());
    // Without a request id, a reset only returns its plan.
    let planned = queues.reset_queue(&session, name, |it| start(&starts, it), None).await?;
    let mut reachable = BTreeMap::new();
    for (first, _) in planned {
        let place = (first.topic, first.partition.get().cast_signed());
        if let Some(&offset) = starts.get(&place).filter(|it| **it <= first.offset) {
            reachable.insert(place, offset);
        }
    }
    queues.reset_queue(&session, name, |it| start(&reachable, it), Some(0)).await?;
    Ok(reachable.into_keys().collect())
}

fn start(starts: &BTreeMap<Place, Offset>, source: &Source) -> Option<Start> {
    let place = (source.topic.to_string(), source.id.partition.get().cast_signed());
    starts.get(&place).copied().map(Start::Offset)
}
