//! Why an attempt on one node failed, and whether to retry.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use duramen_net::{ChannelError, TlsError};
use duramen_proto::v1::{self, ErrorCode};
use prost::Message as _;
use tonic::{Code, Status};

use crate::ClientError;

/// The reason why one attempt failed.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The node rejected the request.
    Refused(Box<v1::Error>),
    /// Nothing was sent, because no node is known or the connection failed.
    NotSent(ClientError),
    /// The connection broke, or no response came in time.
    Lost(ClientError),
    /// The record's delivery timeout expired before the attempt.
    Expired,
    /// Retrying cannot help.
    Final(ClientError),
}

impl Failure {
    /// Creates a failure from a gRPC status.
    pub(crate) fn from_status(status: &Status, address: &Arc<str>) -> Self {
        if let Some(error) = error_in(status) {
            return Self::Refused(Box::new(error));
        }
        let error =
            ClientError::Connection { address: Arc::clone(address), reason: reason(status).into() };
        if let Some(channel) = ChannelError::of(status) {
            return match channel {
                ChannelError::Lost { .. } => Self::Lost(error),
                ChannelError::BadAddress { .. } => Self::Final(error),
                ChannelError::Silent { .. }
                | ChannelError::ConnectTimeout { .. }
                | ChannelError::Connect { .. }
                | ChannelError::Handshake { .. } => {
                    let tls = |source| ClientError::Tls { address: Arc::clone(address), source };
                    Self::NotSent(TlsError::of(channel).map_or(error, tls))
                }
            };
        }
        let code = match status.code() {
            Code::Unimplemented | Code::InvalidArgument | Code::OutOfRange => {
                ErrorCode::InvalidRequest
            }
            Code::PermissionDenied => ErrorCode::Denied,
            Code::Unauthenticated => {
                let (code, message) = (ErrorCode::Unauthenticated.into(), status.message().into());
                return Self::Refused(Box::new(v1::Error {
                    code,
                    message,
                    ..v1::Error::default()
                }));
            }
            _ => return Self::Lost(error),
        };
        Self::Final(ClientError::refused(code, status.message().into()))
    }

    /// The node's error code, if any.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused(error) => Some(error.code()),
            _ => None,
        }
    }

    /// Whether the request may have taken effect.
    pub(crate) fn maybe_done(&self) -> bool {
        match self {
            Self::Lost(_) => true,
            Self::Refused(error) => matches!(
                error.code(),
                ErrorCode::UnknownOutcome | ErrorCode::Storage | ErrorCode::CorruptReplica
            ),
            Self::NotSent(_) | Self::Expired | Self::Final(_) => false,
        }
    }

    /// Whether the replica is damaged. Another replica may be intact.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self.code(), Some(ErrorCode::CorruptReplica | ErrorCode::Storage))
    }

    /// Whether a retry on this or another node may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NotSent(_) | Self::Lost(_) => true,
            Self::Expired | Self::Final(_) => false,
            Self::Refused(error) => matches!(
                error.code(),
                ErrorCode::UnknownTopic
                    | ErrorCode::NotLeader
                    | ErrorCode::Unavailable
                    | ErrorCode::UnknownOutcome
                    | ErrorCode::Overloaded
                    | ErrorCode::CorruptReplica
                    | ErrorCode::Storage
                    | ErrorCode::Deadline
                    | ErrorCode::ShuttingDown
                    | ErrorCode::Unauthenticated
                    | ErrorCode::DiskFull
            ),
        }
    }

    /// Whether TLS or authentication failed. Other nodes may accept the client.
    pub(crate) fn is_about_login(&self) -> bool {
        matches!(self, Self::NotSent(ClientError::Tls { .. }))
            || self.code() == Some(ErrorCode::Unauthenticated)
    }

    /// Whether the node is the right one but temporarily overloaded.
    pub(crate) fn is_about_load(&self) -> bool {
        matches!(
            self.code(),
            Some(ErrorCode::Overloaded | ErrorCode::DiskFull | ErrorCode::Deadline)
        )
    }

    /// Whether a quota of the client has caused the rejection.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self, Self::Refused(error) if error.throttled)
    }

    /// How long the node asks the client to wait.
    pub(crate) fn wait(&self) -> Duration {
        match self {
            Self::Refused(error) => Duration::from_millis(error.retry_after_ms.into()),
            _ => Duration::ZERO,
        }
    }

    /// Whether a queue is full.
    pub(crate) fn lacks_room(&self) -> bool {
        matches!(self, Self::Refused(it) if it.queue_full)
    }

    /// Converts the failure to the error for the caller.
    pub(crate) fn into_error(self) -> ClientError {
        match self {
            Self::Refused(error) => ClientError::refused(error.code(), error.message.into()),
            Self::NotSent(error) | Self::Lost(error) | Self::Final(error) => error,
            Self::Expired => ClientError::Timeout {
                what: "deliver",
                after: Duration::ZERO,
                maybe_done: false,
                last: None,
            },
        }
    }
}

/// Decodes the typed error in a status trailer.
fn error_in(status: &Status) -> Option<v1::Error> {
    let bytes = status.metadata().get_bin(v1::ERROR_TRAILER)?.to_bytes().ok()?;
    v1::Error::decode(bytes).ok()
}

/// Describes a status and its causes on one line.
fn reason(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        let next = error.to_string();
        if !text.contains(&next) {
            text.push_str(": ");
            text.push_str(&next);
        }
        source = error.source();
    }
    text
}
