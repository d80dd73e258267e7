//! Maps errors to the statuses and codes of Confluent's API.

use axum::response::{IntoResponse, Response};
use duramen_broker::{BrokerError, SchemaError};
use duramen_metadata::PlanError;
use duramen_schema::RegistryError;
use duramen_types::ErrorKind;
use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, StatusCode};
use serde_json::json;

use crate::call::respond;

/// A message may quote the request, and is cut after this many bytes.
pub(crate) const MESSAGE_BYTES: usize = 8 << 10;

/// A request that has failed.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The status, or the status followed by two digits.
    code: u16,
    message: String,
}

impl Failure {
    pub(crate) fn new(code: u16, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(crate) fn into_parts(self) -> (StatusCode, String) {
        let Self { code, mut message } = self;
        let status = StatusCode::from_u16(if code < 1_000 { code } else { code / 100 });
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES));
        (status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), message)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let (code, (status, message)) = (self.code, self.into_parts());
        let body = json!({"error_code": code, "message": message});
        let mut response = respond(status, body.to_string().into());
        if status == StatusCode::UNAUTHORIZED {
            for scheme in [r#"Basic realm="duramen""#, r#"Bearer realm="duramen""#] {
                response.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
            }
        }
        response
    }
}

impl From<StatusCode> for Failure {
    fn from(status: StatusCode) -> Self {
        Self::new(status.as_u16(), format!("HTTP {status}"))
    }
}

impl From<RegistryError> for Failure {
    fn from(error: RegistryError) -> Self {
        let code = match error {
            RegistryError::UnknownSubject => 40401,
            RegistryError::UnknownVersion(_) => 40402,
            RegistryError::UnknownSchema => 40403,
            RegistryError::SubjectDeleted => 40404,
            RegistryError::SubjectNotDeleted => 40405,
            RegistryError::VersionDeleted(_) => 40406,
            RegistryError::VersionNotDeleted(_) => 40407,
            RegistryError::NoLevel => 40408,
            RegistryError::Incompatible(_) => 409,
            RegistryError::InvalidSchema(_) => 42201,
            RegistryError::SubjectFull
            | RegistryError::RegistryFull
            | RegistryError::NotPermitted(_)
            | RegistryError::SubjectExists
            | RegistryError::NumbersUsed => 42205,
            RegistryError::Referenced(_) => 42206,
            RegistryError::InvalidSubject => 42208,
            RegistryError::TooLarge => 42209,
        };
        Self::new(code, error.to_string())
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let code = match error {
            BrokerError::Unauthenticated { .. } => 40101,
            BrokerError::Denied { .. } => 40301,
            BrokerError::Plan(PlanError::LevelTooLow { .. }) => 42205,
            BrokerError::Throttled(_) | BrokerError::TooManyConnections { .. } => 42901,
            BrokerError::Overloaded => return Self::new(42901, "too many requests are waiting"),
            BrokerError::UnknownOutcome => {
                let text =
                    "the request timed out: if it asked for a change, that may have been made";
                return Self::new(50002, text);
            }
            BrokerError::Deadline(_) => 50002,
            BrokerError::DiskFull => 50001,
            _ if error.kind() == ErrorKind::Retry => 50003,
            _ => 50001,
        };
        Self::new(code, error.to_string())
    }
}

impl From<SchemaError> for Failure {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::Registry(error) => error.into(),
            SchemaError::Broker(error) => error.into(),
        }
    }
}
