//! The commands in the log of a group shard. Each entry contains one command with its time and all
//! random values.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_types::{
    FeatureLevel, MetadataIndex, Offset, Term, Timestamp, TopicId, TopicPartition,
};

use crate::classic::Generation;
use crate::epoch::{GroupEpoch, MemberEpoch};
use crate::name::{GroupName, InstanceId, MemberId};
use crate::subscription::{Resolution, Subscription};
use crate::transactions::TransactionChange;

/// A change to the groups of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The coordinator's wall clock time. When commands are applied, time never goes back: an
    /// earlier time is replaced with the latest one.
    pub at: Timestamp,
    /// The change.
    pub change: Change,
}

impl Command {
    /// The feature level that the cluster must have before the command may be proposed.
    #[must_use]
    pub const fn needs(&self) -> FeatureLevel {
        match &self.change {
            Change::Group {
                action:
                    Action::SetGeneration(_)
                    | Action::MoveMembers(_)
                    | Action::SetAssignor(_)
                    | Action::ClearOffsets { .. }
                    | Action::Commit {
                        committer: Committer::Classic { .. } | Committer::Consumer { .. },
                        ..
                    },
                ..
            }
            | Change::CorrectClock => FeatureLevel::ONE,
            Change::Transaction(
                TransactionChange::Advance(..)
                | TransactionChange::Coordinate(_, duramen_transaction::Action::Open { .. }),
            ) => FeatureLevel::SIX,
            Change::Transaction(
                TransactionChange::StageAdvance(..)
                | TransactionChange::ExclusiveAdvance(..)
                | TransactionChange::StageInOrder(_),
            ) => FeatureLevel::FOURTEEN,
            Change::Transaction(_) => FeatureLevel::FIVE,
            Change::Group { .. } | Change::ForgetTopics { .. } => FeatureLevel::BASE,
        }
    }
}

/// The change of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Changes one group.
    Group {
        /// The group's name.
        group: GroupName,
        /// The action.
        action: Action,
    },
    /// Removes the offsets of deleted topics in all groups.
    ForgetTopics {
        /// The metadata index at which the topics no longer existed. Older resolutions are rejected
        /// from now on.
        index: MetadataIndex,
        /// The ids of the topics, which are never reused.
        topics: Vec<TopicId>,
    },
    /// Sets the shard's clock back to the command's time, after a coordinator with a wrong clock
    /// has moved it into the future. Idle groups would otherwise not expire until then.
    CorrectClock,
    /// Changes a transaction that the shard coordinates or takes part in.
    Transaction(TransactionChange),
}

/// An action on a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Adds a member, and creates the group if necessary. Repeating it has no effect.
    Join(Join),
    /// Changes a member's subscription.
    Subscribe {
        /// The member.
        member: MemberId,
        /// The member's epoch, which must be the current one.
        epoch: MemberEpoch,
        /// The new subscription.
        subscription: Subscription,
    },
    /// Removes a member that leaves, and releases its partitions.
    Leave {
        /// The member.
        member: MemberId,
        /// The member's epoch.
        epoch: MemberEpoch,
        /// Whether the static member will return. Its partitions stay assigned for one session
        /// timeout.
        returns: bool,
    },
    /// Removes a member that was silent for too long or did not release revoked partitions in time.
    Expire {
        /// The member.
        member: MemberId,
        /// The member's epoch at that time. The command is rejected if the epoch has changed.
        epoch: MemberEpoch,
        /// The reason.
        cause: ExpiryCause,
    },
    /// Confirms that a member has released the partitions that were revoked at this epoch or
    /// earlier.
    Acknowledge {
        /// The member.
        member: MemberId,
        /// The epoch of the assignment that the member has applied.
        epoch: MemberEpoch,
    },
    /// Updates the topics that match the subscriptions.
    Resolve(Resolution),
    /// Sets the target assignment that was computed for a group epoch.
    Assign {
        /// The group epoch, which must be the current one.
        epoch: GroupEpoch,
        /// The partitions of each member, without duplicates.
        target: BTreeMap<MemberId, Vec<TopicPartition>>,
    },
    /// Replaces the members of a classic group by those of its next generation.
    SetGeneration(Arc<Generation>),
    /// Ends the classic protocol. The members of this generation stay in the group, and hold their
    /// partitions until the coordinator revokes them.
    MoveMembers(Arc<Generation>),
    /// Selects an assignor by its name, until the group has no members.
    SetAssignor(Box<str>),
    /// Removes committed offsets for a Kafka client that may commit them.
    ClearOffsets {
        /// The client.
        committer: Committer,
        /// The partitions.
        partitions: Vec<TopicPartition>,
    },
    /// Commits offsets. A commit never lowers an offset, except in classic groups.
    Commit {
        /// The committer.
        committer: Committer,
        /// The offsets.
        offsets: Vec<OffsetCommit>,
    },
    /// Sets offsets, even to lower ones, and rejects earlier commits: see `Group::reset`.
    Reset {
        /// Expected fence. The command is rejected if the group has a newer one; `None` skips the
        /// check.
        fence: Option<MemberEpoch>,
        /// The offsets.
        offsets: Vec<OffsetCommit>,
    },
    /// Deletes the offsets of partitions without an owner.
    DeleteOffsets {
        /// The partitions.
        partitions: Vec<TopicPartition>,
    },
    /// Deletes a group without members.
    Delete,
    /// Deletes a group that had no members and no commits for this time.
    Retire {
        /// The time in milliseconds.
        idle_ms: u64,
    },
}

/// A new member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The member's id. It is random and never reused.
    pub member: MemberId,
    /// The instance id of a static member, which replaces the previous member with the same
    /// instance id.
    pub instance: Option<InstanceId>,
    /// The client's name, for information only; may be empty.
    pub client: Box<str>,
    /// The member's rack; may be empty.
    pub rack: Box<str>,
    /// The member's subscription.
    pub subscription: Subscription,
    /// Session timeout in milliseconds: the member is removed after this time without a heartbeat.
    pub session_ms: u32,
    /// Revocation timeout in milliseconds: the member is removed if it does not release a partition
    /// within this time.
    pub revocation_ms: u32,
}

/// Why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryCause {
    /// Its session timeout expired.
    Session,
    /// It did not release its revoked partitions in time.
    Revocation,
}

/// The origin of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committer {
    /// A member that has owned the partitions since this epoch or earlier.
    Member {
        /// The member.
        member: MemberId,
        /// The member's epoch.
        epoch: MemberEpoch,
    },
    /// A consumer outside the group, while the group has no members.
    Standalone {
        /// The fence that the consumer received with the offsets. The commit is rejected if the
        /// group has a newer one. `None` skips the check and creates the group if necessary.
        fence: Option<MemberEpoch>,
    },
    /// A member that uses Kafka's consumer protocol (KIP-848). It may lower offsets, and commit
    /// those of partitions that it does not own.
    Consumer {
        /// The member.
        member: MemberId,
        /// The member's epoch.
        epoch: MemberEpoch,
    },
    /// A client of the classic protocol. It may lower offsets.
    Classic {
        /// The generation of the member, which must be the current one; `None` for a client outside
        /// the group, while the group has no members.
        generation: Option<u32>,
    },
}

/// An offset to commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetCommit {
    /// The partition.
    pub partition: TopicPartition,
    /// The next offset that the group will read.
    pub offset: Offset,
    /// The leader epoch of the previous record, if known.
    pub leader_epoch: Option<Term>,
    /// Additional data from the client; may be empty.
    pub metadata: Box<str>,
}
