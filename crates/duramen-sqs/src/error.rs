//! The errors of SQS, and how those of the broker map to them.

use std::fmt::Display;

use duramen_broker::BrokerError;
use duramen_metadata::Refusal;
use duramen_net::http1::RequestError;
use duramen_queue::QueueError;
use duramen_types::ErrorKind;
use http::StatusCode;

use crate::limits;

/// The kind of an error. The names of the variants are those that SQS or SNS sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    AccessDenied,
    BatchEntryIdsNotDistinct,
    BatchRequestTooLong,
    EmptyBatchRequest,
    InternalFailure,
    InvalidAction,
    InvalidAttributeName,
    InvalidAttributeValue,
    InvalidBatchEntryId,
    InvalidMessageContents,
    InvalidParameterValue,
    InvalidSecurity,
    MessageNotInflight,
    MissingParameter,
    NotFound,
    OverLimit,
    QueueDeletedRecently,
    QueueDoesNotExist,
    QueueNameExists,
    ReceiptHandleIsInvalid,
    RequestThrottled,
    ResourceNotFoundException,
    ServiceUnavailable,
    TagLimitExceeded,
    TooManyEntriesInBatchRequest,
    UnsupportedOperation,
}

impl Code {
    pub(crate) fn because(self, reason: impl Display) -> Failure {
        let mut message = reason.to_string();
        message.truncate(message.floor_char_boundary(limits::ERROR_BYTES_MAX));
        Failure { code: self, message }
    }

    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied
            | Self::InvalidSecurity
            | Self::OverLimit
            | Self::RequestThrottled => StatusCode::FORBIDDEN,
            Self::NotFound | Self::ResourceNotFoundException => StatusCode::NOT_FOUND,
            Self::InternalFailure => StatusCode::INTERNAL_SERVER_ERROR,
            Self::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    /// Returns the name in the older Query protocol, which the SDKs still report as the code.
    pub(crate) fn query_name(self) -> String {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue".to_owned(),
            Self::QueueNameExists => "QueueAlreadyExists".to_owned(),
            Self::BatchEntryIdsNotDistinct
            | Self::BatchRequestTooLong
            | Self::EmptyBatchRequest
            | Self::InvalidBatchEntryId
            | Self::MessageNotInflight
            | Self::QueueDeletedRecently
            | Self::TooManyEntriesInBatchRequest
            | Self::UnsupportedOperation => format!("AWS.SimpleQueueService.{self:?}"),
            _ => format!("{self:?}"),
        }
    }
}

/// The failure of a request, or of one entry in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    pub(crate) message: String,
}

pub(crate) fn invalid(reason: impl Display) -> Failure {
    Code::InvalidParameterValue.because(reason)
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let code = match &error {
            BrokerError::UnknownQueue { .. }
            | BrokerError::UnknownTopic { .. }
            | BrokerError::Refused(Refusal::UnknownQueue)
            | BrokerError::Queue(QueueError::UnknownLedger) => Code::QueueDoesNotExist,
            BrokerError::Denied { .. } => Code::AccessDenied,
            BrokerError::Unauthenticated { .. } => Code::InvalidSecurity,
            BrokerError::Throttled(_) | BrokerError::TooManyConnections { .. } => {
                Code::RequestThrottled
            }
            _ => match error.kind() {
                ErrorKind::Invalid => Code::InvalidParameterValue,
                ErrorKind::Retry | ErrorKind::Fenced => Code::ServiceUnavailable,
                ErrorKind::Corrupt | ErrorKind::Fatal => Code::InternalFailure,
            },
        };
        code.because(error)
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::TooLarge(_) => Code::InvalidParameterValue,
            RequestError::FromBrowser => Code::AccessDenied,
            RequestError::Incomplete
            | RequestError::Stalled
            | RequestError::NoMemory
            | RequestError::TimedOut => Code::ServiceUnavailable,
        };
        code.because(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_text_is_shortened() {
        let failure = invalid("é".repeat(limits::ERROR_BYTES_MAX));
        assert_eq!(failure.message.len(), limits::ERROR_BYTES_MAX);
    }

    #[test]
    fn temporary_errors_have_a_status_that_clients_retry() {
        for error in [BrokerError::NoLeader, BrokerError::UnknownOutcome, BrokerError::DiskFull] {
            let response = Failure::from(error).response();
            assert_eq!(response.status(), 503);
            assert_eq!(response.headers()["x-amzn-query-error"], "ServiceUnavailable;Receiver");
        }
    }
}
