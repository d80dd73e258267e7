//! Shortens the errors of S3. They reach logs and users, but the library's text has the address and
//! the whole response, which can repeat a token.

use duramen_command::error::full_text;
use duramen_env::store::StoreError;
use object_store::Error;
use object_store::client::HttpError;

use crate::limits;

/// Precedes the response in an error's text. The library does not export the type that has the status.
const STATUS: &str = "status code: ";

/// Whether the store may have refused the form of a request. The transport turns 501 into 400.
pub(crate) fn is_rejection(error: &Error) -> bool {
    let text = full_text(error);
    text.split_once(STATUS).is_some_and(|(_, it)| it.starts_with("400") || it.starts_with("403"))
}

pub(crate) fn classify(error: Error) -> StoreError {
    let text = full_text(&error);
    let Some((_, response)) = text.split_once(STATUS) else {
        if text.contains("timed out") || text.contains("deadline has elapsed") {
            return StoreError::TimedOut;
        }
        return StoreError::Other(describe_cause(&error));
    };
    let (status, body) = response.split_once(':').unwrap_or((response, ""));
    let reason = match error_code(body) {
        Some(code) => format!("{status} ({code})"),
        None => status.to_owned(),
    };
    let is_denied =
        status.starts_with("401") || status.starts_with("403") || body.contains("ExpiredToken");
    match error {
        Error::NotFound { .. } if !body.contains("NoSuchBucket") => StoreError::Missing,
        Error::AlreadyExists { .. } if !status.starts_with("409") => StoreError::Exists,
        _ if is_denied => StoreError::Denied(reason),
        _ => StoreError::Other(format!("the store answered {reason}")),
    }
}

fn error_code(body: &str) -> Option<&str> {
    let (code, _) = body.split_once("<Code>")?.1.split_once("</Code>")?;
    let is_word = code.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (is_word && code.len() <= limits::ERROR_CODE_BYTES).then_some(code)
}

/// Describes the innermost cause. The outer ones have the request's address.
fn describe_cause(mut error: &(dyn std::error::Error + 'static)) -> String {
    let mut is_transport = false;
    while let Some(cause) = error.source() {
        is_transport |= cause.is::<HttpError>();
        error = cause;
    }
    if is_transport {
        return format!("could not reach the store or its source of credentials: {error}");
    }
    error.to_string()
}
