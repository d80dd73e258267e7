//! The client's errors, and how to react to them.

use std::sync::Arc;
use std::time::Duration;

use duramen_net::TlsError;
use duramen_proto::v1::ErrorCode;
use duramen_record::{BatchError, BuildError};
use duramen_types::{Offset, PartitionId, TopicId};
use thiserror::Error;

/// How a caller can react to an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The operation had no effect and may succeed later: retry it.
    Retry,
    /// The operation may or may not have taken effect: check before you retry it.
    UnknownOutcome,
    /// The producer or consumer is no longer valid, because of a newer epoch or a re-created topic:
    /// create a new one.
    Fenced,
    /// The request is invalid or not permitted: change it, the options or the permissions.
    Invalid,
    /// Stored or received data is damaged: inform the operator.
    Corrupt,
    /// The client, producer or consumer was closed.
    Closed,
}

/// Returns the name of a code as the documentation lists it.
fn code_name(code: ErrorCode) -> &'static str {
    code.as_str_name().trim_start_matches("ERROR_CODE_")
}

/// The reason why a call, a delivery or a read failed. Cheap to clone, because one cause may fail
/// many records. Its text includes its causes.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum ClientError {
    /// An option has an invalid value.
    #[error("option {option}: {rule}")]
    InvalidOption {
        /// The option's name.
        option: &'static str,
        /// The violated rule.
        rule: &'static str,
    },
    /// A node rejected the request. The code gives the reason, the message explains it.
    #[error("rejected ({}): {message}", code_name(*code))]
    Refused {
        /// The reason.
        code: ErrorCode,
        /// The node's explanation.
        message: Arc<str>,
    },
    /// The user lacks a permission.
    #[error("{message}; an administrator can change the ACLs")]
    Denied {
        /// The node's explanation, which names the permission.
        message: Arc<str>,
    },
    /// The credentials are missing, wrong, expired or withdrawn.
    #[error("{message}; check the client's credentials")]
    Unauthenticated {
        /// The node's explanation.
        message: Arc<str>,
    },
    /// TLS fails until the configuration of the client or the nodes changes.
    #[error("could not connect to {address}: {source}; {}", advice(source))]
    Tls {
        /// The address of one of the nodes.
        address: Arc<str>,
        /// The cause.
        #[source]
        source: TlsError,
    },
    /// A certificate or the key in the client's options cannot be used.
    #[error(transparent)]
    InvalidTls(TlsError),
    /// The topic does not exist.
    #[error("topic {topic} does not exist")]
    UnknownTopic {
        /// The name.
        topic: Arc<str>,
    },
    /// The topic has no such partition.
    #[error("topic {topic} has no partition {partition}")]
    UnknownPartition {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
    },
    /// The topic was deleted and re-created after this producer or consumer was created.
    #[error("topic {topic} was re-created: it is no longer {expected}")]
    TopicRecreated {
        /// The name.
        topic: Arc<str>,
        /// The id of the deleted topic.
        expected: TopicId,
        /// The id of the new topic, if known.
        current: Option<TopicId>,
    },
    /// The partition does not contain the requested position.
    #[error(
        "offset {offset} of {topic}-{partition} is out of range{}",
        valid_range(*log_start_offset, *high_watermark)
    )]
    OffsetOutOfRange {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
        /// The requested offset.
        offset: Offset,
        /// The first retained offset, if the node returned it.
        log_start_offset: Option<Offset>,
        /// The offset after the last readable record, if the node returned it.
        high_watermark: Option<Offset>,
    },
    /// A record is larger than `record_bytes_max`.
    #[error("record of about {bytes} bytes exceeds the limit of {limit}")]
    RecordTooLarge {
        /// The upper bound of its size in a batch.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// [`Producer::try_send`](crate::Producer::try_send) found no room. The record was not sent.
    #[error("the producer's buffer is full")]
    BufferFull,
    /// A [copy](crate::Client::copy) cannot resume without a risk of duplicates or gaps, for
    /// example because retention has removed the records that it stored last.
    #[error("could not determine which records an earlier run has copied to {topic}-{partition}")]
    CopyProgressLost {
        /// The target topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
    },
    /// The record cannot be added to a batch.
    #[error("could not build a batch: {0}")]
    Build(#[from] BuildError),
    /// A fetched batch uses a codec whose feature is disabled.
    #[error(transparent)]
    CodecDisabled(BatchError),
    /// A fetched batch has a wrong checksum or invalid contents.
    #[error("batch of {topic}-{partition} at {offset} is damaged: {source}")]
    CorruptBatch {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
        /// The consumer's position.
        offset: Offset,
        /// The cause.
        #[source]
        source: BatchError,
    },
    /// The server has lost the producer's sequence number for this partition. The batch was sent
    /// before, so it may or may not be stored.
    #[error(
        "producer state of {topic}-{partition} was lost on the server ({})",
        code_name(*code)
    )]
    SequenceLost {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
        /// The server's error code.
        code: ErrorCode,
    },
    /// The outcome is unknown, because the node said so or the connection broke, and the call
    /// cannot be repeated safely.
    #[error("outcome of {what} is unknown{}", cause(source.as_deref()))]
    UnknownOutcome {
        /// The operation.
        what: &'static str,
        /// The cause, if known.
        #[source]
        source: Option<Arc<ClientError>>,
    },
    /// [`Producer::close_within`](crate::Producer::close_within) reached its time limit. The
    /// deliveries say which records may be stored.
    #[error("the producer was closed with {records} unacknowledged records")]
    Unfinished {
        /// The number of records without an outcome at the time limit.
        records: u64,
    },
    /// The operation did not succeed within the time limit.
    #[error("could not {what} within {}ms{}", after.as_millis(), cause(last.as_deref()))]
    Timeout {
        /// The operation.
        what: &'static str,
        /// The time limit.
        after: Duration,
        /// Whether the operation may have taken effect.
        maybe_done: bool,
        /// The last error.
        #[source]
        last: Option<Arc<ClientError>>,
    },
    /// The connection failed.
    #[error("connection to {address} failed: {reason}")]
    Connection {
        /// The node's address.
        address: Arc<str>,
        /// The cause.
        reason: Arc<str>,
    },
    /// A node sent an invalid response.
    #[error("invalid response from a node: {what}")]
    Protocol {
        /// What is invalid.
        what: &'static str,
    },
    /// The consumer has lost its membership or this partition. Uncommitted records are read again
    /// by the partition's next consumer.
    #[error("membership or partition in group {group} was lost ({})", code_name(*code))]
    GroupFenced {
        /// The group.
        group: Arc<str>,
        /// The coordinator's error code.
        code: ErrorCode,
    },
    /// The group has changed since it was described: describe it and plan the change again.
    #[error("group {group} has changed since it was described")]
    GroupChanged {
        /// The group.
        group: Arc<str>,
    },
    /// Processing a record took longer than
    /// [`GroupOptions::max_processing`](crate::GroupOptions::max_processing). The consumer has left
    /// the group so that other members can take over. The next call joins again.
    #[error("{topic}-{partition} at {offset} was processed for over {}ms", after.as_millis())]
    ProcessingTimeout {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
        /// The first unprocessed record.
        offset: Offset,
        /// The time limit.
        after: Duration,
    },
    /// A record was dropped without being processed, for example by a worker that panicked. Later
    /// records of its partition are not committed: [`seek`](crate::GroupConsumer::seek) to the
    /// record, or close the consumer. A paused partition reports this when it is resumed.
    #[error("{topic}-{partition} at {offset} was dropped unprocessed and blocks later commits")]
    RecordAbandoned {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
        /// The first dropped record.
        offset: Offset,
    },
    /// The consumer does not read this partition.
    #[error("{topic}-{partition} is not assigned to this consumer")]
    NotAssigned {
        /// The topic.
        topic: Arc<str>,
        /// The partition.
        partition: PartitionId,
    },
    /// The producer or consumer was closed, or was dropped before the record was sent.
    #[error("the {what} is closed")]
    Closed {
        /// "producer", "consumer" or "worker".
        what: &'static str,
    },
    /// A [`Transaction`](crate::Transaction) has had no effect: begin a new one.
    #[error("the transaction was aborted {reason}{}", cause(source.as_deref()))]
    TransactionAborted {
        /// Why or by what.
        reason: &'static str,
        /// The error of the call that has failed, if any.
        #[source]
        source: Option<Arc<ClientError>>,
    },
    /// A [`TransactionalProducer`](crate::TransactionalProducer) can commit nothing any more.
    #[error(
        "a newer producer has the transactional id {transactional_id}, or the unused id was forgotten{}",
        if *maybe_committed { "; the outcome of the commit stays unknown" } else { "" }
    )]
    ProducerReplaced {
        /// The id.
        transactional_id: Arc<str>,
        /// Whether the transaction may have committed before. Asking again cannot tell.
        maybe_committed: bool,
    },
    /// The lock of a [`QueueSession`](crate::QueueSession) has ended: accept the session again.
    #[error("the lock of a session of queue {queue} was lost")]
    SessionLost {
        /// The queue.
        queue: Arc<str>,
    },
}

impl ClientError {
    /// Creates the error for a node's rejection.
    pub(crate) const fn refused(code: ErrorCode, message: Arc<str>) -> Self {
        match code {
            ErrorCode::Denied => Self::Denied { message },
            ErrorCode::Unauthenticated => Self::Unauthenticated { message },
            _ => Self::Refused { code, message },
        }
    }

    /// Whether TLS, authentication or authorization has failed permanently.
    pub(crate) const fn is_about_access(&self) -> bool {
        matches!(self, Self::Denied { .. } | Self::Unauthenticated { .. } | Self::Tls { .. })
    }

    /// How a caller can react to the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused { code, .. } => refused_kind(*code),
            Self::InvalidOption { .. }
            | Self::UnknownTopic { .. }
            | Self::UnknownPartition { .. }
            | Self::OffsetOutOfRange { .. }
            | Self::RecordTooLarge { .. }
            | Self::NotAssigned { .. }
            | Self::RecordAbandoned { .. }
            | Self::Denied { .. }
            | Self::Unauthenticated { .. }
            | Self::Tls { .. }
            | Self::InvalidTls(_)
            | Self::CodecDisabled(_)
            | Self::Build(_) => ErrorKind::Invalid,
            Self::ProducerReplaced { maybe_committed: true, .. } => ErrorKind::UnknownOutcome,
            Self::SessionLost { .. }
            | Self::ProducerReplaced { .. }
            | Self::TopicRecreated { .. }
            | Self::GroupFenced { .. }
            | Self::GroupChanged { .. } => ErrorKind::Fenced,
            Self::CorruptBatch { .. } | Self::Protocol { .. } => ErrorKind::Corrupt,
            Self::SequenceLost { .. }
            | Self::UnknownOutcome { .. }
            | Self::Unfinished { .. }
            | Self::CopyProgressLost { .. } => ErrorKind::UnknownOutcome,
            Self::Timeout { maybe_done: true, .. } => ErrorKind::UnknownOutcome,
            Self::Timeout { .. }
            | Self::Connection { .. }
            | Self::BufferFull
            | Self::TransactionAborted { .. }
            | Self::ProcessingTimeout { .. } => ErrorKind::Retry,
            Self::Closed { .. } => ErrorKind::Closed,
        }
    }

    /// The server's error code, if the server rejected the request.
    #[must_use]
    pub const fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. }
            | Self::SequenceLost { code, .. }
            | Self::GroupFenced { code, .. } => Some(*code),
            Self::Denied { .. } => Some(ErrorCode::Denied),
            Self::Unauthenticated { .. } => Some(ErrorCode::Unauthenticated),
            Self::ProducerReplaced { .. } => Some(ErrorCode::ProducerFenced),
            Self::GroupChanged { .. } => Some(ErrorCode::GroupChanged),
            Self::UnknownTopic { .. } => Some(ErrorCode::UnknownTopic),
            Self::UnknownPartition { .. } => Some(ErrorCode::UnknownPartition),
            Self::TopicRecreated { .. } => Some(ErrorCode::UnknownTopicId),
            Self::OffsetOutOfRange { .. } => Some(ErrorCode::OffsetOutOfRange),
            _ => None,
        }
    }
}

/// Formats the offsets of a partition as the suffix of an error's text.
fn valid_range(start: Option<Offset>, end: Option<Offset>) -> String {
    let (Some(start), Some(end)) = (start, end) else { return String::new() };
    format!(": the partition starts at {start} and ends at {end}")
}

/// Formats an optional cause as the suffix of an error's text.
fn cause(error: Option<&ClientError>) -> String {
    error.map_or_else(String::new, |error| format!(": {error}"))
}

const fn refused_kind(code: ErrorCode) -> ErrorKind {
    match code {
        ErrorCode::NotLeader
        | ErrorCode::Unavailable
        | ErrorCode::Overloaded
        | ErrorCode::Storage
        | ErrorCode::Deadline
        | ErrorCode::ShuttingDown
        | ErrorCode::DiskFull => ErrorKind::Retry,
        ErrorCode::UnknownOutcome | ErrorCode::NoReply => ErrorKind::UnknownOutcome,
        ErrorCode::ProducerFenced
        | ErrorCode::UnknownTopicId
        | ErrorCode::UnknownMember
        | ErrorCode::StaleMemberEpoch
        | ErrorCode::PartitionNotHeld
        | ErrorCode::OffsetBehind
        | ErrorCode::GroupChanged => ErrorKind::Fenced,
        ErrorCode::CorruptBatch | ErrorCode::CorruptReplica => ErrorKind::Corrupt,
        ErrorCode::Unspecified
        | ErrorCode::InvalidRequest
        | ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::OffsetOutOfRange
        | ErrorCode::RecordTooLarge
        | ErrorCode::OutOfOrderSequence
        | ErrorCode::UnknownProducer
        | ErrorCode::TopicExists
        | ErrorCode::InvalidTopicName
        | ErrorCode::InvalidConfig
        | ErrorCode::NotEnoughNodes
        | ErrorCode::Denied
        | ErrorCode::Unauthenticated
        | ErrorCode::SecurityDisabled
        | ErrorCode::UnknownUser
        | ErrorCode::UserExists
        | ErrorCode::UnsupportedCompression
        | ErrorCode::UnknownGroup
        | ErrorCode::GroupInUse
        | ErrorCode::GroupLimit
        | ErrorCode::UnknownQueue
        | ErrorCode::QueueExists
        | ErrorCode::JobRunning => ErrorKind::Invalid,
    }
}

const fn advice(error: &TlsError) -> &'static str {
    match error {
        TlsError::TlsRequired => "enable TLS in the client",
        TlsError::NotTls => "check the port, or connect without TLS and credentials",
        TlsError::UnknownCa => "give the client the cluster's CA certificate",
        TlsError::WrongHost(_) => "use a name in the certificate, or issue one for this name",
        TlsError::Rejected(_) => "check the client certificate",
        _ => "check the node's certificate and the clocks",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_includes_each_cause_once() {
        let last = Some(Arc::new(ClientError::Closed { what: "stream" }));
        let late =
            ClientError::Timeout { what: "send", after: Duration::ZERO, maybe_done: true, last };
        let error = ClientError::UnknownOutcome { what: "x", source: Some(Arc::new(late)) };
        let text = "outcome of x is unknown: could not send within 0ms: the stream is closed";
        assert_eq!(error.to_string(), text);
        assert_eq!(crate::handler::error_text(&error), text);
    }
}
