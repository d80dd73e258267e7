//! Errors with Microsoft's conditions, by which clients choose their exceptions and retries.

use std::fmt;

use duramen_broker::{BrokerError, ErrorCode};
use duramen_queue::QueueError;
use duramen_types::ErrorKind;
use fe2o3_amqp_types::definitions::{Error, ErrorCondition};
use fe2o3_amqp_types::messaging::{DeliveryState, Rejected};
use tokio::time::{Instant, sleep};

use crate::limits;

/// A description is cut to this length, so that it fits the smallest frame.
const TEXT_BYTES: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Decode,
    Framing,
    FrameTooSmall,
    Forced,
    Argument,
    OutOfRange,
    NotAllowed,
    NotImplemented,
    Unauthorized,
    NotFound,
    Exists,
    Disabled,
    TooLarge,
    Limit,
    MessageNotFound,
    LockLost,
    SessionLost,
    SessionLocked,
    Timeout,
    Busy,
    UnknownTransaction,
    Internal,
}

impl Condition {
    pub(crate) fn because(self, text: impl Into<String>) -> Failure {
        let mut text = text.into();
        text.truncate(text.floor_char_boundary(TEXT_BYTES));
        text.shrink_to_fit();
        Failure { condition: self, text }
    }

    /// Returns the symbol, and the status of a request or of HTTP.
    pub(crate) const fn wire(self) -> (&'static str, u16) {
        match self {
            Self::Decode => ("amqp:decode-error", 400),
            Self::Framing => ("amqp:connection:framing-error", 400),
            Self::FrameTooSmall => ("amqp:frame-size-too-small", 400),
            Self::Forced => ("amqp:connection:forced", 503),
            Self::Argument => ("com.microsoft:argument-error", 400),
            Self::OutOfRange => ("com.microsoft:argument-out-of-range", 400),
            Self::NotAllowed => ("amqp:not-allowed", 400),
            Self::NotImplemented => ("amqp:not-implemented", 501),
            Self::Unauthorized => ("amqp:unauthorized-access", 401),
            Self::NotFound => ("amqp:not-found", 404),
            Self::Exists => ("com.microsoft:entity-already-exists", 409),
            Self::Disabled => ("com.microsoft:entity-disabled", 403),
            Self::TooLarge => ("amqp:link:message-size-exceeded", 403),
            Self::Limit => ("amqp:resource-limit-exceeded", 403),
            Self::MessageNotFound => ("com.microsoft:message-not-found", 404),
            Self::LockLost => ("com.microsoft:message-lock-lost", 410),
            Self::SessionLost => ("com.microsoft:session-lock-lost", 410),
            Self::SessionLocked => ("com.microsoft:session-cannot-be-locked", 410),
            Self::Timeout => ("com.microsoft:timeout", 408),
            Self::Busy => ("com.microsoft:server-busy", 503),
            Self::UnknownTransaction => ("amqp:transaction:unknown-id", 400),
            Self::Internal => ("amqp:internal-error", 500),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) condition: Condition,
    pub(crate) text: String,
}

impl Failure {
    /// Clients look for these words.
    pub(crate) fn missing(name: &str) -> Self {
        Condition::NotFound.because(format!("The messaging entity '{name}' could not be found."))
    }

    pub(crate) fn no_memory() -> Self {
        Condition::Busy.because("the memory for clients is in use")
    }

    pub(crate) fn link_closed() -> Self {
        Condition::Forced.because("the link was closed before its long work was done")
    }

    pub(crate) fn to_wire(&self) -> Error {
        Error {
            condition: ErrorCondition::Custom(self.condition.wire().0.into()),
            description: Some(self.text.clone()),

            // Python's client hangs without it.
            info: Some(Box::default()),
        }
    }

    pub(crate) fn rejected(&self) -> DeliveryState {
        DeliveryState::Rejected(Rejected { error: Some(self.to_wire()) })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {:?}", self.condition.wire().0, self.text)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Condition::Forced.because(error.to_string())
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let condition = match (&error, error.code()) {
            (BrokerError::UnknownQueue { name } | BrokerError::UnknownTopic { name }, _) => {
                return Self::missing(name);
            }
            (BrokerError::Queue(QueueError::UnknownLedger), _)
            | (_, ErrorCode::UnknownQueue | ErrorCode::UnknownTopic) => Condition::NotFound,
            (BrokerError::Queue(QueueError::SessionLost), _) => Condition::SessionLost,
            (BrokerError::Queue(QueueError::SessionLocked), _) => Condition::SessionLocked,
            (BrokerError::Queue(QueueError::NotDeferred(_)), _) => {
                return Condition::MessageNotFound
                    .because("a message is not deferred, or is locked");
            }
            (
                BrokerError::Queue(QueueError::TooManySessions)
                | BrokerError::QueueFull
                | BrokerError::DiskFull,
                _,
            ) => Condition::Limit,
            (_, ErrorCode::Denied | ErrorCode::Unauthenticated) => Condition::Unauthorized,
            (_, ErrorCode::QueueExists | ErrorCode::TopicExists) => Condition::Exists,
            (_, ErrorCode::RecordTooLarge) => Condition::TooLarge,
            (_, ErrorCode::UnknownOutcome) => {
                return Condition::Timeout
                    .because("the outcome is unknown, because the leader did not answer");
            }
            _ => match error.kind() {
                ErrorKind::Retry | ErrorKind::Fenced | ErrorKind::Corrupt => Condition::Busy,
                ErrorKind::Invalid => Condition::NotAllowed,
                ErrorKind::Fatal => Condition::Internal,
            },
        };
        condition.because(error.describe())
    }
}

/// Repeats a harmless call during an election, so that the client keeps its link.
pub(crate) async fn persist<T, F: Future<Output = Result<T, BrokerError>>>(
    call: impl Fn() -> F,
) -> Result<T, Failure> {
    let deadline = Instant::now() + limits::PATIENCE;
    loop {
        match call().await {
            Err(error @ BrokerError::SteppedAside(_)) => return Err(error.into()),
            Err(error)
                if error.kind() == ErrorKind::Retry
                    && Instant::now() + error.retry_after() < deadline =>
            {
                sleep(error.retry_after().max(limits::RETRY_PAUSE)).await
            }
            done => return Ok(done?),
        }
    }
}
