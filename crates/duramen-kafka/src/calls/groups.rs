//! `OffsetCommit`, `OffsetDelete`, and the calls that list, describe and delete groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, ClassicDescription};
use duramen_group::classic::{ClassicPhase, GenerationMember};
use duramen_group::{GroupName, InstanceId, MemberId, OffsetCommit, Phase, Refusal};
use duramen_types::{Offset, PartitionId, TopicId, TopicPartition};
use tokio::task::coop::consume_budget;

use super::{consumers, distinct, operations, share, term};
use crate::consumer;
use crate::context::Context;
use crate::error::{code, group_code, list_code, refusal_code};
use crate::format::RequestHeader;
use crate::messages::*;
use crate::relay::{ask_coordinator, read_at_coordinator, try_ask_coordinator};

pub(super) fn authorize(
    context: &Context,
    operation: Operation,
    resource: Resource<'_>,
) -> Result<(), i16> {
    context.authorize(operation, resource).map_err(|error| group_code(&error))
}

/// The partitions of a request by topic, or the reason why they are rejected.
pub(super) type Found = Vec<(String, Vec<(i32, Result<TopicPartition, i16>)>)>;

/// Finds a partition of a topic that the caller is authorized for. `coordinator_key` is the group or
/// the transactional id of the call.
pub(super) fn find(
    context: &Context,
    coordinator_key: &str,
    topic: &str,
    partition: i32,
) -> Result<TopicPartition, i16> {
    // A negative number maps to a partition that does not exist.
    let partition = PartitionId::new(partition.cast_unsigned());
    let found =
        context.broker.groups().group_partition(&context.session, topic, TopicId::NIL, partition);
    found.map_err(|error| match error {
        // A client that leaves its coordinator may not find it again without the metadata.
        BrokerError::MetadataUnavailable { .. }
            if context.broker.groups().is_coordinator(coordinator_key) =>
        {
            code::COORDINATOR_LOADING
        }
        BrokerError::Denied { .. }
        | BrokerError::Unauthenticated { .. }
        | BrokerError::SteppedAside(_)
        | BrokerError::MetadataUnavailable { .. } => group_code(&error),
        _ => code::UNKNOWN_TOPIC_OR_PARTITION,
    })
}

pub(super) async fn offset_commit(
    context: &Context,
    header: &RequestHeader,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    // A member must learn that its coordinator has moved.
    if request.member_id.is_empty()
        && let Some(answer) = ask_coordinator(context, header, &request.group_id, &request).await
    {
        return answer;
    }
    let (mut offsets, mut cleared) = (Vec::new(), Vec::new());
    let mut codes: BTreeMap<(usize, i32), i16> = BTreeMap::new();
    let mut places = Vec::new();
    let allowed = authorize(context, Operation::Read, Resource::Group(&request.group_id));
    for (index, topic) in request.topics.iter().enumerate() {
        let allowed = allowed
            .and_then(|()| authorize(context, Operation::Read, Resource::Topic(&topic.name)));
        for asked in &topic.partitions {
            let place = (index, asked.partition_index);
            let found = allowed.and_then(|()| {
                find(context, &request.group_id, &topic.name, asked.partition_index)
            });
            match (found, u64::try_from(asked.committed_offset)) {
                (Err(code), _) => drop(codes.insert(place, code)),
                // Kafka stores a negative offset, and consumers treat it like a missing one.
                (Ok(partition), Err(_)) => {
                    places.push((partition, place));
                    cleared.push(partition);
                }
                (Ok(partition), Ok(offset)) => {
                    places.push((partition, place));
                    offsets.push(OffsetCommit {
                        partition,
                        offset: Offset::new(offset),
                        leader_epoch: term(asked.committed_leader_epoch),
                        metadata: asked.committed_metadata.clone().unwrap_or_default().into(),
                    });
                }
            }
        }
    }
    let committed = commit(context, &request, &offsets, &cleared).await;
    for (partition, place) in places {
        let refused = match &committed {
            Ok(refused) => refused.get(&partition).map_or(code::NONE, |it| refusal_code(*it)),
            Err(code) => *code,
        };
        codes.insert(place, refused);
    }
    let topics = request.topics.into_iter().enumerate().map(|(index, topic)| {
        let partition = |asked: OffsetCommitRequestPartition| OffsetCommitResponsePartition {
            partition_index: asked.partition_index,
            error_code: codes.get(&(index, asked.partition_index)).copied().unwrap_or(code::NONE),
        };
        let partitions = topic.partitions.into_iter().map(partition).collect();
        OffsetCommitResponseTopic { name: topic.name, partitions }
    });
    OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}

/// Commits offsets in parts. Returns the rejected partitions, or an error code for all partitions.
async fn commit(
    context: &Context,
    request: &OffsetCommitRequest,
    offsets: &[OffsetCommit],
    cleared: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, Refusal>, i16> {
    let group = GroupName::new(&request.group_id).ok_or(code::INVALID_GROUP_ID)?;
    let member = MemberId::new(&request.member_id);
    let instance = request.group_instance_id.as_deref().and_then(InstanceId::new);
    let generation = request.generation_id_or_member_epoch;
    let (session, who) = (context.session(), (member.as_ref(), instance.as_ref(), generation));
    for part in cleared.chunks(duramen_broker::limits::COMMIT_OFFSETS_MAX) {
        let done =
            context.broker.groups().clear_offsets(&session, &group, who, part.to_vec()).await;
        done.map_err(|error| group_code(&error))?;
    }
    let mut refused = BTreeMap::new();
    for part in offsets.chunks(duramen_broker::limits::COMMIT_OFFSETS_MAX) {
        let committed =
            context.broker.groups().commit_classic(&session, &group, who, part.to_vec()).await;
        refused.extend(committed.map_err(|error| group_code(&error))?);
    }
    Ok(refused)
}

pub(super) async fn offset_delete(
    context: &Context,
    header: &RequestHeader,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    if let Some(answer) = ask_coordinator(context, header, &request.group_id, &request).await {
        return answer;
    }
    let refused = |error_code| OffsetDeleteResponse { error_code, ..Default::default() };
    let Some(group) = GroupName::new(&request.group_id) else {
        return refused(code::INVALID_GROUP_ID);
    };
    if let Err(code) = authorize(context, Operation::Delete, Resource::Group(group.as_str())) {
        return refused(code);
    }
    let find_all = |topic: &OffsetDeleteRequestTopic| -> Vec<_> {
        let allowed = authorize(context, Operation::Read, Resource::Topic(&topic.name));
        let indexes = topic.partitions.iter().map(|it| it.partition_index);
        indexes
            .map(|index| {
                (index, allowed.and_then(|()| find(context, &request.group_id, &topic.name, index)))
            })
            .collect()
    };
    let found: Vec<_> = request.topics.iter().map(find_all).collect();
    let asked = found.iter().flatten().filter_map(|(_, id)| id.ok()).collect();
    let deleted = context.broker.groups().delete_offsets(&context.session(), &group, asked).await;
    let in_use: BTreeSet<TopicPartition> = match deleted {
        Ok(refused) => refused.into_iter().map(|(partition, _)| partition).collect(),
        Err(error) => return refused(group_code(&error)),
    };
    let topics = request.topics.into_iter().zip(found).map(|(topic, partitions)| {
        let partition = |(partition_index, id)| OffsetDeleteResponsePartition {
            partition_index,
            error_code: match id {
                Err(code) => code,
                Ok(id) if in_use.contains(&id) => code::GROUP_SUBSCRIBED_TO_TOPIC,
                Ok(_) => code::NONE,
            },
        };
        let partitions = partitions.into_iter().map(partition).collect();
        OffsetDeleteResponseTopic { name: topic.name, partitions }
    });
    OffsetDeleteResponse { topics: topics.collect(), ..Default::default() }
}

/// Returns the name of a phase in Kafka.
const fn phase_name(phase: ClassicPhase) -> &'static str {
    match phase {
        ClassicPhase::Empty => "Empty",
        ClassicPhase::Joining => "PreparingRebalance",
        ClassicPhase::Syncing => "CompletingRebalance",
        ClassicPhase::Stable => "Stable",
    }
}

pub(super) async fn list_groups(
    context: &Context,
    _: &RequestHeader,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let refused = |error_code| ListGroupsResponse { error_code, ..Default::default() };
    let list = match context.broker.groups().list_groups(&context.session()) {
        // Clients combine the lists of all nodes, and cannot notice that groups are missing.
        Ok(list) if list.is_electing => return refused(code::COORDINATOR_LOADING),
        Ok(list) => list,
        Err(error) => return refused(list_code(&error)),
    };
    let matches = |filter: &[String], value: &str| {
        filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(value))
    };
    let groups = list.groups.into_iter().map(|group| ListedGroup {
        group_id: group.group.to_string(),
        protocol_type: group.protocol_type,
        group_state: match group.phase {
            phase if !group.is_classic => consumers::phase_name(phase),
            Phase::Empty => phase_name(ClassicPhase::Empty),
            Phase::Assigning => phase_name(ClassicPhase::Joining),
            Phase::Reconciling => phase_name(ClassicPhase::Syncing),
            Phase::Stable => phase_name(ClassicPhase::Stable),
        }
        .to_owned(),
        group_type: if group.is_classic { "classic" } else { "consumer" }.to_owned(),
    });
    let groups = groups.chain(share::admin::list(context)).filter(|group| {
        matches(&request.states_filter, &group.group_state)
            && matches(&request.types_filter, &group.group_type)
    });
    ListGroupsResponse { groups: groups.collect(), ..Default::default() }
}

pub(super) async fn describe_groups(
    context: &Context,
    header: &RequestHeader,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    if let [group] = &request.groups[..]
        && context.is_librdkafka.load(Ordering::Relaxed)
    {
        let here = || describe_here(context, header, request.clone());
        return read_at_coordinator(context, header, group, &request, here, lacks_coordinator)
            .await;
    }
    describe_here(context, header, request).await
}

fn lacks_coordinator(answer: &DescribeGroupsResponse) -> bool {
    answer.groups.iter().any(|group| group.error_code == code::NOT_COORDINATOR)
}

async fn describe_here(
    context: &Context,
    header: &RequestHeader,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let group_ids = distinct(request.groups, String::clone);
    let mut groups = Vec::with_capacity(group_ids.len());
    for group_id in group_ids {
        consume_budget().await;
        let found = match GroupName::new(&group_id) {
            Some(group) => {
                context.broker.groups().describe_classic(&context.session(), &group).await
            }
            None => Err(BrokerError::Group(Refusal::UnknownGroup)),
        };
        let includes_operations = request.include_authorized_operations;
        let authorized_operations =
            operations(context, includes_operations, Resource::Group(&group_id));
        let answer = DescribedGroup { group_id, authorized_operations, ..Default::default() };
        groups.push(match found {
            Ok(found) => described(context, answer, found),
            Err(BrokerError::Group(Refusal::UnknownGroup)) => DescribedGroup {
                // Earlier versions have no error for unknown groups.
                error_code: if header.version >= 6 { code::GROUP_ID_NOT_FOUND } else { code::NONE },
                error_message: Some("the group does not exist".to_owned()),
                group_state: "Dead".to_owned(),
                ..answer
            },
            Err(error) => DescribedGroup {
                error_code: group_code(&error),
                error_message: Some(error.describe()),
                ..answer
            },
        });
    }
    DescribeGroupsResponse { groups, ..Default::default() }
}

fn described(
    context: &Context,
    answer: DescribedGroup,
    found: ClassicDescription,
) -> DescribedGroup {
    let is_consumer = found.protocol_type == consumer::CONSUMER;
    let member = |(id, member): (MemberId, GenerationMember)| {
        // Members of other protocols have no metadata that clients can decode.
        let is_native = is_consumer && member.metadata.is_empty();
        let (member_metadata, member_assignment) = if is_native {
            let assignment = consumer::assignment(&context.broker, &member.partitions);
            (consumer::subscription(&member.topics), assignment)
        } else {
            (Bytes::from_owner(member.metadata), Bytes::from_owner(member.assignment))
        };
        DescribedGroupMember {
            member_id: id.as_str().to_owned(),
            group_instance_id: member.instance.map(|instance| instance.as_str().to_owned()),
            client_id: member.client.to_string(),
            client_host: format!("/{}", member.host),
            member_metadata,
            member_assignment,
        }
    };
    DescribedGroup {
        group_state: phase_name(found.phase).to_owned(),
        protocol_type: found.protocol_type,
        protocol_data: found.protocol,
        members: found.members.into_iter().map(member).collect(),
        ..answer
    }
}

/// Deletes a consumer group or, if there is none with this name, a share group.
async fn delete_group(context: &Context, group: &GroupName) -> Result<(), BrokerError> {
    let may_delete_queue = context.allows(Operation::Delete, Resource::Queue(group.as_str()));
    if may_delete_queue && !context.allows(Operation::Delete, Resource::Group(group.as_str())) {
        context.broker.groups().check_coordinator(&context.session, group).await?;
        return share::admin::delete(context, group).await;
    }
    match context.broker.groups().delete_group(&context.session(), group).await {
        Err(BrokerError::Group(Refusal::UnknownGroup)) if may_delete_queue => {
            share::admin::delete(context, group).await
        }
        deleted => deleted,
    }
}

pub(super) async fn delete_groups(
    context: &Context,
    header: &RequestHeader,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    if let [group] = &request.groups_names[..] {
        match try_ask_coordinator(context, header, group, &request).await {
            Ok(Some(answer)) => return answer,
            // A second deletion would remove a share group with the same name.
            Err(BrokerError::UnknownOutcome | BrokerError::UnexpectedAnswer) => {
                let error_code = code::NOT_COORDINATOR;
                let results = vec![DeletableGroupResult { group_id: group.clone(), error_code }];
                return DeleteGroupsResponse { results, ..Default::default() };
            }
            Ok(None) | Err(_) => {}
        }
    }
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group_id in distinct(request.groups_names, String::clone) {
        consume_budget().await;
        let error_code = match GroupName::new(&group_id) {
            None => code::INVALID_GROUP_ID,
            Some(group) => match delete_group(context, &group).await {
                Ok(()) => code::NONE,
                Err(BrokerError::Group(Refusal::HasMembers)) => code::NON_EMPTY_GROUP,
                Err(error) => group_code(&error),
            },
        };
        results.push(DeletableGroupResult { group_id, error_code });
    }
    DeleteGroupsResponse { results, ..Default::default() }
}
