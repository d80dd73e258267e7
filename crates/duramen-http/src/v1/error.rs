//! The errors of the JSON API. They have the codes of the gRPC API.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use duramen_broker::{BrokerError, ErrorCode};
use duramen_report::objects::ErrorJson;
use http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};

use crate::error::{Failure, MESSAGE_BYTES};

const PREFIX: &str = "ERROR_CODE_";

/// A request that has failed, here or at another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ApiError {
    status: u16,
    pub(super) body: ErrorJson,
    /// Whether the object store has failed. That error has no code of its own.
    #[serde(default)]
    pub(super) is_of_tier: bool,
}

impl ApiError {
    pub(crate) fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        let (error, mut text) = (code.as_str_name().trim_start_matches(PREFIX).into(), text.into());
        text.truncate(text.floor_char_boundary(MESSAGE_BYTES));
        let hint = match code {
            ErrorCode::Unauthenticated => Some("log in, or send the header Authorization"),
            ErrorCode::UnknownOutcome => {
                Some("check whether the request had an effect before you repeat it")
            }
            ErrorCode::GroupChanged => Some("plan the reset again, or apply the plan with force"),
            _ => None,
        };
        Self {
            status: status(code),
            body: ErrorJson { error, text, hint: hint.map(str::to_owned) },
            is_of_tier: false,
        }
    }

    pub(super) fn invalid(text: impl ToString) -> Self {
        Self::new(ErrorCode::InvalidRequest, text.to_string())
    }

    /// Reports a missing object of a kind that has no error code of its own.
    pub(super) fn not_found(text: impl ToString) -> Self {
        Self { status: 404, ..Self::invalid(text) }
    }

    pub(super) fn no_memory() -> Self {
        Self::new(ErrorCode::Overloaded, "the memory for clients is in use: try again")
    }

    pub(crate) fn with_hint(mut self, hint: &str) -> Self {
        self.body.hint = Some(hint.to_owned());
        self
    }

    pub(super) fn is(&self, code: ErrorCode) -> bool {
        code.as_str_name().strip_prefix(PREFIX) == Some(&self.body.error)
    }

    /// Whether the request had no effect, because it did not reach a leader.
    pub(super) fn is_without_leader(&self) -> bool {
        [ErrorCode::NotLeader, ErrorCode::Unavailable].into_iter().any(|code| self.is(code))
    }
}

const fn status(code: ErrorCode) -> u16 {
    use ErrorCode as E;
    match code {
        E::InvalidRequest | E::InvalidTopicName | E::InvalidConfig => 400,
        E::CorruptBatch | E::UnsupportedCompression => 422,
        E::Unauthenticated => 401,
        E::Denied => 403,
        E::UnknownTopic | E::UnknownPartition | E::OffsetOutOfRange => 404,
        E::UnknownGroup | E::UnknownMember | E::UnknownQueue | E::UnknownUser => 404,
        E::TopicExists | E::QueueExists | E::UserExists | E::UnknownTopicId => 409,
        E::GroupChanged | E::GroupInUse | E::GroupLimit | E::JobRunning => 409,
        E::StaleMemberEpoch | E::PartitionNotHeld | E::OffsetBehind => 409,
        E::OutOfOrderSequence | E::ProducerFenced | E::UnknownProducer => 409,
        E::NotEnoughNodes | E::SecurityDisabled => 409,
        E::RecordTooLarge => 413,
        E::Overloaded => 429,
        E::Unspecified | E::Storage => 500,
        E::NotLeader | E::Unavailable | E::ShuttingDown | E::CorruptReplica => 503,
        E::UnknownOutcome | E::Deadline | E::NoReply => 503,
        E::DiskFull => 507,
    }
}

impl From<BrokerError> for ApiError {
    fn from(error: BrokerError) -> Self {
        match error {
            // The broker's text is for clients that have sequence numbers.
            BrokerError::UnknownOutcome => {
                Self::new(error.code(), "there was no answer in time, so the outcome is unknown")
            }
            BrokerError::Tier { .. } => {
                Self { is_of_tier: true, ..Self::new(error.code(), error.describe()) }
            }
            _ => Self::new(error.code(), error.describe()),
        }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        match failure.into_parts() {
            (StatusCode::SERVICE_UNAVAILABLE, _) => Self::no_memory(),
            (status, text) => Self { status: status.as_u16(), ..Self::invalid(text) },
        }
    }
}

impl From<StatusCode> for ApiError {
    fn from(status: StatusCode) -> Self {
        Self::from(Failure::from(status)).with_hint("/v1/openapi.json lists the routes")
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = serde_json::to_string(&self.body).unwrap_or_default() + "\n";
        let mut response = Response::new(Body::from(body));
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.is(ErrorCode::Unauthenticated) {
            // For `Basic`, a browser would open its own dialog.
            let scheme = HeaderValue::from_static(r#"Bearer realm="duramen""#);
            response.headers_mut().insert(WWW_AUTHENTICATE, scheme);
        }
        response
    }
}
