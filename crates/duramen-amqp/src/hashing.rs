//! The arguments of a consistent-hash exchange, and the part of a message that they select.

use amq_protocol::types::ShortString;
use duramen_topology::hashing::Hashed;

use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text};
use crate::message::Message;

pub(crate) const HEADER: &str = "hash-header";
pub(crate) const PROPERTY: &str = "hash-property";

/// Combines the values of the two arguments.
pub(crate) fn parse(header: Option<String>, property: Option<String>) -> Result<Hashed, Failure> {
    let refused = |reason: String| Err(Code::PreconditionFailed.because(reason));
    match (header, property) {
        (None, None) => Ok(Hashed::Key),
        (Some(name), None) => Ok(Hashed::Header(name)),
        (None, Some(name)) => match name.as_str() {
            "message_id" => Ok(Hashed::MessageId),
            "correlation_id" => Ok(Hashed::CorrelationId),
            "timestamp" => Ok(Hashed::Timestamp),
            _ => refused(format!("{PROPERTY} must be message_id, correlation_id or timestamp")),
        },
        (Some(_), Some(_)) => refused(format!("{HEADER} and {PROPERTY} exclude each other")),
    }
}

/// Returns the argument that was declared.
pub(crate) fn argument(hashed: &Hashed) -> Option<(&'static str, &str)> {
    match hashed {
        Hashed::Key => None,
        Hashed::Header(name) => Some((HEADER, name)),
        Hashed::MessageId => Some((PROPERTY, "message_id")),
        Hashed::CorrelationId => Some((PROPERTY, "correlation_id")),
        Hashed::Timestamp => Some((PROPERTY, "timestamp")),
    }
}

/// All messages without the part have the same value. A number counts the same at any width.
pub(crate) fn value(hashed: &Hashed, message: &Message) -> Vec<u8> {
    let all = &message.properties;
    let text = match hashed {
        Hashed::Key => Some(message.routing_key.clone()),
        Hashed::Header(name) => message.header(name).map(|value| {
            let plain = as_integer(value).map(|it| it.to_string());
            let plain = plain.or_else(|| as_text(value).map(str::to_owned));
            plain.unwrap_or_else(|| serde_json::to_string(value).unwrap_or_default())
        }),
        Hashed::MessageId => all.message_id().as_ref().map(ShortString::to_string),
        Hashed::CorrelationId => all.correlation_id().as_ref().map(ShortString::to_string),
        Hashed::Timestamp => all.timestamp().map(|seconds| seconds.to_string()),
    };
    text.unwrap_or_default().into_bytes()
}
