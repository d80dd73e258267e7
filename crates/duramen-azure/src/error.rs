//! The errors of Azure Storage, and how those of the broker map to them.

use std::fmt::Display;

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_metadata::Refusal;
use duramen_net::http1::RequestError;
use duramen_queue::QueueError;
use duramen_types::ErrorKind;
use http::{Response, StatusCode};

use crate::limits;

/// The kind of an error. The names of the variants are those that Azure sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    AuthenticationFailed,
    AuthorizationPermissionMismatch,
    AuthorizationResourceTypeMismatch,
    AuthorizationServiceMismatch,
    AuthorizationSourceIPMismatch,
    InternalError,
    InvalidInput,
    InvalidMetadata,
    InvalidQueryParameterValue,
    InvalidResourceName,
    InvalidUri,
    InvalidXmlDocument,
    InvalidXmlNodeValue,
    MessageNotFound,
    MetadataTooLarge,
    MissingRequiredHeader,
    MissingRequiredQueryParameter,
    OutOfRangeQueryParameterValue,
    PopReceiptMismatch,
    QueueAlreadyExists,
    QueueBeingDeleted,
    QueueNotFound,
    RequestBodyTooLarge,
    ServerBusy,
    UnsupportedHttpVerb,
    UnsupportedQueryParameter,
}

impl Code {
    pub(crate) fn because(self, reason: impl Display) -> Failure {
        let mut message = reason.to_string();
        message.truncate(message.floor_char_boundary(limits::ERROR_BYTES_MAX));
        Failure { code: self, message }
    }

    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::AuthenticationFailed
            | Self::AuthorizationPermissionMismatch
            | Self::AuthorizationResourceTypeMismatch
            | Self::AuthorizationServiceMismatch
            | Self::AuthorizationSourceIPMismatch => StatusCode::FORBIDDEN,
            Self::MessageNotFound | Self::QueueNotFound => StatusCode::NOT_FOUND,
            Self::UnsupportedHttpVerb => StatusCode::METHOD_NOT_ALLOWED,
            Self::QueueAlreadyExists | Self::QueueBeingDeleted => StatusCode::CONFLICT,
            Self::RequestBodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            Self::ServerBusy => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// The failure of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
}

pub(crate) type Reply = Result<Response<Bytes>, Failure>;

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let code = match &error {
            BrokerError::UnknownQueue { .. }
            | BrokerError::UnknownTopic { .. }
            | BrokerError::Refused(Refusal::UnknownQueue)
            | BrokerError::Queue(QueueError::UnknownLedger) => Code::QueueNotFound,
            BrokerError::Denied { .. } => Code::AuthorizationPermissionMismatch,
            BrokerError::Unauthenticated { .. } => Code::AuthenticationFailed,
            BrokerError::TooLarge { .. } => Code::RequestBodyTooLarge,
            _ => match error.kind() {
                ErrorKind::Invalid => Code::InvalidInput,
                ErrorKind::Retry | ErrorKind::Fenced => Code::ServerBusy,
                ErrorKind::Corrupt | ErrorKind::Fatal => Code::InternalError,
            },
        };
        code.because(error)
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::TooLarge(_) => Code::RequestBodyTooLarge,
            RequestError::FromBrowser => Code::AuthenticationFailed,
            RequestError::Incomplete
            | RequestError::Stalled
            | RequestError::NoMemory
            | RequestError::TimedOut => Code::ServerBusy,
        };
        code.because(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_text_is_shortened() {
        let failure = Code::InvalidUri.because("é".repeat(limits::ERROR_BYTES_MAX));
        assert_eq!(failure.message.len(), limits::ERROR_BYTES_MAX);
    }
}
