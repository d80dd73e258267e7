//! Errors of queues.

use duramen_types::{ErrorKind, Offset};
use serde::{Deserialize, Serialize};

/// Why a call about a queue was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum QueueError {
    /// The partition has no ledger with this id.
    #[error("the queue was deleted, or no longer reads this topic")]
    UnknownLedger,
    /// The key of a setting does not exist.
    #[error("unknown queue setting {key:?}; the settings are {known}")]
    UnknownSetting {
        /// The given key.
        key: String,
        /// The valid keys.
        known: String,
    },
    /// A setting, a filter or a field of a call is invalid.
    #[error("invalid {field}: {rule}")]
    Invalid {
        /// The setting or field.
        field: String,
        /// The rule that it violates.
        rule: String,
    },
    /// The queue has an unfinished job.
    #[error("a redrive or drop is already running: wait for it, or end it with `duramen dlq stop`")]
    JobRunning,
    /// The queue examines earlier records before it can execute the call.
    #[error("the queue is still examining the records before offset {0}: try again")]
    Examining(Offset),
    /// The ledger has no room for the records before a message.
    #[error("the queue has too many open messages to reach offset {0}: process or drop some")]
    LedgerFull(Offset),
    /// The caller does not hold the session. This and all later errors need feature level 12.
    #[error("the lock of the session has expired or was released: accept the session again")]
    SessionLost,
    /// Another worker holds the session.
    #[error("another worker holds the session")]
    SessionLocked,
    /// There is no room for another lock or state.
    #[error(
        "the queue has too many sessions or open messages: release sessions, or delete their states"
    )]
    TooManySessions,
    /// A recall names a message that is not deferred.
    #[error("the message at offset {0} is not deferred, or is leased")]
    NotDeferred(Offset),
}

impl QueueError {
    pub(crate) fn invalid(field: &str, rule: impl Into<String>) -> Self {
        Self::Invalid { field: field.to_owned(), rule: rule.into() }
    }

    /// Returns how the caller can handle the error.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Examining(_) => ErrorKind::Retry,
            Self::UnknownLedger | Self::SessionLost => ErrorKind::Fenced,
            Self::UnknownSetting { .. }
            | Self::Invalid { .. }
            | Self::JobRunning
            | Self::SessionLocked
            | Self::TooManySessions
            | Self::NotDeferred(_)
            | Self::LedgerFull(_) => ErrorKind::Invalid,
        }
    }
}

/// Why postcard could not decode a slice.
pub(crate) type Undecodable =
    postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

/// Why a ledger entry or a snapshot of ledgers is not readable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a list of changes.
    #[error("could not decode a change of a ledger")]
    Malformed(#[from] Undecodable),
    /// The changes open more messages than any leader does.
    #[error("the ledgers have too many open messages")]
    TooManyMessages,
}

/// The partition's log is not readable. The dispatcher that returned the error must be discarded.
#[derive(Debug, thiserror::Error)]
#[error("could not read the log for a queue")]
pub struct ReadError(#[source] Box<dyn std::error::Error + Send + Sync>);

impl ReadError {
    /// Wraps the cause.
    pub fn new(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}
