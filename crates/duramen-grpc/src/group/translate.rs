//! Converts between the messages of the group API and the broker's requests.

use std::collections::BTreeMap;

use duramen_broker::{
    Assignment, Broker, BrokerError, GroupDescription, GroupList, GroupPartition, JoinRequest,
    MemberDescription, Session,
};
use duramen_group::{
    AdvancedOffset, CommittedOffset, GroupName, InstanceId, Join, MemberEpoch, MemberId,
    OffsetCommit, Phase, Reason, Refusal, Subscription,
};
use duramen_proto::v1;
use duramen_types::{Offset, PartitionId, Term, Timestamp, TopicId, TopicPartition};
use prost::Message;

use crate::error;
use crate::limits;
use crate::translate::{invalid, topic_id, topic_id_to_wire};

const NAME_RULE: &str = "must have 1 to 249 bytes without control characters";

pub(crate) fn group_name(text: &str) -> Result<GroupName, BrokerError> {
    GroupName::new(text).ok_or_else(|| invalid("group", NAME_RULE))
}

pub(crate) fn member_id(text: &str) -> Result<MemberId, BrokerError> {
    MemberId::new(text).ok_or_else(|| invalid("member_id", NAME_RULE))
}

fn instance_id(text: &str) -> Result<Option<InstanceId>, BrokerError> {
    if text.is_empty() {
        return Ok(None);
    }
    InstanceId::new(text).map(Some).ok_or_else(|| invalid("instance_id", NAME_RULE))
}

pub(super) fn subscription(wire: Option<v1::Subscription>) -> Result<Subscription, BrokerError> {
    let wire = wire.ok_or_else(|| invalid("subscription", "must contain topics or a pattern"))?;
    let subscription = Subscription {
        names: wire.topics.iter().map(|name| name.as_str().into()).collect(),
        pattern: (!wire.pattern.is_empty()).then(|| wire.pattern.as_str().into()),
    };
    if subscription.is_valid() {
        Ok(subscription)
    } else {
        Err(BrokerError::Group(Refusal::TooLong { field: duramen_group::Text::Subscription }))
    }
}

pub(crate) fn join(wire: v1::JoinGroup) -> Result<JoinRequest, BrokerError> {
    let or = |given: u32, usual: u32| if given == 0 { usual } else { given };
    Ok(JoinRequest {
        group: group_name(&wire.group)?,
        join: Join {
            member: member_id(&wire.member_id)?,
            instance: instance_id(&wire.instance_id)?,
            client: wire.client.into(),
            rack: wire.rack.into(),
            subscription: subscription(wire.subscription)?,
            session_ms: or(wire.session_ms, duramen_broker::limits::SESSION_MS),
            revocation_ms: or(wire.revocation_ms, duramen_broker::limits::REVOCATION_MS),
        },
        epoch: MemberEpoch::new(wire.epoch),
    })
}

pub(super) fn partition_from_wire(
    broker: &Broker,
    session: &Session,
    wire: &v1::TopicPartition,
) -> Result<TopicPartition, BrokerError> {
    let id = topic_id(&wire.topic_id)?;
    broker.groups().group_partition(session, &wire.topic, id, PartitionId::new(wire.partition))
}

pub(super) fn partition_to_wire(
    names: &BTreeMap<TopicId, String>,
    partition: TopicPartition,
) -> v1::TopicPartition {
    v1::TopicPartition {
        topic_id: topic_id_to_wire(partition.topic),
        topic: names.get(&partition.topic).cloned().unwrap_or_default(),
        partition: partition.partition.get(),
    }
}

pub(crate) fn commits(
    broker: &Broker,
    session: &Session,
    wire: Vec<v1::OffsetCommit>,
) -> Result<Vec<OffsetCommit>, BrokerError> {
    let max = duramen_broker::limits::COMMIT_OFFSETS_MAX;
    if wire.len() > max {
        return Err(invalid("offsets", &format!("can contain at most {max}")));
    }
    let commit = |wire: v1::OffsetCommit| {
        let partition = wire.partition.ok_or_else(|| invalid("partition", "must be set"))?;
        Ok(OffsetCommit {
            partition: partition_from_wire(broker, session, &partition)?,
            offset: Offset::new(wire.offset),
            leader_epoch: (wire.leader_epoch != 0).then(|| Term::new(wire.leader_epoch)),
            metadata: wire.metadata.into(),
        })
    };
    wire.into_iter().map(commit).collect()
}

pub(crate) fn advanced_offsets(
    broker: &Broker,
    session: &Session,
    wire: Vec<v1::AdvancedOffset>,
) -> Result<Vec<AdvancedOffset>, BrokerError> {
    let max = duramen_broker::limits::COMMIT_OFFSETS_MAX;
    if wire.len() > max {
        return Err(invalid("offsets", &format!("can contain at most {max}")));
    }
    let offset = |wire: v1::AdvancedOffset| {
        let partition = wire.partition.ok_or_else(|| invalid("partition", "must be set"))?;
        Ok(AdvancedOffset {
            partition: partition_from_wire(broker, session, &partition)?,
            since: MemberEpoch::new(wire.since),
            from: Offset::new(wire.from_offset),
            to: Offset::new(wire.to_offset),
            leader_epoch: (wire.leader_epoch != 0).then(|| Term::new(wire.leader_epoch)),
        })
    };
    wire.into_iter().map(offset).collect()
}

pub(super) fn refused(
    broker: &Broker,
    refused: &[(TopicPartition, Refusal)],
) -> Vec<v1::PartitionError> {
    let names = broker.topics().topic_names(refused.iter().map(|(partition, _)| partition.topic));
    let to_wire = |(partition, refusal): &(TopicPartition, Refusal)| v1::PartitionError {
        partition: Some(partition_to_wire(&names, *partition)),
        error: Some(error::group_refusal(*refusal)),
    };
    refused.iter().map(to_wire).collect()
}

fn committed(committed: &CommittedOffset) -> v1::CommittedOffset {
    v1::CommittedOffset {
        offset: committed.offset.get(),
        leader_epoch: committed.leader_epoch.map_or(0, Term::get),
        metadata: committed.metadata.to_string(),
        committed_at: committed.at.as_millis(),
    }
}

pub(super) fn assignment(assignment: &Assignment) -> v1::MemberAssignment {
    let names = &assignment.names;
    // Without the metadata, an assignment of all partitions that a group may have fits into a
    // message.
    let offset = |committed: &CommittedOffset| v1::CommittedOffset {
        offset: committed.offset.get(),
        leader_epoch: committed.leader_epoch.map_or(0, Term::get),
        metadata: String::new(),
        committed_at: committed.at.as_millis(),
    };
    let granted = assignment.granted.iter().map(|granted| v1::GrantedPartition {
        partition: Some(partition_to_wire(names, granted.partition)),
        since: granted.since.get(),
        committed: granted.committed.as_ref().map(offset),
        topic_created_at: granted.created_at.map(Timestamp::as_millis),
    });
    let revoked = assignment.revoked.iter();
    v1::MemberAssignment {
        epoch: assignment.epoch.get(),
        granted: granted.collect(),
        revoked: revoked.map(|partition| partition_to_wire(names, *partition)).collect(),
        session_ms: assignment.session_ms,
        revocation_ms: assignment.revocation_ms,
        // The session survives two lost heartbeats.
        heartbeat_ms: assignment.session_ms / 3,
        group_active_at: assignment.group_active_at.map(Timestamp::as_millis),
        stream_opened_at: Some(assignment.opened_at.as_millis()),
    }
}

const fn phase(phase: Phase) -> v1::GroupPhase {
    match phase {
        Phase::Empty => v1::GroupPhase::Empty,
        Phase::Assigning => v1::GroupPhase::Assigning,
        Phase::Reconciling => v1::GroupPhase::Reconciling,
        Phase::Stable => v1::GroupPhase::Stable,
    }
}

fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Takes messages until a response with `bytes` other bytes is full. Returns whether there are
/// more.
pub(crate) fn page<M: Message>(bytes: usize, messages: impl Iterator<Item = M>) -> (Vec<M>, bool) {
    let (mut bytes, mut taken) = (bytes, Vec::new());
    for message in messages {
        if bytes >= limits::GROUP_RESPONSE_BYTES && !taken.is_empty() {
            return (taken, true);
        }
        bytes += message.encoded_len();
        taken.push(message);
    }
    (taken, false)
}

/// Lists the groups with names after `after`.
pub(super) fn list(mut list: GroupList, after: &str) -> v1::ListGroupsResponse {
    list.groups.retain(|group| group.group.as_str() > after);
    list.groups.sort_by(|one, other| one.group.cmp(&other.group));
    let groups = list.groups.into_iter().map(|group| v1::ListedGroup {
        group: group.group.to_string(),
        phase: phase(group.phase).into(),
        members: count(group.members),
        offsets: count(group.offsets),
    });
    let (groups, more) = page(0, groups);
    v1::ListGroupsResponse {
        groups,
        shards: list.shards.into_iter().map(PartitionId::get).collect(),
        shard_count: count(list.shard_count),
        more,
    }
}

/// Describes a group. With `after`, only its partitions after this one.
pub(super) fn description(
    group: &GroupDescription,
    coordinator: Option<v1::Node>,
    after: Option<TopicPartition>,
) -> v1::DescribeGroupResponse {
    let lag = group.lag();
    let mut room = limits::SUBSCRIPTIONS_BYTES;
    let members = group.members.iter().filter(|_| after.is_none());
    let members: Vec<_> =
        members.map(|member| described_member(group, member, &mut room)).collect();
    let rest = group.partitions.iter().filter(|found| Some(found.partition) > after);
    let reasons = if after.is_none() { first_reasons(group) } else { Vec::new() };
    let bytes = members.iter().map(Message::encoded_len);
    let bytes = bytes.chain(reasons.iter().map(Message::encoded_len)).sum();
    let (partitions, more) = page(bytes, rest.map(|found| described_partition(group, found)));
    v1::DescribeGroupResponse {
        group: group.group.to_string(),
        phase: phase(group.phase).into(),
        epoch: group.epoch.get(),
        fence: group.fence.get(),
        coordinator,
        shard: group.shard.get(),
        members,
        partitions,
        reasons,
        lag_records: lag.records,
        lag_ms_max: lag.millis,
        more,
    }
}

/// Returns the reasons about the whole group, and the first ones about single partitions. Each
/// partition has its own reason, too.
fn first_reasons(group: &GroupDescription) -> Vec<v1::Reason> {
    let mut partitions = 0;
    let first = group.reasons.iter().filter(|found| {
        partitions += usize::from(found.partition().is_some());
        found.partition().is_none() || partitions <= limits::PARTITION_REASONS
    });
    first.map(|found| reason(group, found)).collect()
}

/// Describes a member. Takes the bytes of its topics' names from `room`, and omits those that
/// exceed it.
fn described_member(
    group: &GroupDescription,
    found: &MemberDescription,
    room: &mut usize,
) -> v1::GroupMember {
    let member = &found.member;
    let names = &member.subscription.names;
    let topics = names.iter().take_while(|name| {
        *room = room.saturating_sub(name.len());
        *room > 0
    });
    let topics: Vec<String> = topics.map(ToString::to_string).collect();
    let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let text = |text: &std::sync::Arc<str>| text.to_string();
    let partitions = |of: &[TopicPartition]| {
        of.iter().map(|partition| partition_to_wire(&group.names, *partition)).collect()
    };
    v1::GroupMember {
        member_id: found.id.to_string(),
        instance_id: member.instance.as_ref().map(ToString::to_string).unwrap_or_default(),
        client: member.client.to_string(),
        rack: member.rack.to_string(),
        topics_omitted: count(names.len() - topics.len()),
        subscription: Some(v1::Subscription {
            topics,
            pattern: member.subscription.pattern.as_ref().map(text).unwrap_or_default(),
        }),
        epoch: member.epoch.get(),
        session_ms: member.session_ms,
        revocation_ms: member.revocation_ms,
        away: member.away,
        granted: partitions(&found.granted),
        revoked: partitions(&found.revoked),
        heard_ago_ms: found.session.map(|(heard, _)| millis(heard)),
        expires_in_ms: found.session.map(|(_, left)| millis(left)),
    }
}

fn described_partition(group: &GroupDescription, found: &GroupPartition) -> v1::GroupPartition {
    let id = |id: &Option<MemberId>| id.as_ref().map(ToString::to_string).unwrap_or_default();
    let unknown = || v1::Reason {
        code: "no-leader".to_owned(),
        text: "the leader of the partition did not respond".to_owned(),
    };
    v1::GroupPartition {
        partition: Some(partition_to_wire(&group.names, found.partition)),
        holder: id(&found.holder),
        target: id(&found.target),
        committed: found.committed.as_ref().map(committed),
        log_start_offset: found.bounds.map(|(start, _)| start.get()),
        high_watermark: found.bounds.map(|(_, end)| end.get()),
        lag_records: found.lag.map(|lag| lag.records),
        lag_ms: found.lag.map(|lag| lag.millis),
        reason: Some(found.reason.as_ref().map_or_else(unknown, |found| reason(group, found))),
    }
}

fn reason(group: &GroupDescription, found: &Reason) -> v1::Reason {
    v1::Reason { code: found.code().to_owned(), text: group.say(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_of_many_stalled_partitions_fit_the_default_limit_of_grpc_clients() {
        let id =
            |number| TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(number) };
        let stalled = (0..100_000).map(|number| {
            let (holder, committed) = (MemberId::new("m").unwrap(), Offset::ZERO);
            Reason::Stalled { partition: id(number), holder, committed, lag: 1, for_ms: 1 }
        });
        let group = GroupDescription {
            group: GroupName::new("g").unwrap(),
            phase: Phase::Stable,
            epoch: Default::default(),
            fence: Default::default(),
            shard: PartitionId::new(0),
            members: Vec::new(),
            partitions: Vec::new(),
            reasons: stalled.chain([Reason::TargetDue]).collect(),
            names: [(TopicId::NIL, "t".repeat(249))].into(),
        };
        let first = description(&group, None, None);
        assert!(first.encoded_len() < 4 << 20);
        assert_eq!(first.reasons.last().unwrap().code, "target-due");
        assert_eq!(description(&group, None, Some(id(0))).reasons, []);
    }
}
