//! The codes and texts that errors have in Duramen's own APIs, for gRPC and for HTTP.

use duramen_auth::AccessError;
use duramen_group::Refusal as GroupRefusal;
use duramen_metadata::{FinalizeError, PlanError, Refusal, ReplaceError};
use duramen_proto::v1::ErrorCode;
use duramen_queue::QueueError;
use duramen_record::BatchError;
use duramen_transaction::TransactionError;

use super::BrokerError;

impl BrokerError {
    /// Formats the error and its causes in one line.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut text = self.to_string();
        let mut cause = std::error::Error::source(self);
        while let Some(source) = cause {
            let next = source.to_string();
            if !text.ends_with(&next) {
                text = format!("{text}: {next}");
            }
            cause = source.source();
        }
        text
    }

    /// Returns the code that clients receive.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Starting { .. }
            | Self::NoLeader
            | Self::Restoring
            | Self::Tier { .. }
            | Self::StreamReplaced
            | Self::UnissuedProducer { .. }
            | Self::SteppedAside(_)
            | Self::RoutesUnknown
            | Self::TimeUnknown
            | Self::MetadataUnavailable { .. } => ErrorCode::Unavailable,
            Self::ShuttingDown => ErrorCode::ShuttingDown,
            Self::InvalidRequest { .. }
            | Self::EntryTooLarge { .. }
            | Self::KeyMissing
            | Self::TimestampOutOfRange { .. } => ErrorCode::InvalidRequest,
            Self::UnknownTopic { .. } => ErrorCode::UnknownTopic,
            Self::TopicReplaced { .. } => ErrorCode::UnknownTopicId,
            Self::UnknownPartition { .. } => ErrorCode::UnknownPartition,
            Self::NotLeader { .. } | Self::LeaderEpoch { .. } => ErrorCode::NotLeader,
            Self::UnknownOutcome => ErrorCode::UnknownOutcome,
            Self::Deadline(_) => ErrorCode::Deadline,
            Self::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
            Self::Batch(BatchError::UnsupportedCompression { .. }) => {
                ErrorCode::UnsupportedCompression
            }
            Self::Batch(BatchError::TooLargeDecompressed { .. })
            | Self::TooLarge { .. }
            | Self::TooManyRecords { .. }
            | Self::TooManyHeaders { .. }
            | Self::TooLargeForAnyTopic { .. }
            | Self::TooLargeForLevel { .. } => ErrorCode::RecordTooLarge,
            Self::Batch(_) => ErrorCode::CorruptBatch,
            Self::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequence,
            Self::ProducerFenced { .. } => ErrorCode::ProducerFenced,
            Self::UnknownProducer => ErrorCode::UnknownProducer,
            Self::TooManyProducers
            | Self::Overloaded
            | Self::TooManyConnections { .. }
            | Self::Throttled(_) => ErrorCode::Overloaded,
            Self::DiskFull => ErrorCode::DiskFull,
            Self::QueueFull => ErrorCode::Overloaded,
            Self::CorruptReplica { .. } => ErrorCode::CorruptReplica,
            Self::Storage { .. } | Self::UnexpectedAnswer => ErrorCode::Storage,
            Self::Plan(plan) => plan_code(plan),
            Self::Replace(replace) => replace_code(replace),
            Self::Finalize(FinalizeError::NotFormed) => ErrorCode::Unavailable,
            Self::Finalize(_) => ErrorCode::InvalidRequest,
            Self::Remove(_) => ErrorCode::InvalidRequest,
            Self::Refused(refusal) => refusal_code(refusal),
            Self::Group(refusal) => group_code(*refusal),
            // Not expected here: only the Kafka listener serves classic groups.
            Self::Classic(_) => ErrorCode::UnknownMember,
            Self::UnknownQueue { .. } => ErrorCode::UnknownQueue,
            Self::Queue(error) => queue_code(error),
            Self::Transaction(TransactionError::Busy | TransactionError::Full) => {
                ErrorCode::Overloaded
            }
            Self::Transaction(TransactionError::Fenced) => ErrorCode::ProducerFenced,
            Self::Transaction(_) => ErrorCode::InvalidRequest,
            Self::NoReply(_) | Self::NoReplyExpected(_) => ErrorCode::NoReply,
            Self::Denied { .. } => ErrorCode::Denied,
            Self::Unauthenticated { .. } => ErrorCode::Unauthenticated,
            Self::SecurityDisabled => ErrorCode::SecurityDisabled,
        }
    }
}

const fn access_code(error: AccessError) -> ErrorCode {
    match error {
        AccessError::UserExists => ErrorCode::UserExists,
        AccessError::UnknownUser | AccessError::UnknownKey => ErrorCode::UnknownUser,
        AccessError::SetupDone => ErrorCode::Unauthenticated,
        AccessError::LastAdministrator
        | AccessError::InvalidUser
        | AccessError::InvalidName
        | AccessError::InvalidQuota
        | AccessError::Limit => ErrorCode::InvalidRequest,
        AccessError::Malformed => ErrorCode::Storage,
    }
}

const fn queue_code(error: &QueueError) -> ErrorCode {
    match error {
        // After `UnknownLedger`, a retry sees the changed queue or learns that it was deleted.
        QueueError::UnknownLedger | QueueError::Examining(_) => ErrorCode::Unavailable,
        QueueError::UnknownSetting { .. } => ErrorCode::InvalidConfig,
        QueueError::JobRunning => ErrorCode::JobRunning,
        QueueError::SessionLost
        | QueueError::SessionLocked
        | QueueError::TooManySessions
        | QueueError::NotDeferred(_)
        | QueueError::Invalid { .. }
        | QueueError::LedgerFull(_) => ErrorCode::InvalidRequest,
    }
}

const fn group_code(refusal: GroupRefusal) -> ErrorCode {
    match refusal {
        GroupRefusal::UnknownGroup => ErrorCode::UnknownGroup,
        GroupRefusal::UnknownMember | GroupRefusal::OtherInstance => ErrorCode::UnknownMember,
        GroupRefusal::WrongEpoch { .. } => ErrorCode::StaleMemberEpoch,
        GroupRefusal::NotHeld => ErrorCode::PartitionNotHeld,
        GroupRefusal::Behind { .. } => ErrorCode::OffsetBehind,
        GroupRefusal::GroupChanged { .. } => ErrorCode::GroupChanged,
        GroupRefusal::HasMembers | GroupRefusal::PartitionInUse => ErrorCode::GroupInUse,
        GroupRefusal::TooMany { .. } => ErrorCode::GroupLimit,
        GroupRefusal::TooLong { .. } | GroupRefusal::BadTime => ErrorCode::InvalidRequest,
        // These errors occur only between the coordinator and the shard. Clients should retry.
        GroupRefusal::StaleMetadata { .. }
        | GroupRefusal::StaleTarget { .. }
        | GroupRefusal::NotIdle
        | GroupRefusal::BadTarget
        | GroupRefusal::BadResolution => ErrorCode::Unavailable,
    }
}

const fn plan_code(error: &PlanError) -> ErrorCode {
    match error {
        PlanError::NotFormed => ErrorCode::Unavailable,
        PlanError::InvalidName { .. } | PlanError::ReservedName { .. } => {
            ErrorCode::InvalidTopicName
        }
        PlanError::TopicExists { .. } => ErrorCode::TopicExists,
        PlanError::UnknownTopic { .. } => ErrorCode::UnknownTopic,
        PlanError::TopicReplaced { .. } => ErrorCode::UnknownTopicId,
        PlanError::TooManyPartitions { .. }
        | PlanError::TooFewReplicas { .. }
        | PlanError::PartitionsExist { .. }
        | PlanError::Nodes { .. }
        | PlanError::LevelTooLow { .. } => ErrorCode::InvalidRequest,
        PlanError::NotEnoughNodes { .. } | PlanError::NodeFull { .. } => ErrorCode::NotEnoughNodes,
        PlanError::Config(_) => ErrorCode::InvalidConfig,
    }
}

const fn replace_code(error: &ReplaceError) -> ErrorCode {
    match error {
        ReplaceError::UnknownPartition { .. } => ErrorCode::UnknownPartition,
        ReplaceError::NoReplica { .. }
        | ReplaceError::HasReplica { .. }
        | ReplaceError::UnknownNode { .. }
        | ReplaceError::Leaving { .. }
        | ReplaceError::UnderWay { .. }
        | ReplaceError::OtherCount { .. }
        | ReplaceError::NoChange
        | ReplaceError::NoMove { .. } => ErrorCode::InvalidRequest,
    }
}

const fn refusal_code(refusal: &Refusal) -> ErrorCode {
    match refusal {
        Refusal::TopicExists { .. } => ErrorCode::TopicExists,
        Refusal::UnknownTopic => ErrorCode::UnknownTopic,
        Refusal::TopicReplaced { .. } => ErrorCode::UnknownTopicId,
        Refusal::Access(error) => access_code(*error),
        Refusal::QueueExists => ErrorCode::QueueExists,
        Refusal::UnknownQueue => ErrorCode::UnknownQueue,
        Refusal::NotFormed
        | Refusal::UnknownNode { .. }
        | Refusal::ReplacementUnderWay { .. }
        | Refusal::NodeInUse { .. } => ErrorCode::Unavailable,
        Refusal::AlreadyFormed { .. }
        | Refusal::InvalidNode
        | Refusal::IncarnationInUse { .. }
        | Refusal::IncarnationRetired
        | Refusal::TopicIdUsed
        | Refusal::BadPlacement { .. }
        | Refusal::ProducersExhausted
        | Refusal::UnknownReplica { .. }
        | Refusal::BadReplacement
        | Refusal::NoReplacement
        | Refusal::ReplacementPromoting
        | Refusal::QueueLimit
        | Refusal::LabelLimit
        | Refusal::Topology(_)
        | Refusal::LastNode => ErrorCode::InvalidRequest,
    }
}
