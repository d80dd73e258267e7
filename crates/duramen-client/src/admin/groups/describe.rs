//! A coordinator's description of a group.

use std::time::Duration;

use duramen_proto::v1;
use duramen_types::{NodeId, Offset, Term, Timestamp};

use super::{GroupOffset, GroupPhase, NamedPartition};
use crate::ClientError;

/// A group as described by its coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// The name.
    pub group: String,
    /// The phase.
    pub phase: GroupPhase,
    /// Incremented by every change of members, subscriptions or topics.
    pub epoch: u64,
    /// The latest member epoch. Pass it to [`GroupAdmin::reset`](super::GroupAdmin::reset) to
    /// ensure that the group has not changed since.
    pub fence: u64,
    /// The coordinator, if it has reported its id.
    pub coordinator: Option<NodeId>,
    /// The shard that contains the group.
    pub shard: u32,
    /// The members.
    pub members: Vec<GroupMember>,
    /// All partitions that are assigned or have a committed offset.
    pub partitions: Vec<GroupPartition>,
    /// Why the group makes no progress; empty if no obstacle is known.
    pub reasons: Vec<GroupReason>,
    /// Total lag in records, over all partitions with a known lag.
    pub lag_records: u64,
    /// The longest time that an unread record has been waiting.
    pub lag_max: Duration,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// Its id.
    pub member_id: String,
    /// Its instance id, if it is a static member.
    pub instance_id: Option<String>,
    /// The name of the program.
    pub client: String,
    /// Its rack or zone.
    pub rack: String,
    /// Its subscription. The coordinator may leave out some of the topics.
    pub subscription: GroupSubscription,
    /// Number of subscribed topics that were left out.
    pub topics_omitted: u32,
    /// Its epoch.
    pub epoch: u64,
    /// Its session timeout.
    pub session: Duration,
    /// How long it may take to return a revoked partition.
    pub revocation: Duration,
    /// Whether it is a static member that left temporarily.
    pub away: bool,
    /// The partitions that it may read.
    pub granted: Vec<NamedPartition>,
    /// The partitions that it has to return.
    pub revoked: Vec<NamedPartition>,
    /// Time since the coordinator last heard from it.
    pub heard_ago: Option<Duration>,
    /// Time until its session expires.
    pub expires_in: Option<Duration>,
}

/// The topics that a member wants to read: topics by name, even if they do not exist yet, and
/// topics whose whole name matches a regular expression.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSubscription {
    /// The names of the topics.
    pub topics: Vec<String>,
    /// A regular expression in the syntax of the `regex` crate, at most 1,000 bytes.
    pub pattern: Option<String>,
}

impl GroupSubscription {
    /// Subscribes to these topics.
    #[must_use]
    pub fn topics<S: Into<String>>(topics: impl IntoIterator<Item = S>) -> Self {
        Self { topics: topics.into_iter().map(Into::into).collect(), pattern: None }
    }

    /// Subscribes to all topics whose whole name matches.
    pub fn pattern(pattern: impl Into<String>) -> Self {
        Self { topics: Vec::new(), pattern: Some(pattern.into()) }
    }

    pub(crate) fn validate(&self) -> Result<(), ClientError> {
        if self.topics.is_empty() && self.pattern.as_deref().is_none_or(str::is_empty) {
            let rule = "name at least one topic or a pattern";
            return Err(ClientError::InvalidOption { option: "subscription", rule });
        }
        Ok(())
    }

    pub(crate) fn to_wire(&self) -> v1::Subscription {
        let pattern = self.pattern.clone().unwrap_or_default();
        v1::Subscription { topics: self.topics.clone(), pattern }
    }
}

/// A partition of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPartition {
    /// The partition.
    pub partition: NamedPartition,
    /// The member that reads it, if any.
    pub holder: Option<String>,
    /// The member that is intended to read it, if any.
    pub target: Option<String>,
    /// The committed offset, if any.
    pub committed: Option<CommittedOffset>,
    /// The first retained offset, if the partition's leader responded.
    pub log_start_offset: Option<Offset>,
    /// The offset after the last readable record, if the partition's leader responded.
    pub high_watermark: Option<Offset>,
    /// Number of records that the group has not read yet.
    pub lag_records: Option<u64>,
    /// Time since the first of them was appended; zero if there is none.
    pub lag: Option<Duration>,
    /// Why the partition makes no progress, or that there is no obstacle.
    pub reason: Option<GroupReason>,
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset that the group will read.
    pub offset: Offset,
    /// Leader epoch of the record before it; zero means unknown.
    pub leader_epoch: Term,
    /// Text that the client stored with the offset.
    pub metadata: String,
    /// The coordinator's time of the commit.
    pub committed_at: Timestamp,
}

/// Why a group, member or partition makes no progress, or that there is no obstacle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReason {
    /// A code for programs, such as `no-members`, `waits-for-revocation` or `reading`.
    pub code: String,
    /// A human-readable explanation on one line.
    pub text: String,
}

impl GroupDescription {
    pub(crate) fn from_wire(wire: v1::DescribeGroupResponse) -> Result<Self, ClientError> {
        let phase = wire.phase().into();
        let members = wire.members.into_iter().map(GroupMember::from_wire);
        let partitions = wire.partitions.into_iter().map(GroupPartition::from_wire);
        Ok(Self {
            group: wire.group,
            phase,
            epoch: wire.epoch,
            fence: wire.fence,
            coordinator: wire.coordinator.map(|node| NodeId::new(node.id)),
            shard: wire.shard,
            members: members.collect::<Result<_, _>>()?,
            partitions: partitions.collect::<Result<_, _>>()?,
            reasons: wire.reasons.into_iter().filter_map(reason).collect(),
            lag_records: wire.lag_records,
            lag_max: Duration::from_millis(wire.lag_ms_max),
        })
    }

    /// Whether the group is certainly as a reset to this offset would leave it.
    pub(super) fn is_reset_to(&self, asked: &GroupOffset) -> bool {
        let same = |found: &NamedPartition| {
            let id = asked.partition.topic_id;
            found.partition == asked.partition.partition
                && (found.topic_id == id || (id.is_nil() && found.topic == asked.partition.topic))
        };
        let Some(found) = self.partitions.iter().find(|found| same(&found.partition)) else {
            return false;
        };
        // A member may have committed the same offset itself, and read on from there.
        if found.holder.is_some() {
            return false;
        }
        let committed = found.committed.as_ref();
        committed.is_some_and(|it| it.offset == asked.offset && it.metadata == asked.metadata)
    }
}

impl GroupMember {
    fn from_wire(wire: v1::GroupMember) -> Result<Self, ClientError> {
        let named = |wire: Vec<v1::TopicPartition>| {
            wire.iter().map(NamedPartition::from_wire).collect::<Result<Vec<_>, _>>()
        };
        let subscription = wire.subscription.unwrap_or_default();
        Ok(Self {
            member_id: wire.member_id,
            instance_id: some(wire.instance_id),
            client: wire.client,
            rack: wire.rack,
            subscription: GroupSubscription {
                topics: subscription.topics,
                pattern: some(subscription.pattern),
            },
            topics_omitted: wire.topics_omitted,
            epoch: wire.epoch,
            session: Duration::from_millis(wire.session_ms.into()),
            revocation: Duration::from_millis(wire.revocation_ms.into()),
            away: wire.away,
            granted: named(wire.granted)?,
            revoked: named(wire.revoked)?,
            heard_ago: wire.heard_ago_ms.map(Duration::from_millis),
            expires_in: wire.expires_in_ms.map(Duration::from_millis),
        })
    }
}

impl GroupPartition {
    fn from_wire(wire: v1::GroupPartition) -> Result<Self, ClientError> {
        Ok(Self {
            partition: NamedPartition::from_wire(&wire.partition.unwrap_or_default())?,
            holder: some(wire.holder),
            target: some(wire.target),
            committed: wire.committed.map(CommittedOffset::from),
            log_start_offset: wire.log_start_offset.map(Offset::new),
            high_watermark: wire.high_watermark.map(Offset::new),
            lag_records: wire.lag_records,
            lag: wire.lag_ms.map(Duration::from_millis),
            reason: wire.reason.and_then(reason),
        })
    }
}

impl From<v1::CommittedOffset> for CommittedOffset {
    fn from(wire: v1::CommittedOffset) -> Self {
        Self {
            offset: Offset::new(wire.offset),
            leader_epoch: Term::new(wire.leader_epoch),
            metadata: wire.metadata,
            committed_at: Timestamp::from_millis(wire.committed_at),
        }
    }
}

/// Converts an empty text to `None`.
fn some(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn reason(wire: v1::Reason) -> Option<GroupReason> {
    let reason = GroupReason { code: wire.code, text: wire.text };
    Some(reason).filter(|reason| !reason.code.is_empty())
}
