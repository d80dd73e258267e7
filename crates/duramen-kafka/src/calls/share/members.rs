//! `ShareGroupHeartbeat` and `ShareGroupDescribe`.

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, QueueEdit};
use duramen_env::panics::lock;
use duramen_group::{GroupName, MemberId};
use duramen_metadata::{QUEUE_TOPICS_MAX, Refusal, is_topic_name};
use duramen_types::{ErrorKind, TopicId};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::{coordinated, create_or_alter, failure};
use crate::calls::members::client_name;
use crate::calls::{distinct, operations};
use crate::context::Context;
use crate::error::{Failure, code, invalid};
use crate::format::RequestHeader;
use crate::limits;
use crate::messages::*;
use crate::share::Member;

/// Special values of the epoch in a request.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;

/// A longer name of a rack is ignored. Racks only appear in descriptions.
const RACK_BYTES: usize = 255;

pub(crate) async fn heartbeat(
    context: &Context,
    header: &RequestHeader,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let member_id = Some(request.member_id.clone());
    match update_member(context, header, request).await {
        Ok((member_epoch, assignment)) => ShareGroupHeartbeatResponse {
            member_id,
            member_epoch,
            heartbeat_interval_ms: limits::CONSUMER_HEARTBEAT_MS,
            assignment,
            ..Default::default()
        },
        Err((error_code, reason)) => ShareGroupHeartbeatResponse {
            error_code,
            error_message: Some(reason),
            ..Default::default()
        },
    }
}

/// Returns the member's epoch, and its assignment unless the member already has it.
async fn update_member(
    context: &Context,
    header: &RequestHeader,
    request: ShareGroupHeartbeatRequest,
) -> Result<(i32, Option<OwnedTopics>), Failure> {
    context.authorize(Operation::Read, Resource::Queue(&request.group_id)).map_err(failure)?;
    let id = MemberId::new(&request.member_id);
    let id = id.ok_or_else(|| invalid("the member's id is invalid"))?;
    let key = (coordinated(context, &request.group_id).await?, id);
    let (sent, is_complete) = (request.member_epoch, request.subscribed_topic_names.is_some());
    // A member with a later epoch may have changed its topics at another coordinator.
    let known = lock(&context.share.members).get(&key).filter(|it| it.epoch >= sent).cloned();
    let subscribed = match (sent, request.subscribed_topic_names, &known) {
        (..LEAVES, ..) => return Err(invalid("the epoch is invalid")),
        (LEAVES, ..) => {
            lock(&context.share.members).remove(&key);
            return Ok((LEAVES, None));
        }
        (_, Some(names), _) if names.len() > QUEUE_TOPICS_MAX => {
            return Err(invalid(&format!("a share group has at most {QUEUE_TOPICS_MAX} topics")));
        }
        (_, Some(names), _) => {
            distinct(names.iter().filter(|it| is_topic_name(it)).cloned().collect(), String::clone)
        }
        (JOINS, None, _) => return Err(invalid("a member that joins must subscribe to topics")),
        (_, None, Some(known)) => known.subscribed.clone(),
        (_, None, None) => {
            return Err((code::UNKNOWN_MEMBER_ID, "join the group again".to_owned()));
        }
    };
    let assigned = assign(context, key.0.as_str(), &subscribed).await.map_err(failure)?;
    let epoch = match &known {
        Some(known) if known.assigned == assigned => known.epoch,
        _ => known.as_ref().map_or(sent, |it| it.epoch).checked_add(1).unwrap_or(1),
    };
    let topic = |&(topic_id, count)| OwnedTopic { topic_id, partitions: numbers(count) };
    let assignment = (is_complete || epoch != sent)
        .then(|| OwnedTopics { topic_partitions: assigned.iter().map(topic).collect() });
    let member = Member {
        epoch,
        client: client_name(header),
        host: context.host.clone(),
        rack: request.rack_id.filter(|rack| rack.len() <= RACK_BYTES).or_else(|| known?.rack),
        subscribed,
        assigned,
        seen_at: Instant::now(),
    };
    if !lock(&context.share.members).insert(key, member) {
        let reason = "the coordinator has too many members of share groups";
        return Err((code::GROUP_MAX_SIZE_REACHED, reason.to_owned()));
    }
    Ok((epoch, assignment))
}

/// Adds the existing topics of a subscription to the group's queue. Returns those that the queue
/// reads, each with its number of partitions.
async fn assign(
    context: &Context,
    name: &str,
    subscribed: &[String],
) -> Result<Vec<(TopicId, usize)>, BrokerError> {
    let (broker, session) = (&context.broker, context.session());
    let mut existing = Vec::new();
    for topic in subscribed {
        existing.extend(broker.queues().known_topic(&session, topic)?);
    }
    let queue = broker.queues().known_queue(&session, name)?;
    let is_new = |id| queue.as_ref().is_none_or(|queue| !queue.topics.contains_key(&id));
    let topics: Vec<_> =
        existing.iter().filter(|it| is_new(it.id)).map(|it| (it.name.clone(), 1)).collect();
    if queue.is_none() || !topics.is_empty() {
        let edit = QueueEdit { name: name.to_owned(), topics, ..Default::default() };
        // Most errors are fatal for clients. After a temporary one, the next heartbeat retries.
        match create_or_alter(context, edit).await {
            Err(
                BrokerError::UnknownQueue { .. }
                | BrokerError::UnknownTopic { .. }
                | BrokerError::Refused(Refusal::UnknownQueue | Refusal::UnknownTopic),
            ) => {}
            Err(error) if error.kind() == ErrorKind::Invalid => return Err(error),
            _ => {}
        }
    }
    let queue = broker.queues().known_queue(&session, name)?.unwrap_or_default();
    existing.retain(|topic| queue.topics.contains_key(&topic.id));
    Ok(existing.iter().map(|topic| (topic.id, topic.partitions.len())).collect())
}

fn numbers(count: usize) -> Vec<i32> {
    (0..i32::MAX).take(count).collect()
}

pub(super) fn has_members(context: &Context, group: &GroupName) -> bool {
    lock(&context.share.members).of_group(group).next().is_some()
}

/// Returns the name of a group's state in Kafka.
pub(super) fn state_name(context: &Context, group: &GroupName) -> String {
    if has_members(context, group) { "Stable" } else { "Empty" }.to_owned()
}

pub(crate) async fn describe(
    context: &Context,
    _: &RequestHeader,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let (mut groups, mut room) = (Vec::new(), limits::SHARE_DESCRIBED_PARTITIONS_MAX);
    for group_id in distinct(request.group_ids, String::clone) {
        consume_budget().await;
        let found = describe_group(context, &group_id, &mut room).await;
        let found = found.unwrap_or_else(|(error_code, reason)| DescribedShareGroup {
            error_code,
            error_message: Some(reason),
            ..Default::default()
        });
        let authorized_operations =
            operations(context, request.include_authorized_operations, Resource::Queue(&group_id));
        groups.push(DescribedShareGroup { group_id, authorized_operations, ..found });
    }
    ShareGroupDescribeResponse { groups, ..Default::default() }
}

/// Describes a group. Assignments are omitted once the response has no `room` for their partitions.
async fn describe_group(
    context: &Context,
    name: &str,
    room: &mut usize,
) -> Result<DescribedShareGroup, Failure> {
    let group = coordinated(context, name).await?;
    let Some(queue) =
        context.broker.queues().look_up_queue(&context.session(), name).map_err(failure)?
    else {
        return Err((code::GROUP_ID_NOT_FOUND, "the share group does not exist".to_owned()));
    };
    let mut names = context.broker.topics().topic_names(queue.topics.keys().copied());
    names.retain(|_, name| context.is_topic_visible(name));
    let mut topic = |&(topic_id, count): &(TopicId, usize)| {
        *room = room.checked_sub(count)?;
        let topic_name = names.get(&topic_id)?.clone();
        Some(NamedTopic { topic_id, topic_name, partitions: numbers(count) })
    };
    let member = |(id, member): (&MemberId, &Member)| ShareGroupMember {
        member_id: id.as_str().to_owned(),
        rack_id: member.rack.clone(),
        member_epoch: member.epoch,
        client_id: member.client.clone(),
        client_host: format!("/{}", member.host),
        subscribed_topic_names: member
            .subscribed
            .iter()
            .filter(|it| context.is_topic_visible(it))
            .cloned()
            .collect(),
        assignment: NamedTopics {
            topic_partitions: member.assigned.iter().filter_map(&mut topic).collect(),
        },
    };
    let members: Vec<_> = lock(&context.share.members).of_group(&group).map(member).collect();
    let epoch = members.iter().map(|member| member.member_epoch).max().unwrap_or(0);
    Ok(DescribedShareGroup {
        group_state: state_name(context, &group),
        group_epoch: epoch,
        assignment_epoch: epoch,
        assignor_name: "simple".to_owned(),
        members,
        ..Default::default()
    })
}
