//! Parses and formats messages and their ids.

use duramen_client::{MessageId, MessageState, PeekedMessage, Timestamp};
use duramen_command::render::{RecordJson, Shown};
use duramen_report::escape;
use serde::Serialize;

/// Characters of a key, value or error in a table.
const PREVIEW_CHARS: usize = 48;

/// Parses `TOPIC/PARTITION/OFFSET`.
pub(crate) fn parse_id(text: &str) -> Result<MessageId, &'static str> {
    let parse = || {
        let (topic, rest) = text.split_once('/').filter(|(topic, _)| !topic.is_empty())?;
        let (partition, offset) = rest.split_once('/')?;
        let (partition, offset) = (partition.parse().ok()?, offset.parse().ok()?);
        Some(MessageId { topic: topic.into(), partition, offset })
    };
    parse().ok_or("must be TOPIC/PARTITION/OFFSET, such as orders/0/42")
}

/// Formats an id as [`parse_id`] expects it.
pub(crate) fn id_text(id: &MessageId) -> String {
    format!("{}/{}/{}", id.topic, id.partition, id.offset)
}

pub(super) const fn state_name(state: MessageState) -> &'static str {
    match state {
        MessageState::Unspecified => "unknown",
        MessageState::Ready => "ready",
        MessageState::Leased => "leased",
        MessageState::Waiting => "waiting",
        MessageState::Dead => "dead",
        MessageState::Parked => "parked",
    }
}

/// Returns the beginning of some bytes for a table, or a dash if there are none.
pub(super) fn preview(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else { return "-".into() };
    let text = String::from_utf8_lossy(bytes);
    match text.char_indices().nth(PREVIEW_CHARS) {
        Some((end, _)) => format!("{}…", escape::line(&text[..end])),
        None => escape::line(&text).into_owned(),
    }
}

/// A message as JSON. The fields are a stable interface.
#[derive(Debug, Serialize)]
pub(crate) struct MessageJson<'a> {
    #[serde(flatten)]
    record: RecordJson<'a>,
    state: &'static str,
    deliveries: u32,
    failures: u32,
    redrives: u32,
    time: Option<i64>,
    worker: Option<&'a str>,
    cause: Option<&'a str>,
    error: Option<&'a str>,
}

impl<'a> MessageJson<'a> {
    pub(crate) fn new(message: &'a PeekedMessage) -> Self {
        let or_null = |text: &'a str| (!text.is_empty()).then_some(text);
        Self {
            record: RecordJson::new(&Shown::owned(&message.record)),
            state: state_name(message.state),
            deliveries: message.deliveries,
            failures: message.failures,
            redrives: message.redrives,
            time: message.time.map(Timestamp::as_millis),
            worker: or_null(&message.worker),
            cause: or_null(&message.cause),
            error: or_null(&message.error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_has_exactly_three_parts() {
        let id = MessageId { topic: "a.b".into(), partition: 1, offset: 42 };
        assert_eq!(id_text(&id), "a.b/1/42");
        assert_eq!(parse_id("a.b/1/42"), Ok(id));
        for wrong in ["", "a/1", "/1/2", "a/1/2/3", "a/1/-2", "a/4294967296/2"] {
            assert!(parse_id(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn preview_is_one_short_line() {
        assert_eq!(preview(Some(b"a\nb\x1b[2J")), r"a\nb\u001b[2J");
        assert_eq!(preview(Some("é".repeat(100).as_bytes())), "é".repeat(PREVIEW_CHARS) + "…");
    }
}
