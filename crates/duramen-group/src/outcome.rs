//! The results of commands: an outcome or a refusal, which are the same on every node, and the
//! effects for the coordinator.

use duramen_transaction::{Reply, TransactionError};
use duramen_types::{ErrorKind, MetadataIndex, Offset, TopicPartition};

use crate::command::ExpiryCause;
use crate::epoch::{GroupEpoch, MemberEpoch};
use crate::name::{GroupName, MemberId};

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The outcome.
    pub outcome: Outcome,
    /// The tasks for the coordinator; other replicas ignore them. A later coordinator can derive
    /// them from the state.
    pub effects: Vec<Effect>,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The member has joined, now or by an earlier attempt.
    Joined {
        /// The member's epoch.
        epoch: MemberEpoch,
    },
    /// The member has the new subscription, now or by an earlier attempt.
    Subscribed {
        /// The member's epoch.
        epoch: MemberEpoch,
    },
    /// The member has left, now or by an earlier attempt.
    Left,
    /// The member was removed.
    Expired,
    /// The partitions that the member released are free.
    Acknowledged {
        /// Partitions that this command freed.
        freed: u32,
    },
    /// The subscriptions are resolved.
    Resolved {
        /// The resulting group epoch.
        epoch: GroupEpoch,
    },
    /// The target assignment is set.
    Assigned {
        /// The number of partitions that still have a holder other than their target.
        moving: u32,
    },
    /// The offsets are committed, except for the rejected ones.
    Committed {
        /// The rejected partitions with their reasons.
        refused: Vec<(TopicPartition, Refusal)>,
    },
    /// The offsets are set.
    Reset {
        /// The resulting fence.
        fence: MemberEpoch,
    },
    /// The offsets are deleted, except for the rejected ones.
    OffsetsDeleted {
        /// The rejected partitions with their reasons.
        refused: Vec<(TopicPartition, Refusal)>,
    },
    /// The group is deleted.
    Deleted,
    /// The offsets of the topics are removed.
    TopicsForgotten {
        /// The number of removed offsets.
        offsets: u64,
    },
    /// The shard's clock was set back.
    ClockCorrected,
    /// The result of a change of a transaction.
    Transaction(Result<Reply, TransactionError>),
    /// The command was rejected and has changed nothing.
    Refused(Refusal),
}

/// Why a command, or one partition of it, was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The group does not exist.
    #[error("the group does not exist")]
    UnknownGroup,
    /// The member does not exist or is away: it has left, expired or was taken over.
    #[error("the member has left or expired, or another process has taken over its instance id")]
    UnknownMember,
    /// The epoch is outdated or invalid.
    #[error("the member's epoch is {current}; retry after applying the current assignment")]
    WrongEpoch {
        /// The member's epoch.
        current: MemberEpoch,
    },
    /// The member does not hold the partition, or received it after the given epoch.
    #[error("the member does not hold the partition, or did not hold it at the given epoch")]
    NotHeld,
    /// The committed offset is higher.
    #[error("offset {committed} is already committed; only a reset can lower it")]
    Behind {
        /// The committed offset.
        committed: Offset,
    },
    /// The group has changed since the caller read its offsets.
    #[error("the group has changed and its fence is now {fence}; read its offsets again")]
    GroupChanged {
        /// The fence.
        fence: MemberEpoch,
    },
    /// The group has members.
    #[error("the group has members")]
    HasMembers,
    /// A member holds the partition or will receive it.
    #[error("a member of the group reads the partition")]
    PartitionInUse,
    /// The group is not idle.
    #[error("the group is not idle")]
    NotIdle,
    /// The metadata was read at an older index than the known metadata.
    #[error("the metadata is older than the known index {known}")]
    StaleMetadata {
        /// The known index.
        known: MetadataIndex,
    },
    /// The target assignment was computed for another group epoch.
    #[error("the target assignment does not belong to the current group epoch {current}")]
    StaleTarget {
        /// The current group epoch.
        current: GroupEpoch,
    },
    /// The target assignment contains a partition twice, or one that its member does not subscribe
    /// to.
    #[error("the target assignment has a repeated partition or one without a subscription")]
    BadTarget,
    /// A topic without its number of partitions.
    #[error("the number of partitions of a topic is missing")]
    BadResolution,
    /// The member has already joined with another instance id.
    #[error("the member has joined with another instance id")]
    OtherInstance,
    /// A string is too long.
    #[error("the {field} is too long")]
    TooLong {
        /// The string.
        field: Text,
    },
    /// A timeout is out of range.
    #[error("the session or revocation timeout is out of range")]
    BadTime,
    /// A limit is exceeded.
    #[error("there are too many {what}")]
    TooMany {
        /// The limited items.
        what: Bound,
    },
}

/// A string with a maximum length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Text {
    /// The metadata of an offset.
    OffsetMetadata,
    /// A name or pattern, or the number of names.
    Subscription,
    /// The client's name or its rack.
    Label,
}

impl std::fmt::Display for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::OffsetMetadata => "metadata of an offset",
            Self::Subscription => "subscription",
            Self::Label => "client name or rack",
        })
    }
}

/// Items that are limited in number; see `limits.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// Groups per shard.
    Groups,
    /// Members per group.
    Members,
    /// Members per shard.
    ShardMembers,
    /// Topics per group.
    Topics,
    /// Partitions per group.
    Partitions,
    /// Committed offsets per group.
    Offsets,
    /// Committed offsets per shard.
    ShardOffsets,
    /// Bytes of strings per shard.
    ShardText,
    /// Partitions that the groups of the shard read.
    ShardPartitions,
    /// Topic names in the subscriptions of a group.
    Names,
}

impl std::fmt::Display for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Groups => "groups",
            Self::Members => "members in the group",
            Self::ShardMembers => "members in the shard",
            Self::Topics => "topics in the group",
            Self::Partitions => "partitions in the group",
            Self::Offsets => "committed offsets in the group",
            Self::ShardOffsets => "committed offsets in the shard",
            Self::ShardText => "names and metadata in the shard",
            Self::ShardPartitions => "partitions read by the groups of the shard",
            Self::Names => "topic names in the subscriptions of the group",
        })
    }
}

impl Refusal {
    /// Returns how the caller can handle the refusal.
    #[must_use]
    pub const fn kind(self) -> ErrorKind {
        match self {
            Self::StaleMetadata { .. } | Self::StaleTarget { .. } | Self::NotIdle => {
                ErrorKind::Retry
            }
            Self::UnknownMember
            | Self::WrongEpoch { .. }
            | Self::NotHeld
            | Self::Behind { .. }
            | Self::GroupChanged { .. } => ErrorKind::Fenced,
            Self::UnknownGroup
            | Self::HasMembers
            | Self::PartitionInUse
            | Self::BadTarget
            | Self::BadResolution
            | Self::OtherInstance
            | Self::TooLong { .. }
            | Self::BadTime
            | Self::TooMany { .. } => ErrorKind::Invalid,
        }
    }
}

/// A task for the coordinator after a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Look up the group's subscriptions in the metadata and propose the resolution.
    ResolutionDue {
        /// The group.
        group: GroupName,
    },
    /// Compute a target assignment and propose it.
    TargetDue {
        /// The group.
        group: GroupName,
    },
    /// Start a session for the new member.
    MemberJoined {
        /// The group.
        group: GroupName,
        /// The member.
        member: MemberId,
    },
    /// Send the member its assignment, and start a timer if it has to release partitions.
    AssignmentChanged {
        /// The group.
        group: GroupName,
        /// The member.
        member: MemberId,
    },
    /// Notify the member that it was removed, and end its session.
    MemberRemoved {
        /// The group.
        group: GroupName,
        /// The member.
        member: MemberId,
        /// The reason.
        reason: Removal,
    },
    /// The group was removed.
    GroupRemoved {
        /// The group.
        group: GroupName,
    },
}

/// Why a member was removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It has left.
    Left,
    /// It has expired.
    Expired(ExpiryCause),
    /// Another process has taken over its instance id.
    TakenOver,
}
