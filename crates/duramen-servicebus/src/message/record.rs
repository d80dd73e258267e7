//! Converts between messages and records. What other protocols know stays readable for them.

use std::collections::BTreeSet;

use bytes::Bytes;
use duramen_broker::PlainRecord;
use duramen_queue::headers::{self, CORRELATION_ID, DELIVER_AT, MESSAGE_ID, POSTPONE, TTL};
use duramen_types::Timestamp;
use fe2o3_amqp_types::messaging::{Header, MessageId};
use serde_amqp::Value;

use super::{Body, Message, PARTITION_KEY, SCHEDULED};
use crate::format::{self, Budget, as_integer, as_text};
use crate::limits::{PROPERTIES_BYTES_MAX, VALUE_BYTES, VALUES_MAX};

const CONTENT_TYPE: &str = "content-type";
const PREFIX: &str = "servicebus-";
/// `text` or `sections`, unless the body is one data section.
const BODY: &str = "servicebus-body";
/// The encoded sections with all that has no header of its own.
const REST: &str = "servicebus-rest";
/// Before the name of a property whose value is encoded.
const TYPED: &str = "servicebus-property.";

/// The annotations of an earlier delivery, which a client may send again.
const OF_A_DELIVERY: [&str; 7] = [
    "x-opt-sequence-number",
    "x-opt-enqueue-sequence-number",
    "x-opt-enqueued-time",
    "x-opt-locked-until",
    "x-opt-message-state",
    "x-opt-deadletter-source",
    "x-opt-lock-token",
];

fn is_plain(name: &str) -> bool {
    !headers::is_reserved(name)
        && !matches!(name, CORRELATION_ID | CONTENT_TYPE | "amqp-properties")
        && !name.starts_with(PREFIX)
}

fn header_of(name: &str, value: &Value) -> (String, Option<Bytes>) {
    match value {
        Value::String(text) if is_plain(name) => (name.to_owned(), Some(text.clone().into())),
        _ => (format!("{TYPED}{name}"), Some(format::encode(value))),
    }
}

/// Returns the headers to remove and to set for new values of properties. A later one wins.
pub(crate) fn property_changes(properties: Vec<(&str, &Value)>) -> Vec<(String, Option<Bytes>)> {
    let changes = properties.into_iter().flat_map(|(name, value)| {
        let old =
            is_plain(name).then(|| name.to_owned()).into_iter().chain([format!("{TYPED}{name}")]);
        old.map(|it| (it, None)).chain([header_of(name, value)])
    });
    changes.collect()
}

/// Moves an id out of the properties if it is a string. Any other is copied, for the duplicate window.
fn take_id(id: &mut Option<MessageId>) -> Option<String> {
    match id.take()? {
        MessageId::String(text) => Some(text),
        // Python's client turns the ids of a received message into bytes.
        MessageId::Binary(bytes) if str::from_utf8(&bytes).is_ok() => {
            *id = Some(MessageId::Binary(bytes.clone()));
            String::from_utf8(bytes.into_vec()).ok()
        }
        other => Some(
            format::encode(id.insert(other)).iter().map(|byte| format!("{byte:02x}")).collect(),
        ),
    }
}

impl Message {
    pub(crate) fn to_record(
        &self,
        now: Timestamp,
        ttl_ms_max: Option<i64>,
        has_keyed_id: bool,
    ) -> PlainRecord {
        let kept = |map: &serde_amqp::primitives::OrderedMap<Value, Value>| {
            let own = map.iter().filter(|(key, value)| {
                **value != Value::Null && as_text(key).is_none_or(|it| !OF_A_DELIVERY.contains(&it))
            });
            own.map(|(key, value)| (key.clone(), value.clone())).collect()
        };
        let header = Header { priority: self.header.priority, ..Header::default() };
        let mut rest = Self {
            header,
            delivery_annotations: kept(&self.delivery_annotations),
            annotations: kept(&self.annotations),
            properties: self.properties.clone(),
            ..Self::default()
        };
        let (value, kind) = match &self.body {
            Body::Data(it) => (it, None),
            Body::Text(it) => (it, Some("text")),
            Body::Sections(it) => (it, Some("sections")),
        };
        let due =
            self.annotation(SCHEDULED).and_then(as_integer).filter(|due| *due > now.as_millis());
        rest.properties.absolute_expiry_time = None;
        let mut id = take_id(&mut rest.properties.message_id);
        let suffix = self.id_suffix(has_keyed_id);
        if let Some(id) = &mut id
            && !id.is_empty()
            && !suffix.is_empty()
        {
            id.push_str(&suffix);
            rest.properties.message_id = self.properties.message_id.clone();
        }
        let texts = [
            (MESSAGE_ID, id),
            (CORRELATION_ID, take_id(&mut rest.properties.correlation_id)),
            (CONTENT_TYPE, rest.properties.content_type.take().map(|it| it.0)),
            (TTL, self.ttl_ms().into_iter().chain(ttl_ms_max).min().map(|it| it.to_string())),
            (DELIVER_AT, due.map(|due| due.to_string())),
            // The time to live begins when the message is due.
            (POSTPONE, due.map(|due| due.saturating_sub(now.as_millis()).to_string())),
            (BODY, kind.map(str::to_owned)),
        ];
        let key = rest.properties.group_id.take().map(Bytes::from);
        let mut headers: Vec<_> = texts
            .into_iter()
            .filter_map(|(name, text)| Some((name.to_owned(), Some(text?.into()))))
            .collect();
        headers.extend(self.application.iter().map(|(name, value)| header_of(name, value)));
        let mut sections = Vec::new();
        if rest.header != Header::default() {
            rest.put_header(&mut sections);
        }
        rest.put_maps(&mut sections);
        headers.extend((!sections.is_empty()).then(|| (REST.to_owned(), Some(sections.into()))));
        PlainRecord { key, value: Some(value.clone()), headers, ..PlainRecord::default() }
    }

    /// Like [`Self::from_record`], with all that [`Self::to_record`] needs to give the same headers.
    pub(crate) fn as_sent(record: &PlainRecord) -> Self {
        let mut message = Self::from_record(record);
        message.header.ttl =
            headers::ttl_ms(record).map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        let id = take_id(&mut message.properties.message_id.clone()).unwrap_or_default();
        let stored = record.header(MESSAGE_ID).and_then(|it| str::from_utf8(it).ok());
        let suffix = stored.and_then(|it| it.strip_prefix(&id)).unwrap_or_default();
        message.copy_of = suffix.to_owned();
        message
    }

    /// Returns this message, with or without its partition key at the end of its id.
    pub(crate) fn with_keyed_id(&self, has_keyed_id: bool) -> Self {
        let mut message = Self { copy_of: String::new(), ..self.clone() };
        let rules = self.copy_of.strip_suffix(&message.id_suffix(true)).unwrap_or(&self.copy_of);
        rules.clone_into(&mut message.copy_of);
        message.copy_of = message.id_suffix(has_keyed_id);
        message
    }

    /// Gives the record of this message the differences of another one. What Service Bus does not know stays.
    pub(crate) fn change_record(&self, changed: &Self, record: &mut PlainRecord) {
        let before = self.to_record(record.timestamp, None, false);
        let after = changed.to_record(record.timestamp, None, false);
        let old: BTreeSet<_> = before.headers.iter().collect();
        let new: BTreeSet<_> = after.headers.iter().collect();
        let mut stale = BTreeSet::new();
        for (name, _) in old.symmetric_difference(&new) {
            stale.insert(name.as_str());
            // Another protocol stores a binary or a missing value under the plain name.
            stale.extend(name.strip_prefix(TYPED).filter(|it| is_plain(it)));
        }
        record.headers.retain(|(name, _)| !stale.contains(name.as_str()));
        record.headers.extend(after.headers.iter().filter(|it| !old.contains(it)).cloned());
        if before.key != after.key {
            record.key = after.key;
        }
    }

    /// Returns what tells this message from others with its id, for the duplicate window.
    fn id_suffix(&self, has_keyed_id: bool) -> String {
        let session = self.properties.group_id.as_deref();
        match session.or_else(|| as_text(self.annotation(PARTITION_KEY)?)) {
            // The length shows where the id ends.
            Some(key) if has_keyed_id => format!("{}/{key}#{}", self.copy_of, key.len()),
            _ => self.copy_of.clone(),
        }
    }

    /// The header has room for 49 days. Clients give a longer time as the difference of two properties.
    fn ttl_ms(&self) -> Option<i64> {
        let given = self.header.ttl.filter(|it| *it > 0)?;
        if given < u32::MAX {
            return Some(given.into());
        }
        let (start, end) = (
            self.properties.creation_time.as_ref()?,
            self.properties.absolute_expiry_time.as_ref()?,
        );
        Some(end.milliseconds().saturating_sub(start.milliseconds()).max(given.into()))
    }

    /// Any producer can set any header, so those that cannot be decoded are ignored.
    pub(crate) fn from_record(record: &PlainRecord) -> Self {
        // In the headers that `to_record` writes, each value has at least one byte.
        let bytes: usize = record.headers.iter().flat_map(|it| &it.1).map(Bytes::len).sum();
        let budget = &mut Budget::new(bytes.min(2 * VALUES_MAX));
        let mut message = record
            .header(REST)
            .and_then(|it| Self::parse(it.clone(), budget).ok())
            .unwrap_or_default();
        let text = |name| record.header(name).map(|it| String::from_utf8_lossy(it).into_owned());
        let properties = &mut message.properties;
        properties.message_id =
            properties.message_id.take().or_else(|| text(MESSAGE_ID).map(MessageId::String));
        properties.correlation_id = properties
            .correlation_id
            .take()
            .or_else(|| text(CORRELATION_ID).map(MessageId::String));
        properties.content_type = text(CONTENT_TYPE).map(Into::into);
        properties.group_id =
            record.key.as_ref().map(|it| String::from_utf8_lossy(it).into_owned());
        let mut room = 4 * PROPERTIES_BYTES_MAX;
        for (name, value) in &record.headers {
            let property = match (name.strip_prefix(TYPED), value) {
                (Some(name), Some(bytes)) if bytes.len() <= room => {
                    room -= bytes.len();
                    format::decode(bytes, budget).ok().map(|it| (name, it))
                }
                _ if !is_plain(name) => None,
                (_, Some(bytes)) => Some((
                    &**name,
                    str::from_utf8(bytes)
                        .map_or_else(|_| Value::Binary(bytes.to_vec().into()), Value::from),
                )),
                (_, None) => Some((&**name, Value::Null)),
            };
            if let Some((name, value)) = property {
                message.application.insert(name.to_owned(), value);
            }
        }
        let value = record.value.clone().unwrap_or_default();
        let sections = &mut Budget::new(value.len());
        message.body = match record.header(BODY).map(|it| &**it) {
            Some(b"text") if str::from_utf8(&value).is_ok() => Body::Text(value),
            Some(b"sections") => Body::parse(value.clone(), sections).unwrap_or(Body::Data(value)),
            _ => Body::Data(value),
        };
        message.memory_bytes =
            budget.memory_bytes() + sections.memory_bytes() + record.headers.len() * VALUE_BYTES;
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_readable_headers_and_gives_the_message_back() {
        let mut message = Message { body: Body::Text("hi".into()), ..Message::default() };
        message.properties.message_id = Some(MessageId::String("m".into()));
        message.properties.group_id = Some("anna".into());
        message.properties.subject = Some("s".into());
        message.application =
            [("color", Value::from("red")), ("ttl", "1".into()), ("n", Value::Long(7))]
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value))
                .collect();
        let record = Message::parse(message.encode().into(), &mut Budget::new(VALUES_MAX))
            .unwrap()
            .to_record(Timestamp::EPOCH, None, false);
        let expected: [(&str, &[u8]); 6] = [
            ("message-id", b"m"),
            ("servicebus-body", b"text"),
            ("color", b"red"),
            ("servicebus-property.ttl", b"\xa1\x011"),
            ("servicebus-property.n", b"\x55\x07"),
            ("servicebus-rest", b"\0\x53\x73\xc0\x07\x04\x40\x40\x40\xa1\x01s"),
        ];
        assert_eq!(
            record.headers,
            expected.map(|(name, value)| (name.to_owned(), Some(value.into())))
        );
        assert_eq!(
            (record.key.clone(), record.value.clone()),
            (Some("anna".into()), Some("hi".into()))
        );
        assert_eq!(Message::from_record(&record).encode(), message.encode());
    }

    #[test]
    fn missing_body_differs_from_an_empty_one() {
        for body in [Body::Sections(Bytes::new()), Body::Data(Bytes::new())] {
            let sent = Message { body, ..Message::default() }.encode();
            let parsed = Message::parse(sent.clone().into(), &mut Budget::new(VALUES_MAX)).unwrap();
            let record = parsed.to_record(Timestamp::EPOCH, None, false);
            assert_eq!(Message::from_record(&record).encode(), sent);
        }
    }
}
