//! Maps the broker's errors to Kafka's error codes. Some calls override individual codes.
//!
//! The code alone determines whether a client looks for another leader, retries or fails.
//! Therefore, the code of an error depends on the kind of call.

use duramen_broker::{BrokerError, ResourceKind};
use duramen_group::Refusal as GroupRefusal;
use duramen_group::classic::ClassicError;
use duramen_metadata::{PlanError, Refusal, ReplaceError};
use duramen_record::BatchError;
use duramen_transaction::TransactionError;
use duramen_types::{ErrorKind, TopicId};

use crate::format::DecodeError;

/// Why a request gets no response and its connection is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejected {
    /// The request is not a valid message.
    #[error("the request is invalid")]
    Decode(#[from] DecodeError),
    /// Records with `acks=0` were not stored. The client expects no response, but looks for the
    /// leader when the connection is closed.
    #[error("records without an acknowledgement were not stored")]
    Unacknowledged,
    /// The node knows no leader for the client. librdkafka keeps asking a node that answers.
    #[error("this node is cut off from a majority of the nodes")]
    CutOff,
    /// Another node has newer metadata, and the protocol has no error code for that.
    #[error("this node has stepped aside, and its metadata is outdated")]
    Outdated,
    /// A fault was injected.
    #[error("an injected fault drops the response")]
    Lost,
}

/// An error code with a message.
pub(crate) type Failure = (i16, String);

/// The error codes of the protocol that the listener uses.
pub(crate) mod code {
    pub(crate) const NONE: i16 = 0;
    pub(crate) const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub(crate) const CORRUPT_MESSAGE: i16 = 2;
    pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    pub(crate) const LEADER_NOT_AVAILABLE: i16 = 5;
    pub(crate) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
    pub(crate) const REQUEST_TIMED_OUT: i16 = 7;
    pub(crate) const MESSAGE_TOO_LARGE: i16 = 10;
    pub(crate) const OFFSET_METADATA_TOO_LARGE: i16 = 12;
    pub(crate) const COORDINATOR_LOADING: i16 = 14;
    pub(crate) const COORDINATOR_NOT_AVAILABLE: i16 = 15;
    pub(crate) const NOT_COORDINATOR: i16 = 16;
    pub(crate) const INVALID_TOPIC: i16 = 17;
    pub(crate) const INVALID_REQUIRED_ACKS: i16 = 21;
    pub(crate) const ILLEGAL_GENERATION: i16 = 22;
    pub(crate) const INCONSISTENT_GROUP_PROTOCOL: i16 = 23;
    pub(crate) const INVALID_GROUP_ID: i16 = 24;
    pub(crate) const UNKNOWN_MEMBER_ID: i16 = 25;
    pub(crate) const INVALID_SESSION_TIMEOUT: i16 = 26;
    pub(crate) const REBALANCE_IN_PROGRESS: i16 = 27;
    pub(crate) const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
    pub(crate) const GROUP_AUTHORIZATION_FAILED: i16 = 30;
    pub(crate) const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
    pub(crate) const INVALID_TIMESTAMP: i16 = 32;
    pub(crate) const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
    pub(crate) const ILLEGAL_SASL_STATE: i16 = 34;
    pub(crate) const UNSUPPORTED_VERSION: i16 = 35;
    pub(crate) const TOPIC_ALREADY_EXISTS: i16 = 36;
    pub(crate) const INVALID_PARTITIONS: i16 = 37;
    pub(crate) const INVALID_REPLICATION_FACTOR: i16 = 38;
    pub(crate) const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
    pub(crate) const INVALID_CONFIG: i16 = 40;
    pub(crate) const INVALID_REQUEST: i16 = 42;
    pub(crate) const UNSUPPORTED_FOR_MESSAGE_FORMAT: i16 = 43;
    pub(crate) const POLICY_VIOLATION: i16 = 44;
    pub(crate) const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;
    pub(crate) const INVALID_PRODUCER_EPOCH: i16 = 47;
    pub(crate) const INVALID_TXN_STATE: i16 = 48;
    pub(crate) const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
    pub(crate) const INVALID_TRANSACTION_TIMEOUT: i16 = 50;
    pub(crate) const CONCURRENT_TRANSACTIONS: i16 = 51;
    pub(crate) const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;
    pub(crate) const SECURITY_DISABLED: i16 = 54;
    pub(crate) const OPERATION_NOT_ATTEMPTED: i16 = 55;
    pub(crate) const KAFKA_STORAGE_ERROR: i16 = 56;
    pub(crate) const LOG_DIR_NOT_FOUND: i16 = 57;
    pub(crate) const SASL_AUTHENTICATION_FAILED: i16 = 58;
    pub(crate) const UNKNOWN_PRODUCER_ID: i16 = 59;
    pub(crate) const REASSIGNMENT_IN_PROGRESS: i16 = 60;
    pub(crate) const NON_EMPTY_GROUP: i16 = 68;
    pub(crate) const GROUP_ID_NOT_FOUND: i16 = 69;
    pub(crate) const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
    pub(crate) const INVALID_FETCH_SESSION_EPOCH: i16 = 71;
    pub(crate) const FENCED_LEADER_EPOCH: i16 = 74;
    pub(crate) const UNKNOWN_LEADER_EPOCH: i16 = 75;
    pub(crate) const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
    pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
    pub(crate) const OFFSET_NOT_AVAILABLE: i16 = 78;
    pub(crate) const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
    pub(crate) const GROUP_MAX_SIZE_REACHED: i16 = 81;
    pub(crate) const FENCED_INSTANCE_ID: i16 = 82;
    pub(crate) const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
    pub(crate) const ELECTION_NOT_NEEDED: i16 = 84;
    pub(crate) const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
    pub(crate) const INVALID_RECORD: i16 = 87;
    pub(crate) const UNSTABLE_OFFSET_COMMIT: i16 = 88;
    pub(crate) const PRODUCER_FENCED: i16 = 90;
    pub(crate) const RESOURCE_NOT_FOUND: i16 = 91;
    pub(crate) const DUPLICATE_RESOURCE: i16 = 92;
    pub(crate) const UNACCEPTABLE_CREDENTIAL: i16 = 93;
    pub(crate) const UNKNOWN_TOPIC_ID: i16 = 100;
    pub(crate) const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
    pub(crate) const FETCH_SESSION_TOPIC_ID_ERROR: i16 = 106;
    pub(crate) const FENCED_MEMBER_EPOCH: i16 = 110;
    pub(crate) const UNRELEASED_INSTANCE_ID: i16 = 111;
    pub(crate) const UNSUPPORTED_ASSIGNOR: i16 = 112;
    pub(crate) const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
    pub(crate) const UNSUPPORTED_ENDPOINT_TYPE: i16 = 115;
    pub(crate) const INVALID_RECORD_STATE: i16 = 121;
    pub(crate) const SHARE_SESSION_NOT_FOUND: i16 = 122;
    pub(crate) const INVALID_SHARE_SESSION_EPOCH: i16 = 123;
    pub(crate) const INVALID_REGULAR_EXPRESSION: i16 = 128;
    pub(crate) const SHARE_SESSION_LIMIT_REACHED: i16 = 133;
}

/// Returns the code of an error of a call about a partition: produce, fetch, offsets.
pub(crate) const fn partition_code(error: &BrokerError) -> i16 {
    match error {
        BrokerError::UnknownTopic { .. } | BrokerError::UnknownPartition { .. } => {
            code::UNKNOWN_TOPIC_OR_PARTITION
        }
        BrokerError::TopicReplaced { .. } => code::UNKNOWN_TOPIC_ID,
        BrokerError::OffsetOutOfRange { .. } => code::OFFSET_OUT_OF_RANGE,
        BrokerError::LeaderEpoch { known, current } if known.get() < current.get() => {
            code::FENCED_LEADER_EPOCH
        }
        BrokerError::LeaderEpoch { .. } => code::UNKNOWN_LEADER_EPOCH,
        BrokerError::Batch(batch) => batch_code(batch),
        BrokerError::Transaction(error) => transaction_code(*error, code::REQUEST_TIMED_OUT),
        BrokerError::KeyMissing => code::INVALID_RECORD,
        BrokerError::TimestampOutOfRange { .. } => code::INVALID_TIMESTAMP,
        BrokerError::TooLarge { .. }
        | BrokerError::TooLargeForAnyTopic { .. }
        | BrokerError::TooLargeForLevel { .. }
        | BrokerError::EntryTooLarge { .. }
        | BrokerError::TooManyRecords { .. } => code::MESSAGE_TOO_LARGE,
        BrokerError::OutOfOrderSequence { .. } => code::OUT_OF_ORDER_SEQUENCE_NUMBER,
        BrokerError::ProducerFenced { .. } => code::INVALID_PRODUCER_EPOCH,
        BrokerError::UnknownProducer | BrokerError::UnissuedProducer { .. } => {
            code::UNKNOWN_PRODUCER_ID
        }
        // The records may be stored. Clients retry, and idempotent ones store them once.
        BrokerError::UnknownOutcome
        | BrokerError::Deadline(_)
        | BrokerError::Overloaded
        | BrokerError::Throttled(_)
        | BrokerError::QueueFull
        | BrokerError::TooManyProducers => code::REQUEST_TIMED_OUT,
        BrokerError::DiskFull
        | BrokerError::CorruptReplica { .. }
        | BrokerError::Storage { .. } => code::KAFKA_STORAGE_ERROR,
        BrokerError::Denied { kind, .. } => denied_code(*kind),
        // The identity ended during the call. The retry closes the connection.
        BrokerError::Unauthenticated { .. } => code::NOT_LEADER_OR_FOLLOWER,
        // With this code, clients look for the leader again.
        _ => match error.kind() {
            ErrorKind::Retry => code::NOT_LEADER_OR_FOLLOWER,
            _ => code::INVALID_REQUEST,
        },
    }
}

/// Like [`partition_code`], for requests that identify the topic by its id, or by its name if the
/// id is nil.
pub(crate) fn topic_code(error: &BrokerError, topic_id: TopicId) -> i16 {
    match error {
        BrokerError::UnknownTopic { .. } if !topic_id.is_nil() => code::UNKNOWN_TOPIC_ID,
        _ => partition_code(error),
    }
}

const fn batch_code(error: &BatchError) -> i16 {
    match error {
        BatchError::BadChecksum { .. } => code::CORRUPT_MESSAGE,
        BatchError::UnsupportedMagic { .. } => code::UNSUPPORTED_FOR_MESSAGE_FORMAT,
        BatchError::UnsupportedCompression { .. } => code::UNSUPPORTED_COMPRESSION_TYPE,
        BatchError::TooLargeDecompressed { .. } => code::MESSAGE_TOO_LARGE,
        _ => code::INVALID_RECORD,
    }
}

/// Returns the code of an error of a call about a group.
pub(crate) const fn group_code(error: &BrokerError) -> i16 {
    match error {
        BrokerError::Classic(error) => classic_code(error),
        BrokerError::Transaction(error) => transaction_code(*error, code::COORDINATOR_LOADING),
        BrokerError::Group(refusal) => refusal_code(*refusal),
        BrokerError::NotLeader { .. } => code::NOT_COORDINATOR,
        BrokerError::EntryTooLarge { .. } => code::MESSAGE_TOO_LARGE,
        BrokerError::Denied { kind, .. } => denied_code(*kind),
        BrokerError::Unauthenticated { .. } => code::NOT_COORDINATOR,
        BrokerError::Plan(PlanError::LevelTooLow { .. }) => code::UNSUPPORTED_VERSION,
        _ => match error.kind() {
            // This is the only code that Java clients retry in all calls of members.
            ErrorKind::Retry | ErrorKind::Corrupt => code::NOT_COORDINATOR,
            _ => code::INVALID_REQUEST,
        },
    }
}

/// Returns the code of an error of a call that lists the groups or transactions of one node.
pub(crate) const fn list_code(error: &BrokerError) -> i16 {
    match error {
        BrokerError::MetadataUnavailable { .. } | BrokerError::SteppedAside(_) => {
            code::COORDINATOR_LOADING
        }
        _ => group_code(error),
    }
}

/// Returns the code of an error of a call to the coordinator of a transactional id. Older versions of
/// the calls do not know the code for fenced producers.
pub(crate) const fn coordinator_code(error: &BrokerError, knows_fenced: bool) -> i16 {
    match error {
        BrokerError::Transaction(TransactionError::Fenced) if knows_fenced => code::PRODUCER_FENCED,
        BrokerError::Transaction(error) => transaction_code(*error, code::CONCURRENT_TRANSACTIONS),
        _ => group_code(error),
    }
}

/// `retry` is the code after which clients repeat the call.
const fn transaction_code(error: TransactionError, retry: i16) -> i16 {
    match error {
        TransactionError::UnknownId => code::INVALID_PRODUCER_ID_MAPPING,
        TransactionError::Fenced => code::INVALID_PRODUCER_EPOCH,
        TransactionError::Busy | TransactionError::Full => retry,
        TransactionError::NotOpen => code::INVALID_TXN_STATE,
        TransactionError::BadTimeout => code::INVALID_TRANSACTION_TIMEOUT,
        TransactionError::TooLarge => code::INVALID_REQUEST,
    }
}

pub(crate) const fn classic_code(error: &ClassicError) -> i16 {
    match error {
        ClassicError::UnknownMember => code::UNKNOWN_MEMBER_ID,
        ClassicError::IllegalGeneration => code::ILLEGAL_GENERATION,
        ClassicError::Rebalancing => code::REBALANCE_IN_PROGRESS,
        ClassicError::Fenced => code::FENCED_INSTANCE_ID,
        ClassicError::InconsistentProtocol | ClassicError::Moved { .. } => {
            code::INCONSISTENT_GROUP_PROTOCOL
        }
        ClassicError::IdRequired(_) => code::MEMBER_ID_REQUIRED,
        ClassicError::Full => code::GROUP_MAX_SIZE_REACHED,
        ClassicError::NotStored => code::COORDINATOR_NOT_AVAILABLE,
    }
}

pub(crate) const fn refusal_code(refusal: GroupRefusal) -> i16 {
    match refusal {
        GroupRefusal::UnknownGroup => code::GROUP_ID_NOT_FOUND,
        // Only members can commit offsets of a group with members.
        GroupRefusal::UnknownMember | GroupRefusal::OtherInstance | GroupRefusal::HasMembers => {
            code::UNKNOWN_MEMBER_ID
        }
        GroupRefusal::WrongEpoch { .. } | GroupRefusal::NotHeld => code::ILLEGAL_GENERATION,
        GroupRefusal::PartitionInUse => code::GROUP_SUBSCRIBED_TO_TOPIC,
        GroupRefusal::TooLong { field: duramen_group::Text::OffsetMetadata } => {
            code::OFFSET_METADATA_TOO_LARGE
        }
        GroupRefusal::TooLong { .. } => code::INVALID_REQUEST,
        GroupRefusal::TooMany { .. } => code::GROUP_MAX_SIZE_REACHED,
        GroupRefusal::BadTime => code::INVALID_SESSION_TIMEOUT,
        _ => code::COORDINATOR_NOT_AVAILABLE,
    }
}

/// Returns the code of an error of an administrative call.
pub(crate) fn admin_code(error: &BrokerError) -> i16 {
    match error {
        BrokerError::Plan(plan) => plan_code(plan),
        BrokerError::Replace(replace) => replace_code(replace),
        BrokerError::Refused(refusal) => match refusal {
            Refusal::TopicExists { .. } => code::TOPIC_ALREADY_EXISTS,
            Refusal::UnknownTopic => code::UNKNOWN_TOPIC_OR_PARTITION,
            Refusal::TopicReplaced { .. } => code::UNKNOWN_TOPIC_ID,
            _ => code::INVALID_REQUEST,
        },
        BrokerError::InvalidRequest { .. } => code::INVALID_REQUEST,
        BrokerError::Unauthenticated { .. } => code::REQUEST_TIMED_OUT,
        _ => match error.kind() {
            // This is the only code that all clients retry.
            ErrorKind::Retry => code::REQUEST_TIMED_OUT,
            _ => partition_code(error),
        },
    }
}

/// Converts an error of a call about users, ACLs or quotas.
pub(crate) fn access_failure(error: BrokerError) -> Failure {
    let code = match error {
        BrokerError::SecurityDisabled => code::SECURITY_DISABLED,
        // A permissive node serves anonymous connections, except for these calls.
        BrokerError::Unauthenticated { .. } => code::CLUSTER_AUTHORIZATION_FAILED,
        _ => admin_code(&error),
    };
    (code, error.describe())
}

/// Returns the failure of an invalid request.
pub(crate) fn invalid(reason: &str) -> Failure {
    (code::INVALID_REQUEST, reason.to_owned())
}

/// Returns the error code and the error message of a response.
pub(crate) fn error_fields<T>(result: &Result<T, Failure>) -> (i16, Option<String>) {
    result.as_ref().err().map_or((code::NONE, None), |(code, reason)| (*code, Some(reason.clone())))
}

const fn denied_code(kind: ResourceKind) -> i16 {
    match kind {
        ResourceKind::Cluster => code::CLUSTER_AUTHORIZATION_FAILED,
        ResourceKind::Topic => code::TOPIC_AUTHORIZATION_FAILED,
        ResourceKind::Group | ResourceKind::Queue => code::GROUP_AUTHORIZATION_FAILED,
        ResourceKind::TransactionalId => code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    }
}

const fn replace_code(error: &ReplaceError) -> i16 {
    match error {
        ReplaceError::UnknownPartition { .. } => code::UNKNOWN_TOPIC_OR_PARTITION,
        ReplaceError::UnderWay { .. } => code::REASSIGNMENT_IN_PROGRESS,
        ReplaceError::NoChange | ReplaceError::NoMove { .. } => code::NO_REASSIGNMENT_IN_PROGRESS,
        _ => code::INVALID_REPLICA_ASSIGNMENT,
    }
}

const fn plan_code(error: &PlanError) -> i16 {
    match error {
        PlanError::NotFormed => code::REQUEST_TIMED_OUT,
        PlanError::InvalidName { .. } | PlanError::ReservedName { .. } => code::INVALID_TOPIC,
        PlanError::TopicExists { .. } => code::TOPIC_ALREADY_EXISTS,
        PlanError::UnknownTopic { .. } => code::UNKNOWN_TOPIC_OR_PARTITION,
        PlanError::TopicReplaced { .. } => code::UNKNOWN_TOPIC_ID,
        PlanError::TooManyPartitions { .. } | PlanError::PartitionsExist { .. } => {
            code::INVALID_PARTITIONS
        }
        PlanError::TooFewReplicas { .. }
        | PlanError::NotEnoughNodes { .. }
        | PlanError::NodeFull { .. } => code::INVALID_REPLICATION_FACTOR,
        PlanError::Nodes { .. } => code::INVALID_REPLICA_ASSIGNMENT,
        PlanError::Config(_) => code::INVALID_CONFIG,
        PlanError::LevelTooLow { .. } => code::UNSUPPORTED_VERSION,
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::Term;

    use super::*;

    #[test]
    fn members_look_for_the_coordinator_again_after_an_election() {
        let errors = [
            BrokerError::NoLeader,
            BrokerError::NotLeader { leader: None, leader_epoch: Term::ZERO },
            BrokerError::UnknownOutcome,
            BrokerError::ShuttingDown,
            BrokerError::Overloaded,
        ];
        for error in errors {
            assert_eq!(group_code(&error), code::NOT_COORDINATOR, "{error}");
        }
    }
}
