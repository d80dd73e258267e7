//! Errors of calls, and their gRPC codes. The clients retry `UNAVAILABLE` and `RESOURCE_EXHAUSTED`.

use std::fmt::Display;

use duramen_broker::BrokerError;
use duramen_metadata::{PlanError, Refusal};
use duramen_queue::QueueError;
use duramen_types::ErrorKind;
use tonic::{Code, Status};

use crate::limits;

/// Why a call failed.
#[derive(Debug)]
pub(crate) struct CallError(pub(crate) Status);

impl CallError {
    pub(crate) fn new(code: Code, message: impl Display) -> Self {
        let mut message = message.to_string();
        message.truncate(message.floor_char_boundary(limits::STATUS_MESSAGE_BYTES));
        Self(Status::new(code, message))
    }

    /// The clients repeat an acknowledgement only after `UNAVAILABLE`.
    pub(crate) fn for_acknowledgement(self) -> Self {
        match self.0.code() {
            Code::ResourceExhausted => Self::new(Code::Unavailable, self.0.message()),
            _ => self,
        }
    }

    pub(crate) fn invalid(field: &str, rule: impl Display) -> Self {
        Self::new(Code::InvalidArgument, format_args!("invalid {field}: {rule}"))
    }

    pub(crate) fn unsupported(feature: &str) -> Self {
        Self::new(Code::Unimplemented, format_args!("Duramen does not support {feature}"))
    }
}

/// Rejects the first of some fields that a request uses.
pub(crate) fn reject_used(fields: &[(&str, bool)]) -> Result<(), CallError> {
    let used = fields.iter().find(|(_, is_used)| *is_used);
    used.map_or(Ok(()), |(field, _)| Err(CallError::unsupported(field)))
}

/// Whether an optional message differs from an absent one.
pub(crate) fn is_set<T: Default + PartialEq>(field: Option<&T>) -> bool {
    field.is_some_and(|value| *value != T::default())
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl From<QueueError> for CallError {
    fn from(error: QueueError) -> Self {
        BrokerError::from(error).into()
    }
}

impl From<BrokerError> for CallError {
    fn from(error: BrokerError) -> Self {
        Self::new(code(&error), error)
    }
}

fn code(error: &BrokerError) -> Code {
    match error {
        BrokerError::UnknownTopic { .. }
        | BrokerError::UnknownQueue { .. }
        | BrokerError::Plan(PlanError::UnknownTopic { .. })
        | BrokerError::Refused(Refusal::UnknownTopic | Refusal::UnknownQueue) => Code::NotFound,
        BrokerError::Plan(PlanError::TopicExists { .. })
        | BrokerError::Refused(Refusal::TopicExists { .. } | Refusal::QueueExists) => {
            Code::AlreadyExists
        }
        BrokerError::Denied { .. } => Code::PermissionDenied,
        BrokerError::Unauthenticated { .. } => Code::Unauthenticated,
        BrokerError::Plan(PlanError::LevelTooLow { .. }) => Code::FailedPrecondition,
        BrokerError::Overloaded
        | BrokerError::Throttled(_)
        | BrokerError::DiskFull
        | BrokerError::QueueFull
        | BrokerError::TooManyProducers
        | BrokerError::TooManyConnections { .. } => Code::ResourceExhausted,
        _ => match error.kind() {
            ErrorKind::Retry | ErrorKind::Fenced | ErrorKind::Corrupt => Code::Unavailable,
            ErrorKind::Invalid => Code::InvalidArgument,
            ErrorKind::Fatal => Code::Internal,
        },
    }
}
