//! Errors of calls, and their gRPC codes. The clients retry `UNAVAILABLE` and `RESOURCE_EXHAUSTED`.

use std::fmt::Display;

use duramen_broker::{BrokerError, SchemaError};
use duramen_metadata::{PlanError, Refusal};
use duramen_net::http1::RequestError;
use duramen_queue::QueueError;
use duramen_schema::RegistryError;
use duramen_types::ErrorKind;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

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

    /// The clients repeat an acknowledgement only after `UNAVAILABLE`. Without details, that for Python reports
    /// a failed one as a success.
    pub(crate) fn for_acknowledgement(self) -> Self {
        if !self.0.details().is_empty() {
            return self;
        }
        let code = match self.0.code() {
            Code::ResourceExhausted => Code::Unavailable,
            other => other,
        };
        Self(Status::with_error_details_vec(code, self.0.message(), []))
    }

    pub(crate) fn invalid(field: &str, rule: impl Display) -> Self {
        Self::new(Code::InvalidArgument, format_args!("invalid {field}: {rule}"))
    }

    pub(crate) fn not_found(path: &str) -> Self {
        Self::new(Code::NotFound, format_args!("{path:?} does not exist"))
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

impl From<RequestError> for CallError {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::TooLarge(_) => Code::InvalidArgument,
            RequestError::Incomplete | RequestError::Stalled => Code::Unavailable,
            RequestError::NoMemory => Code::ResourceExhausted,
            RequestError::TimedOut => Code::DeadlineExceeded,
            RequestError::FromBrowser => Code::PermissionDenied,
        };
        Self::new(code, error)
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

impl From<SchemaError> for CallError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::Broker(error) => error.into(),
            SchemaError::Registry(error) => error.into(),
        }
    }
}

impl From<RegistryError> for CallError {
    fn from(error: RegistryError) -> Self {
        let code = match error {
            RegistryError::UnknownSubject
            | RegistryError::UnknownVersion(_)
            | RegistryError::SubjectDeleted
            | RegistryError::VersionDeleted(_) => Code::NotFound,
            RegistryError::SubjectExists => Code::AlreadyExists,
            RegistryError::InvalidSubject
            | RegistryError::InvalidSchema(_)
            | RegistryError::TooLarge
            | RegistryError::Incompatible(_) => Code::InvalidArgument,
            _ => Code::FailedPrecondition,
        };
        Self::new(code, error)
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
