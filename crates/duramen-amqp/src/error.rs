//! The errors that close a channel or a connection, with the reply codes of AMQP.

use std::fmt;

use duramen_broker::BrokerError;
use duramen_metadata::{PlanError, Refusal};
use duramen_queue::QueueError;
use duramen_topology::TopologyError;
use duramen_types::ErrorKind;

/// A reply code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    /// Clients reconnect after this code.
    ConnectionForced = 320,
    AccessRefused = 403,
    NotFound = 404,
    ResourceLocked = 405,
    PreconditionFailed = 406,
    FrameError = 501,
    SyntaxError = 502,
    CommandInvalid = 503,
    ChannelError = 504,
    UnexpectedFrame = 505,
    ResourceError = 506,
    NotAllowed = 530,
    NotImplemented = 540,
    InternalError = 541,
}

impl Code {
    /// Creates an error with this code.
    pub(crate) fn because(self, reason: impl fmt::Display) -> Failure {
        Failure {
            code: self,
            reason: reason.to_string(),
            is_temporary: self == Self::ConnectionForced,
            is_node_sick: false,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::SyntaxError => "SYNTAX_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }
}

/// Why a command failed. Clients search the text for the name of the code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} - {reason}", code.name())]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) reason: String,
    /// Whether the same call may succeed later at this node.
    pub(crate) is_temporary: bool,
    /// Whether the client should move to another node instead of waiting for this one.
    pub(crate) is_node_sick: bool,
}

impl Failure {
    pub(crate) fn unsupported(feature: impl fmt::Display) -> Self {
        Code::NotImplemented.because(format_args!("Duramen does not support {feature}"))
    }

    pub(crate) fn no_queue(name: &str) -> Self {
        Code::NotFound.because(format_args!("no queue '{name}'"))
    }

    pub(crate) fn in_exclusive_use(queue: &str) -> Self {
        Code::AccessRefused.because(format_args!("queue '{queue}' in exclusive use"))
    }

    pub(crate) fn no_exchange(name: &str) -> Self {
        Code::NotFound.because(format_args!("no exchange '{name}'"))
    }

    /// Whether the connection stays open, and only the channel is closed.
    pub(crate) const fn is_of_channel(&self) -> bool {
        matches!(self.code as u16, 403..=406 | 540)
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let code = match (&error, error.kind()) {
            (BrokerError::Denied { .. } | BrokerError::Unauthenticated { .. }, _) => {
                Code::AccessRefused
            }
            (
                BrokerError::UnknownQueue { .. }
                | BrokerError::UnknownTopic { .. }
                | BrokerError::TopicReplaced { .. }
                | BrokerError::Queue(QueueError::UnknownLedger)
                | BrokerError::Plan(PlanError::UnknownTopic { .. } | PlanError::TopicReplaced { .. })
                | BrokerError::Refused(
                    Refusal::UnknownQueue
                    | Refusal::UnknownTopic
                    | Refusal::Topology(
                        TopologyError::UnknownHost
                        | TopologyError::UnknownExchange
                        | TopologyError::UnknownQueue,
                    )
                    | Refusal::TopicReplaced { .. },
                ),
                _,
            ) => Code::NotFound,
            (BrokerError::Plan(PlanError::LevelTooLow { .. }), _) => Code::NotImplemented,
            (_, ErrorKind::Invalid) => Code::PreconditionFailed,
            (_, ErrorKind::Retry | ErrorKind::Fenced) => Code::ConnectionForced,
            (_, ErrorKind::Corrupt | ErrorKind::Fatal) => Code::InternalError,
        };
        let is_final = matches!(error, BrokerError::ShuttingDown);
        let is_node_sick = matches!(error, BrokerError::SteppedAside(_));
        let failure = code.because(error);
        Self { is_temporary: failure.is_temporary && !is_final, is_node_sick, ..failure }
    }
}

/// Treats the absence of a queue or topic as success.
pub(crate) fn ignore_missing<T>(result: Result<T, impl Into<Failure>>) -> Result<(), Failure> {
    match result.map_err(Into::into) {
        Err(failure) if failure.code != Code::NotFound => Err(failure),
        _ => Ok(()),
    }
}
