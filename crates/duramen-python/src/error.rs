//! Maps the client's errors to the classes in `errors.py`. Only Python's threads may call this.

use duramen_client::{ClientError, ErrorCode, ErrorKind};
use pyo3::prelude::*;

pub(crate) fn new(class: &str, text: &str) -> PyErr {
    with_code(class, text, None)
}

pub(crate) fn invalid(name: &str, rule: &str) -> PyErr {
    new("InvalidError", &format!("{name} must {rule}"))
}

pub(crate) fn convert(error: ClientError) -> PyErr {
    let code = error.code().map(|code| code.as_str_name().trim_start_matches("ERROR_CODE_"));
    with_code(class_of(&error), &error.to_string(), code)
}

fn with_code(class: &str, text: &str, code: Option<&str>) -> PyErr {
    Python::attach(|py| {
        let error = py.import("duramen.errors")?.call_method1(class, (text,))?;
        error.setattr("code", code)?;
        Ok(PyErr::from_value(error))
    })
    .unwrap_or_else(|failure| failure)
}

fn class_of(error: &ClientError) -> &'static str {
    match (error, error.code()) {
        (ClientError::Tls { .. } | ClientError::InvalidTls(_), _) => "TlsError",
        (ClientError::RecordTooLarge { .. }, _) | (_, Some(ErrorCode::RecordTooLarge)) => {
            "RecordTooLargeError"
        }
        (_, Some(ErrorCode::Denied)) => "DeniedError",
        (_, Some(ErrorCode::Unauthenticated)) => "UnauthenticatedError",
        (_, Some(ErrorCode::OffsetOutOfRange)) => "OffsetOutOfRangeError",
        (_, Some(ErrorCode::TopicExists | ErrorCode::QueueExists)) => "AlreadyExistsError",
        (_, Some(ErrorCode::UnknownTopic | ErrorCode::UnknownPartition))
        | (_, Some(ErrorCode::UnknownGroup | ErrorCode::UnknownQueue)) => "NotFoundError",
        _ => match error.kind() {
            ErrorKind::Retry => "RetryableError",
            ErrorKind::UnknownOutcome => "UnknownOutcomeError",
            ErrorKind::Fenced => "FencedError",
            ErrorKind::Invalid => "InvalidError",
            ErrorKind::Corrupt => "CorruptError",
            ErrorKind::Closed => "ClosedError",
        },
    }
}
