//! Errors of the broker. Each listener maps them to its own protocol.

mod code;

use std::time::Duration;

use duramen_auth::{Operation, Resource, ResourceKind};
use duramen_group::Refusal as GroupRefusal;
use duramen_group::classic::ClassicError;
use duramen_metadata::{
    FinalizeError, Node, Outcome, PlanError, Refusal, RemoveError, ReplaceError,
};
use duramen_node::{MetadataError, NotServing};
use duramen_queue::QueueError;
use duramen_raft::{ProposeError, Sickness};
use duramen_record::BatchError;
use duramen_transaction::TransactionError;
use duramen_types::{
    ErrorKind, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Term, TopicId,
};

use crate::limits;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The object store has failed, or an object is damaged.
    #[error("the tier is not available: {reason}")]
    Tier {
        /// What has failed.
        reason: String,
    },
    /// The node does not belong to a running cluster yet.
    #[error("this node is starting: {reason}")]
    Starting {
        /// What the node is waiting for.
        reason: String,
    },
    /// The node is shutting down.
    #[error("this node is shutting down")]
    ShuttingDown,
    /// A field of the request is invalid.
    #[error("invalid {field}: {rule}")]
    InvalidRequest {
        /// The field.
        field: &'static str,
        /// The rule that the field violates.
        rule: String,
    },
    /// The topic does not exist.
    #[error("topic {name:?} does not exist")]
    UnknownTopic {
        /// The name.
        name: String,
    },
    /// The topic with this name has a different id.
    #[error("topic {name:?} was deleted and created again with id {current}")]
    TopicReplaced {
        /// The name.
        name: String,
        /// The id of the current topic.
        current: TopicId,
    },
    /// The partition does not exist.
    #[error("topic {name:?} has {partitions} partitions, so partition {partition} does not exist")]
    UnknownPartition {
        /// The topic.
        name: String,
        /// The requested partition.
        partition: PartitionId,
        /// The topic's number of partitions.
        partitions: usize,
    },
    /// Another node is the leader.
    #[error("this node is not the leader of the partition{}", led_by(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Box<Node>>,
        /// The term of this information.
        leader_epoch: Term,
    },
    /// The partition currently has no leader.
    #[error("the partition currently has no leader")]
    NoLeader,
    /// A restore is filling the topic.
    #[error("the topic is being restored: wait for `duramen restore`, or run it again")]
    Restoring,
    /// The client's leader epoch differs from the current one.
    #[error("the leader epoch is {current}, not {known}")]
    LeaderEpoch {
        /// The term that the client named.
        known: Term,
        /// The current term.
        current: Term,
    },
    /// A newer stream of the same member has replaced this one.
    #[error("the member has opened a newer stream")]
    StreamReplaced,
    /// This node is sick, and another one should be asked.
    #[error("this node has stepped aside: {0}")]
    SteppedAside(Sickness),
    /// This node's copy of the metadata may lack a new subscriber.
    #[error("could not route the message: this node has not caught up with the metadata")]
    RoutesUnknown,
    /// No majority of the clocks has agreed since this node's start.
    #[error(
        "this call needs the time, and no majority of the nodes' clocks has agreed on it yet: \
         start the missing nodes, or correct the clocks"
    )]
    TimeUnknown,
    /// The metadata group is not available.
    #[error("could not use the metadata: {reason}")]
    MetadataUnavailable {
        /// The reason.
        reason: String,
    },
    /// The operation may or may not have been executed.
    #[error(
        "the outcome is unknown after a timeout; records may be retried with the same sequence number"
    )]
    UnknownOutcome,
    /// The operation timed out without any effect.
    #[error("timed out after {}ms", .0.as_millis())]
    Deadline(Duration),
    /// The offset is outside of the log.
    #[error(
        "offset {offset} is not between {log_start_offset} and {high_watermark}, the ends of the log"
    )]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The first retained offset.
        log_start_offset: Offset,
        /// The offset after the last committed record.
        high_watermark: Offset,
    },
    /// A batch is invalid.
    #[error("invalid batch")]
    Batch(#[from] BatchError),
    /// A record without a key was produced to a compacted topic.
    #[error("the topic is compacted, so every record needs a key")]
    KeyMissing,
    /// A record's timestamp is too far from the node's time.
    #[error("the timestamp {timestamp_ms} is further from the node's time than {key} = {limit_ms}")]
    TimestampOutOfRange {
        /// The record's timestamp.
        timestamp_ms: i64,
        /// The topic's setting.
        key: &'static str,
        /// Its value.
        limit_ms: u64,
    },
    /// A batch is too large.
    #[error("a batch of {bytes} bytes exceeds max.message.bytes = {bytes_max}")]
    TooLarge {
        /// The size of the batch.
        bytes: usize,
        /// The topic's limit.
        bytes_max: usize,
    },
    /// A change exceeds the size of a Raft log entry.
    #[error("the change has {bytes} bytes, but the limit is {bytes_max}: split it")]
    EntryTooLarge {
        /// The size of the change.
        bytes: usize,
        /// The largest entry.
        bytes_max: usize,
    },
    /// A batch has too many records.
    #[error("a batch has {records} records, but the limit is {}", limits::BATCH_RECORDS_MAX)]
    TooManyRecords {
        /// The number of records in its header.
        records: u32,
    },
    /// Batches exceed what any topic can allow.
    #[error(
        "batches of {bytes} bytes exceed the fixed limit of {} for one partition",
        limits::PRODUCE_BYTES_MAX
    )]
    TooLargeForAnyTopic {
        /// The size of the batches.
        bytes: usize,
    },
    /// Batches are too large for nodes of an earlier version.
    #[error(
        "batches of {bytes} bytes need feature level 8, and the limit is {} until then: upgrade \
         all nodes and run `duramen cluster finalize`",
        limits::PRODUCE_BYTES_BEFORE_EIGHT
    )]
    TooLargeForLevel {
        /// The size of the batches.
        bytes: usize,
    },
    /// A record has too many headers for a response with plain records.
    #[error(
        "the record at offset {offset} has {headers} headers, but a response with plain records \
         has room for {} records and headers: read it as a batch",
        limits::PLAIN_ITEMS_MAX
    )]
    TooManyHeaders {
        /// The offset of the record.
        offset: Offset,
        /// The number of headers.
        headers: usize,
    },
    /// The sequence number does not follow the previous one.
    #[error("expected sequence number {expected}, not {found}")]
    OutOfOrderSequence {
        /// The received sequence number.
        found: Sequence,
        /// The expected sequence number.
        expected: Sequence,
    },
    /// The producer has a newer epoch.
    #[error("the producer was fenced by a newer one with epoch {current}")]
    ProducerFenced {
        /// The newer epoch.
        current: ProducerEpoch,
    },
    /// The server has no state of the producer.
    #[error("unknown producer; request a new producer id")]
    UnknownProducer,
    /// The partition has no room for another producer.
    #[error(
        "the partition has reached its limit of {} producers within the last {} minutes: use fewer \
         producers, or try again later",
        duramen_raft::limits::PRODUCERS_MAX,
        duramen_raft::limits::PRODUCER_KEPT.as_secs() / 60
    )]
    TooManyProducers,
    /// The producer id was not allocated, as far as this node knows.
    #[error("producer id {id} was not allocated by this cluster: request one")]
    UnissuedProducer {
        /// The id.
        id: ProducerId,
    },
    /// Too much work is waiting, or other work has interfered. The call can be repeated.
    #[error("the node is too busy for this request: retry, and slow down if this persists")]
    Overloaded,
    /// There is not enough disk space.
    #[error(
        "the disk is nearly full: free space, lower retention.ms or retention.bytes, or add disks"
    )]
    DiskFull,
    /// A queue of the topic accepts no more messages.
    #[error("a queue is full: let its workers catch up, or raise its limit")]
    QueueFull,
    /// The local replica is damaged or lost.
    #[error("the local replica is not available: {reason}")]
    CorruptReplica {
        /// The problem of the replica.
        reason: String,
    },
    /// Stored data could not be read.
    #[error("could not read stored data: {reason}")]
    Storage {
        /// The reason.
        reason: String,
    },
    /// The topic request is invalid.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The move of a replica is invalid.
    #[error(transparent)]
    Replace(#[from] ReplaceError),
    /// The cluster's feature level cannot rise.
    #[error(transparent)]
    Finalize(#[from] FinalizeError),
    /// The node cannot be removed.
    #[error(transparent)]
    Remove(#[from] RemoveError),
    /// The metadata group has rejected the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The consumer group has rejected the command.
    #[error(transparent)]
    Group(GroupRefusal),
    /// A request to a classic group was rejected.
    #[error(transparent)]
    Classic(ClassicError),
    /// A call of a transaction was rejected.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// The queue does not exist.
    #[error("queue {name:?} does not exist")]
    UnknownQueue {
        /// The name.
        name: String,
    },
    /// The queue has rejected the call.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// No worker replied to a request in time.
    #[error("no worker replied within {}ms", .0.as_millis())]
    NoReply(Duration),
    /// A request has become a dead letter, or no queue reads its topic.
    #[error("{0}")]
    NoReplyExpected(String),
    /// The answer of a leader does not fit the call.
    #[error("the partition's leader sent an unexpected answer")]
    UnexpectedAnswer,
    /// The caller is not authorized.
    #[error("user {who:?} has no permission for {operation} on {}", Resource::new(*.kind, .name))]
    Denied {
        /// The caller.
        who: String,
        /// The operation.
        operation: Operation,
        /// The kind of the resource.
        kind: ResourceKind,
        /// The name of the resource.
        name: String,
    },
    /// The caller has no valid identity.
    #[error("authentication failed: {reason}")]
    Unauthenticated {
        /// The reason.
        reason: &'static str,
    },
    /// The node has no users, ACLs or quotas.
    #[error("security is off on this node: start it with --tls-dir")]
    SecurityDisabled,
    /// The user has too many connections to this node.
    #[error("the user has reached the limit of {most} connections to this node")]
    TooManyConnections {
        /// The limit.
        most: usize,
    },
    /// The caller has exceeded a quota. The call had no effect.
    #[error("the quota is exceeded: retry in {}ms", .0.as_millis())]
    Throttled(Duration),
}

fn led_by(leader: &Option<Box<Node>>) -> String {
    leader.as_ref().map_or_else(String::new, |node| format!("; node {} is", node.id))
}

impl BrokerError {
    /// Returns how the caller can handle the error.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Starting { .. }
            | Self::ShuttingDown
            | Self::NotLeader { .. }
            | Self::NoLeader
            | Self::Restoring
            | Self::StreamReplaced
            | Self::Tier { .. }
            | Self::RoutesUnknown
            | Self::TimeUnknown
            | Self::MetadataUnavailable { .. }
            | Self::UnknownOutcome
            | Self::SteppedAside(_)
            | Self::Deadline(_)
            | Self::NoReply(_)
            | Self::NoReplyExpected(_)
            | Self::TooManyProducers
            | Self::UnissuedProducer { .. }
            | Self::Overloaded
            | Self::TooManyConnections { .. }
            | Self::Throttled(_)
            | Self::QueueFull
            | Self::DiskFull => ErrorKind::Retry,
            Self::TopicReplaced { .. }
            | Self::LeaderEpoch { .. }
            | Self::Classic(_)
            | Self::ProducerFenced { .. }
            | Self::UnknownProducer
            | Self::OutOfOrderSequence { .. } => ErrorKind::Fenced,
            Self::CorruptReplica { .. } => ErrorKind::Corrupt,
            Self::Storage { .. } | Self::UnexpectedAnswer => ErrorKind::Fatal,
            Self::InvalidRequest { .. }
            | Self::UnknownTopic { .. }
            | Self::UnknownQueue { .. }
            | Self::UnknownPartition { .. }
            | Self::OffsetOutOfRange { .. }
            | Self::Batch(_)
            | Self::KeyMissing
            | Self::TimestampOutOfRange { .. }
            | Self::TooLarge { .. }
            | Self::EntryTooLarge { .. }
            | Self::TooManyRecords { .. }
            | Self::TooManyHeaders { .. }
            | Self::TooLargeForAnyTopic { .. }
            | Self::TooLargeForLevel { .. }
            | Self::Plan(_)
            | Self::Replace(_)
            | Self::Finalize(_)
            | Self::Remove(_)
            | Self::Refused(_)
            | Self::Unauthenticated { .. }
            | Self::SecurityDisabled
            | Self::Denied { .. } => ErrorKind::Invalid,
            Self::Group(refusal) => refusal.kind(),
            Self::Queue(error) => error.kind(),
            Self::Transaction(error) => error.kind(),
        }
    }

    /// Returns how long the caller should wait before a retry.
    #[must_use]
    pub const fn retry_after(&self) -> Duration {
        match self {
            Self::Overloaded => limits::OVERLOADED_RETRY,
            Self::Starting { .. }
            | Self::NoLeader
            | Self::Restoring
            | Self::QueueFull
            | Self::Tier { .. }
            | Self::StreamReplaced
            | Self::SteppedAside(_)
            | Self::RoutesUnknown
            | Self::TimeUnknown
            | Self::MetadataUnavailable { .. } => limits::NO_LEADER_RETRY,
            Self::Throttled(delay) => *delay,
            Self::DiskFull | Self::TooManyProducers | Self::TooManyConnections { .. } => {
                Duration::from_secs(1)
            }
            _ => Duration::ZERO,
        }
    }

    pub(crate) fn invalid(field: &'static str, rule: impl Into<String>) -> Self {
        Self::InvalidRequest { field, rule: rule.into() }
    }
}

impl From<ProposeError> for BrokerError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::Stopped => Self::NoLeader,
            ProposeError::Unknown => Self::UnknownOutcome,
            ProposeError::TooLarge { bytes, bytes_max } => Self::EntryTooLarge { bytes, bytes_max },
        }
    }
}

impl From<MetadataError> for BrokerError {
    fn from(error: MetadataError) -> Self {
        match error {
            MetadataError::ShuttingDown => Self::ShuttingDown,
            MetadataError::Unavailable { reason } => Self::MetadataUnavailable { reason },
            MetadataError::SteppedAside(cause) => Self::SteppedAside(cause),
            MetadataError::Behind => Self::RoutesUnknown,
            MetadataError::Deadline(time) => Self::Deadline(time),
            MetadataError::UnissuedProducer { id } => Self::UnissuedProducer { id },
            MetadataError::Plan(error) => error.into(),
            MetadataError::Propose(error) => error.into(),
        }
    }
}

impl From<NotServing> for BrokerError {
    fn from(state: NotServing) -> Self {
        match state {
            NotServing::Starting { reason } => Self::Starting { reason },
            NotServing::ShuttingDown => Self::ShuttingDown,
        }
    }
}

pub(crate) fn refused(outcome: Outcome) -> BrokerError {
    match outcome {
        Outcome::Refused(refusal) => refusal.into(),
        other => BrokerError::MetadataUnavailable { reason: format!("returned {other:?}") },
    }
}
