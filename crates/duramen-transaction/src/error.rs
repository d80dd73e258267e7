//! Why a call of a transaction is rejected.

use duramen_types::ErrorKind;
use serde::{Deserialize, Serialize};

use crate::limits;

/// Why a call of a transaction is rejected. The call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionError {
    /// The transactional id is unknown, or belongs to another producer id.
    #[error("the transactional id is unknown, or belongs to another producer")]
    UnknownId,
    /// The producer's epoch is not the current one.
    #[error("the transaction has ended or timed out, or a newer producer has its id")]
    Fenced,
    /// An earlier transaction has not ended in all participants yet.
    #[error("an earlier transaction of the producer, or with these offsets, is still ending")]
    Busy,
    /// There is no open transaction, or it does not include the participant.
    #[error("the producer has no open transaction for this call")]
    NotOpen,
    /// The timeout is out of range.
    #[error("the transaction timeout must be 1 to {} ms", limits::TIMEOUT_MS_MAX)]
    BadTimeout,
    /// The transaction has too many participants.
    #[error("a transaction can have at most {} partitions", limits::PARTICIPANTS_MAX)]
    TooLarge,
    /// A shard or a partition has reached a limit.
    #[error("there are too many transactions or transactional ids: try again later")]
    Full,
}

impl TransactionError {
    /// Returns how the caller can handle the error.
    #[must_use]
    pub const fn kind(self) -> ErrorKind {
        match self {
            Self::Busy | Self::Full => ErrorKind::Retry,
            Self::UnknownId | Self::Fenced | Self::NotOpen => ErrorKind::Fenced,
            Self::BadTimeout | Self::TooLarge => ErrorKind::Invalid,
        }
    }
}
