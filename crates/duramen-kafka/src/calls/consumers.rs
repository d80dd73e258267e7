//! `ConsumerGroupHeartbeat` and `ConsumerGroupDescribe`: consumers with `group.protocol=consumer`
//! (KIP-848), whose partitions the coordinator assigns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use duramen_auth::Resource;
use duramen_broker::{
    BrokerError, ConsumerAnswer, ConsumerDescription, ConsumerHeartbeat, ConsumerState,
};
use duramen_group::classic::ClassicError;
use duramen_group::{
    GroupName, Join, MemberEpoch, MemberId, Phase, REVOCATION_MS_MAX, Refusal, SESSION_MS_MIN,
    Subscription,
};
use duramen_types::{PartitionId, TopicId, TopicPartition};
use tokio::task::coop::consume_budget;

use super::members::{client_name, instance_id, new_id};
use super::{distinct, operations};
use crate::context::Context;
use crate::error::{Failure, code, group_code};
use crate::format::RequestHeader;
use crate::limits;
use crate::messages::*;
use crate::pattern::without_quotations;
use crate::relay::read_at_coordinator;

/// Special values of the epoch in a request.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;
const RETURNS: i32 = -2;

pub(super) async fn heartbeat(
    context: &Context,
    header: &RequestHeader,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let (epoch, is_complete) = (request.member_epoch, request.topic_partitions.is_some());
    let refused = |(error_code, reason): Failure| ConsumerGroupHeartbeatResponse {
        error_code,
        error_message: Some(reason),
        ..Default::default()
    };
    let beat = match read(context, header, request) {
        Ok(beat) => beat,
        Err(failure) => return refused(failure),
    };
    let member = beat.member.as_str().to_owned();
    let answer = context.broker.groups().heartbeat_consumer(&context.session(), beat).await;
    let ConsumerAnswer { epoch: current, assigned } = match answer {
        Ok(answer) => answer,
        Err(error) => return refused(failure(&error)),
    };
    let current = i32::try_from(current.get()).unwrap_or(i32::MAX);
    // A client with the current epoch already has the assignment.
    let is_news = epoch >= JOINS && (epoch != current || is_complete);
    ConsumerGroupHeartbeatResponse {
        member_id: Some(member),
        member_epoch: if epoch < JOINS { epoch } else { current },
        heartbeat_interval_ms: limits::CONSUMER_HEARTBEAT_MS,
        assignment: is_news.then(|| owned_topics(&assigned)),
        ..Default::default()
    }
}

fn failure(error: &BrokerError) -> Failure {
    let code = match error {
        BrokerError::Group(Refusal::WrongEpoch { .. }) => code::FENCED_MEMBER_EPOCH,
        BrokerError::Classic(ClassicError::Fenced) => code::UNRELEASED_INSTANCE_ID,
        // Classic members are still moving, or the instance id may be in use. Clients retry.
        BrokerError::Classic(ClassicError::Rebalancing) => code::COORDINATOR_LOADING,
        // The group has classic members that cannot move.
        BrokerError::Group(Refusal::HasMembers) => code::GROUP_ID_NOT_FOUND,
        BrokerError::InvalidRequest { field: "pattern", .. } => code::INVALID_REGULAR_EXPRESSION,
        _ => group_code(error),
    };
    (code, error.describe())
}

fn read(
    context: &Context,
    header: &RequestHeader,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerHeartbeat, Failure> {
    let invalid = |reason: &str| (code::INVALID_REQUEST, reason.to_owned());
    let group = GroupName::new(&request.group_id);
    let group = group.ok_or((code::INVALID_GROUP_ID, "the group's name is invalid".to_owned()))?;
    let assignor = request.server_assignor.as_deref().map(known_assignor).transpose()?;
    let client = client_name(header);
    // Before version 1 of the message, the coordinator chooses the id.
    let member = match request.member_id.as_str() {
        "" if request.member_epoch == JOINS => new_id(context, &client),
        known => MemberId::new(known),
    };
    let member = member.ok_or_else(|| invalid("the member's id is invalid"))?;
    let names = request
        .subscribed_topic_names
        .map(|names| names.into_iter().map(Arc::from).collect::<BTreeSet<Arc<str>>>());
    let pattern: Option<Arc<str>> =
        request.subscribed_topic_regex.map(|it| without_quotations(&it).into());
    let state = match request.member_epoch {
        JOINS => {
            let rebalance = u32::try_from(request.rebalance_timeout_ms).unwrap_or(0);
            if names.is_none() && pattern.is_none() {
                return Err(invalid("a member that joins must subscribe to topics"));
            }
            let pattern = pattern.filter(|pattern| !pattern.is_empty());
            let join = Join {
                member: member.clone(),
                instance: instance_id(request.instance_id.as_deref()),
                client: client.into(),
                rack: request.rack_id.unwrap_or_default().into(),
                subscription: Subscription { names: names.unwrap_or_default(), pattern },
                session_ms: limits::CONSUMER_SESSION_MS,
                revocation_ms: rebalance.clamp(SESSION_MS_MIN, REVOCATION_MS_MAX),
            };
            ConsumerState::Joining { join, assignor }
        }
        LEAVES | RETURNS => ConsumerState::Leaving { returns: request.member_epoch == RETURNS },
        epoch => {
            let epoch = u64::try_from(epoch).map_err(|_| invalid("the epoch is invalid"))?;
            ConsumerState::Present { epoch: MemberEpoch::new(epoch), names, pattern }
        }
    };
    let owned = request.topic_partitions.map(|topics| {
        let partitions = topics.into_iter().flat_map(|OwnedTopic { topic_id, partitions }| {
            let known = partitions.into_iter().filter_map(|it| u32::try_from(it).ok());
            known.map(move |it| TopicPartition { topic: topic_id, partition: PartitionId::new(it) })
        });
        partitions.collect()
    });
    Ok(ConsumerHeartbeat { group, member, host: Arc::clone(&context.host), state, owned })
}

fn known_assignor(name: &str) -> Result<&'static str, Failure> {
    duramen_group::assignor(name).map(|found| found.name()).ok_or_else(|| {
        (code::UNSUPPORTED_ASSIGNOR, format!("unknown assignor {name:?}: use uniform or range"))
    })
}

/// Groups partitions by topic.
fn by_topic(partitions: &BTreeSet<TopicPartition>) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for TopicPartition { topic, partition } in partitions {
        let partition = i32::try_from(partition.get()).unwrap_or(i32::MAX);
        topics.entry(*topic).or_default().push(partition);
    }
    topics
}

fn owned_topics(partitions: &BTreeSet<TopicPartition>) -> OwnedTopics {
    let topic = |(topic_id, partitions)| OwnedTopic { topic_id, partitions };
    OwnedTopics { topic_partitions: by_topic(partitions).into_iter().map(topic).collect() }
}

pub(super) async fn describe(
    context: &Context,
    header: &RequestHeader,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    if let [group] = &request.group_ids[..]
        && context.is_librdkafka.load(Ordering::Relaxed)
    {
        let here = || describe_here(context, request.clone());
        return read_at_coordinator(context, header, group, &request, here, lacks_coordinator)
            .await;
    }
    describe_here(context, request).await
}

fn lacks_coordinator(answer: &ConsumerGroupDescribeResponse) -> bool {
    answer.groups.iter().any(|group| group.error_code == code::NOT_COORDINATOR)
}

async fn describe_here(
    context: &Context,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let group_ids = distinct(request.group_ids, String::clone);
    let mut groups = Vec::with_capacity(group_ids.len());
    for group_id in group_ids {
        consume_budget().await;
        let found = match GroupName::new(&group_id) {
            Some(group) => {
                context.broker.groups().describe_consumer(&context.session(), &group).await
            }
            None => Err(BrokerError::Group(Refusal::UnknownGroup)),
        };
        let includes_operations = request.include_authorized_operations;
        let authorized_operations =
            operations(context, includes_operations, Resource::Group(&group_id));
        let answer =
            DescribedConsumerGroup { group_id, authorized_operations, ..Default::default() };
        groups.push(match found {
            Ok(found) => described(context, answer, found),
            // Clients then describe the group with the classic protocol.
            Err(error) => DescribedConsumerGroup {
                error_code: group_code(&error),
                error_message: Some(error.describe()),
                ..answer
            },
        });
    }
    ConsumerGroupDescribeResponse { groups, ..Default::default() }
}

/// Returns the name of a phase in Kafka.
pub(super) const fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Empty => "Empty",
        Phase::Assigning => "Assigning",
        Phase::Reconciling => "Reconciling",
        Phase::Stable => "Stable",
    }
}

fn described(
    context: &Context,
    answer: DescribedConsumerGroup,
    found: ConsumerDescription,
) -> DescribedConsumerGroup {
    let topics = found.members.iter().flat_map(|(_, _, sets)| sets.iter().flatten());
    let names = context.broker.topics().topic_names(topics.map(|partition| partition.topic));
    let named = |partitions: &BTreeSet<TopicPartition>| {
        let topic = |(topic_id, partitions): (TopicId, Vec<i32>)| NamedTopic {
            topic_id,
            topic_name: names.get(&topic_id).cloned().unwrap_or_default(),
            partitions,
        };
        NamedTopics { topic_partitions: by_topic(partitions).into_iter().map(topic).collect() }
    };
    let number = |epoch: u64| i32::try_from(epoch).unwrap_or(i32::MAX);
    let members = found.members.iter().map(|(id, member, [assigned, target])| {
        let subscription = &member.subscription;
        ConsumerGroupMember {
            member_id: id.as_str().to_owned(),
            instance_id: member.instance.as_ref().map(|it| it.as_str().to_owned()),
            rack_id: (!member.rack.is_empty()).then(|| member.rack.to_string()),
            member_epoch: number(member.epoch.get()),
            client_id: member.client.to_string(),
            client_host: found.hosts.get(id).map(|host| format!("/{host}")).unwrap_or_default(),
            subscribed_topic_names: subscription.names.iter().map(ToString::to_string).collect(),
            subscribed_topic_regex: Some(
                subscription.pattern.as_deref().unwrap_or_default().to_owned(),
            ),
            assignment: named(assigned),
            target_assignment: named(target),
            member_type: 1,
        }
    });
    DescribedConsumerGroup {
        group_state: phase_name(found.phase).to_owned(),
        group_epoch: number(found.epoch.get()),
        assignment_epoch: number(found.epoch.get()),
        assignor_name: found.assignor,
        members: members.collect(),
        ..answer
    }
}
