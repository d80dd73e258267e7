//! The anomalies that the checker looks for.

use thiserror::Error;

use crate::history::{Key, OpId, Process, Value};

/// A violation of the guarantees of a replicated log. Offsets, indexes and times are those of the
/// history. In a pair of offsets or operations, the earlier one comes first.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the fields are named in each variant's message")]
pub enum Anomaly {
    /// One offset has several values.
    #[error("key {key}: offset {offset} holds value {first} and value {second}")]
    InconsistentOffset { key: Key, offset: u64, first: Value, second: Value },
    /// One value has several offsets.
    #[error("key {key}: value {value} is at offsets {first} and {second}")]
    Duplicate { key: Key, value: Value, first: u64, second: u64 },
    /// A stored value was never read, although a later one was.
    #[error(
        "key {key}: value {value} of {op}, stored at offset {offset}, was never read, although \
         readers reached offset {bound}"
    )]
    LostWrite { key: Key, value: Value, offset: u64, op: OpId, bound: u64 },
    /// A value was read although its send failed (G1a).
    #[error("key {key}: value {value} of {send}, which failed, was read by {poll} at {offset}")]
    AbortedRead { key: Key, value: Value, offset: u64, send: OpId, poll: OpId },
    /// A value was read before it was sent.
    #[error("key {key}: value {value} was read by {poll} at {offset} before {send} sent it")]
    PrecommittedRead { key: Key, value: Value, offset: u64, send: OpId, poll: OpId },
    /// A value was read that no client had sent.
    #[error("key {key}: value {value}, read by {poll} at offset {offset}, was never sent")]
    Invented { key: Key, value: Value, offset: u64, poll: OpId },
    /// A value was acknowledged at one offset and read at another.
    #[error(
        "key {key}: value {value} of {send} was acknowledged at offset {acknowledged}, but {poll} \
         read it at offset {offset}"
    )]
    Contradicted { key: Key, value: Value, acknowledged: u64, send: OpId, offset: u64, poll: OpId },
    /// An acknowledged value was never read, although everything was read at the end.
    #[error("key {key}: value {value} of {op} was acknowledged at {offset:?} but never read")]
    Unseen { key: Key, value: Value, offset: Option<u64>, op: OpId },
    /// The offsets that were read have a gap, although this log has none.
    #[error("key {key}: {poll} of process {process} read offset {found} instead of {expected}")]
    OffsetGap { key: Key, process: Process, poll: OpId, expected: u64, found: u64 },
    /// Two successive polls of a process skipped a record.
    #[error("key {key}: process {process} read {last} in {before} and then {next} in {poll}")]
    PollSkip {
        key: Key,
        process: Process,
        before: OpId,
        last: u64,
        poll: OpId,
        next: u64,
        /// Whether the process reads as a member of a group. Rebalancing then explains the anomaly.
        is_subscribed: bool,
    },
    /// A poll of a process started before the end of its previous poll.
    #[error("key {key}: process {process} read {last} in {before} and then {next} again in {poll}")]
    NonmonotonicPoll {
        key: Key,
        process: Process,
        before: OpId,
        last: u64,
        poll: OpId,
        next: u64,
        /// Whether the process reads as a member of a group. Rebalancing then explains the anomaly.
        is_subscribed: bool,
    },
    /// One poll skipped a record.
    #[error("key {key}: {poll} returned offset {last} and then {next}")]
    IntPollSkip { key: Key, poll: OpId, last: u64, next: u64 },
    /// One poll returned records in the wrong order.
    #[error("key {key}: {poll} returned offset {last} and then {next} again")]
    IntNonmonotonicPoll { key: Key, poll: OpId, last: u64, next: u64 },
    /// The values of one send are stored in the wrong order.
    #[error("key {key}: {op} sent the value at offset {last} before the one at {next}")]
    IntNonmonotonicSend { key: Key, op: OpId, last: u64, next: u64 },
    /// Other values are stored between the values of one send. This is allowed.
    #[error("key {key}: the values of {op} at offsets {last} and {next} have others between them")]
    IntSendSkip { key: Key, op: OpId, last: u64, next: u64 },
    /// The values of two successive sends of a process are stored in the wrong order.
    #[error(
        "key {key}: process {process} sent the value at offset {last} in {before}, but then the one \
         at {next} in {op}"
    )]
    NonmonotonicSend { key: Key, process: Process, before: OpId, last: u64, op: OpId, next: u64 },
    /// A record was read above the high watermark that was reported to clients.
    #[error("key {key}: {poll} read offset {offset} while the high watermark was {high_watermark}")]
    ReadAboveHighWatermark { key: Key, poll: OpId, offset: u64, high_watermark: u64 },
    /// The high watermark decreased for one observer.
    #[error("key {key}: observer {observer} saw the high watermark at {before}, then {after}")]
    HighWatermarkRegressed { key: Key, observer: u32, before: u64, after: u64 },
    /// The log start decreased for one observer.
    #[error("key {key}: observer {observer} saw the log start at {before}, then {after}")]
    LogStartRegressed { key: Key, observer: u32, before: u64, after: u64 },
    /// The leader epoch decreased for one observer.
    #[error("key {key}: observer {observer} saw the leader epoch at {before}, then {after}")]
    LeaderEpochRegressed { key: Key, observer: u32, before: u64, after: u64 },
    /// A lower leader epoch acknowledged a higher offset.
    #[error(
        "key {key}: {op} was acknowledged at offset {offset} by epoch {epoch}, but an earlier \
         offset by epoch {before}"
    )]
    AckEpochRegressed { key: Key, op: OpId, offset: u64, epoch: u64, before: u64 },
    /// Two replicas have different data at the same committed index.
    #[error("key {key}: replicas {first} and {second} differ at the committed index {index}")]
    ReplicasDiffer { key: Key, index: u64, first: u64, second: u64 },
    /// A replica lacks a committed entry between its first and its last one.
    #[error("key {key}: replica {replica} has no entry at the committed index {index}")]
    ReplicaHole { key: Key, replica: u64, index: u64 },
    /// Two replicas, or two entries of one replica, disagree about the offset of an index.
    #[error(
        "key {key}: index {index} has offset {base} on replica {replica}, but {expected} on \
         replica {other}"
    )]
    OffsetMapDiffers { key: Key, index: u64, replica: u64, base: u64, other: u64, expected: u64 },
    /// A group's committed offset decreased within a generation (g1).
    #[error("group {group}, key {key}: the committed offset was {before}, then {after}")]
    GroupOffsetRegressed { group: u32, key: Key, before: u64, after: u64 },
    /// A group's committed offset is beyond the end of the log (g2).
    #[error("group {group}, key {key}: offset {offset} is committed, but the log ends at {end}")]
    GroupOffsetPastEnd { group: u32, key: Key, offset: u64, end: u64 },
    /// A commit of an old generation was accepted (g3).
    #[error(
        "group {group}, key {key}: member {member} committed {offset} in generation {generation} \
         after generation {current} had started"
    )]
    FencedCommitAccepted {
        group: u32,
        key: Key,
        member: u32,
        offset: u64,
        generation: u64,
        current: u64,
    },
    /// Two members owned a key in the same generation (g4).
    #[error("group {group}, key {key}: members {first} and {second} own it in {generation}")]
    TwoOwners { group: u32, key: Key, generation: u64, first: u32, second: u32 },
    /// A new coordinator lost an accepted commit (g5).
    #[error(
        "group {group}, key {key}: {committed} was committed, but a new coordinator has {found:?}"
    )]
    CommitForgotten { group: u32, key: Key, committed: u64, found: Option<u64> },
    /// An offset was committed although an earlier record was never delivered to a member (g6).
    #[error("group {group}, key {key}: {committed} is committed, but {offset} was never delivered")]
    NeverDelivered { group: u32, key: Key, committed: u64, offset: u64 },
    /// The sequence numbers of a producer have a gap (p1).
    #[error(
        "key {key}: producer {producer} in epoch {epoch} has sequence {found} at offset {offset}, \
         expected {expected}"
    )]
    SequenceGap { key: Key, producer: u64, epoch: u32, offset: u64, expected: u32, found: u32 },
    /// A producer's batch is stored twice (p2).
    #[error(
        "key {key}: producer {producer} in epoch {epoch} has sequence {sequence} at offsets \
         {first} and {second}"
    )]
    SequenceRepeated { key: Key, producer: u64, epoch: u32, sequence: u32, first: u64, second: u64 },
    /// The test harness sent the same value twice, so the value cannot be checked.
    #[error("key {key}: the harness sent value {value} in {first} and in {second}")]
    ValueReused { key: Key, value: Value, first: OpId, second: OpId },
}

impl Anomaly {
    /// Returns the anomaly's name. Anomalies known from Jepsen have Jepsen's names.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::InconsistentOffset { .. } => "inconsistent-offsets",
            Self::Duplicate { .. } => "duplicate",
            Self::LostWrite { .. } => "lost-write",
            Self::AbortedRead { .. } => "aborted-read",
            Self::PrecommittedRead { .. } => "precommitted-read",
            Self::Invented { .. } => "invented",
            Self::Contradicted { .. } => "contradicted",
            Self::Unseen { .. } => "unseen",
            Self::OffsetGap { .. } => "offset-gap",
            Self::PollSkip { .. } => "poll-skip",
            Self::NonmonotonicPoll { .. } => "nonmonotonic-poll",
            Self::IntPollSkip { .. } => "int-poll-skip",
            Self::IntNonmonotonicPoll { .. } => "int-nonmonotonic-poll",
            Self::IntNonmonotonicSend { .. } => "int-nonmonotonic-send",
            Self::IntSendSkip { .. } => "int-send-skip",
            Self::NonmonotonicSend { .. } => "nonmonotonic-send",
            Self::ReadAboveHighWatermark { .. } => "read-above-high-watermark",
            Self::HighWatermarkRegressed { .. } => "high-watermark-regressed",
            Self::LogStartRegressed { .. } => "log-start-regressed",
            Self::LeaderEpochRegressed { .. } => "leader-epoch-regressed",
            Self::AckEpochRegressed { .. } => "ack-epoch-regressed",
            Self::ReplicasDiffer { .. } => "replicas-differ",
            Self::ReplicaHole { .. } => "replica-hole",
            Self::OffsetMapDiffers { .. } => "offset-map-differs",
            Self::GroupOffsetRegressed { .. } => "group-offset-regressed",
            Self::GroupOffsetPastEnd { .. } => "group-offset-past-end",
            Self::FencedCommitAccepted { .. } => "fenced-commit-accepted",
            Self::TwoOwners { .. } => "two-owners",
            Self::CommitForgotten { .. } => "commit-forgotten",
            Self::NeverDelivered { .. } => "never-delivered",
            Self::SequenceGap { .. } => "sequence-gap",
            Self::SequenceRepeated { .. } => "sequence-repeated",
            Self::ValueReused { .. } => "value-reused",
        }
    }

    /// Returns whether the anomaly violates a guarantee, given whether producers are idempotent.
    /// The others are only reported.
    #[must_use]
    pub const fn fails(&self, is_idempotent: bool) -> bool {
        match self {
            Self::PollSkip { is_subscribed, .. } | Self::NonmonotonicPoll { is_subscribed, .. } => {
                !*is_subscribed
            }
            Self::IntSendSkip { .. } => false,
            Self::Duplicate { .. } | Self::Contradicted { .. } => is_idempotent,
            _ => true,
        }
    }
}
