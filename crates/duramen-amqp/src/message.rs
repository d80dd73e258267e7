//! Converts between AMQP messages and records.
//!
//! | message | record |
//! |---|---|
//! | body | value |
//! | header `x-key` | key |
//! | headers with text | headers of the same names |
//! | `message_id`, `correlation_id`, `content_type` | `message-id`, `correlation-id`, `content-type` |
//! | exchange and routing key, unless the default exchange was used | `amqp-exchange`, `amqp-routing-key` |
//! | all other properties and headers | `amqp-properties`, in the encoding of a content header |

use std::collections::BTreeMap;

use amq_protocol::protocol::BasicProperties;
use amq_protocol::types::{AMQPValue, ShortString};
use bytes::Bytes;
use duramen_broker::PlainRecord;
use duramen_queue::headers::{
    CORRELATION_ID, IMMEDIATE, MESSAGE_ID, POSTPONE, PRIORITY, TTL, controls_delivery,
};

use crate::error::{Code, Failure};
use crate::format::{as_text, decode_properties, encode_properties, exact_short, short};
use crate::limits;

const KEY: &str = "x-key";
const CONTENT_TYPE: &str = "content-type";
const PREFIX: &str = "amqp-";
/// The start of the headers in which AMQP 1.0 keeps what has no header of its own.
const OF_AMQP_1: &str = "servicebus-";
const EXCHANGE: &str = "amqp-exchange";
const ROUTING_KEY: &str = "amqp-routing-key";
const PROPERTIES: &str = "amqp-properties";

pub(crate) type Headers = BTreeMap<ShortString, AMQPValue>;

/// Copies the properties that are set, each with its accessor and its builder.
macro_rules! copy {
    ($from:expr, $to:expr, $($get:ident $with:ident),+) => {{
        let mut to = $to;
        $(if let Some(value) = $from.$get() {
            to = to.$with(value.to_owned());
        })+
        to
    }};
}

/// An AMQP message.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Message {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    pub(crate) headers: Option<Headers>,
    pub(crate) expiration: Option<ShortString>,
    /// The properties except `headers` and `expiration`.
    pub(crate) properties: BasicProperties,
    pub(crate) body: Bytes,
}

impl Message {
    /// Creates a message for the default exchange.
    pub(crate) fn new(routing_key: &str, all: &BasicProperties, body: Bytes) -> Self {
        let properties = copy!(all, without_record_headers(all), message_id with_message_id,
            correlation_id with_correlation_id, content_type with_content_type);
        Self {
            exchange: String::new(),
            routing_key: routing_key.to_owned(),
            headers: all.headers().as_ref().map(|table| table.inner().clone()),
            expiration: all.expiration().clone(),
            properties,
            body,
        }
    }

    /// Converts a record of a queue. A record from another protocol gets `id` if it has none.
    pub(crate) fn from_record(record: &PlainRecord, queue: &str, id: impl Fn() -> String) -> Self {
        let stored = stored_properties(record)
            .unwrap_or_else(|| BasicProperties::default().with_message_id(short(&id())));
        let mut message = Self::new(queue, &stored, record.value.clone().unwrap_or_default());
        for (name, value) in &record.headers {
            message.add_record_header(name, value.as_deref());
        }
        if let Some(key) = &record.key {
            message.set_header(KEY, AMQPValue::LongString(key.to_vec().into()));
        }
        message
    }

    fn add_record_header(&mut self, name: &str, value: Option<&[u8]>) {
        let text = value.and_then(|bytes| str::from_utf8(bytes).ok());
        let with = match name {
            MESSAGE_ID => BasicProperties::with_message_id,
            CORRELATION_ID => BasicProperties::with_correlation_id,
            CONTENT_TYPE => BasicProperties::with_content_type,
            EXCHANGE => return text.unwrap_or_default().clone_into(&mut self.exchange),
            ROUTING_KEY => return text.unwrap_or_default().clone_into(&mut self.routing_key),
            PROPERTIES | TTL | POSTPONE | IMMEDIATE => return,
            PRIORITY => {
                if let Some(priority) = text.and_then(|text| text.parse().ok()) {
                    self.properties = std::mem::take(&mut self.properties).with_priority(priority);
                }
                return;
            }
            _ => return self.set_header(name, header_value(value)),
        };
        match text.and_then(exact_short) {
            Some(text) => self.properties = with(std::mem::take(&mut self.properties), text),
            None => self.set_header(name, header_value(value)),
        }
    }

    /// Converts the message, except for the time of the record.
    pub(crate) fn to_record(&self) -> Result<PlainRecord, Failure> {
        let mut record = PlainRecord { value: Some(self.body.clone()), ..PlainRecord::default() };
        let mut add = |name: &str, value: &[u8]| {
            record.headers.push((name.to_owned(), Some(Bytes::copy_from_slice(value))));
        };
        let mut others = Headers::new();
        for (name, value) in self.headers.iter().flatten() {
            match (name.as_str(), value, as_text(value)) {
                (KEY, AMQPValue::LongString(key), _) => {
                    record.key = Some(Bytes::copy_from_slice(key.as_bytes()));
                }
                (name, AMQPValue::ByteArray(bytes), _)
                    if name.starts_with(OF_AMQP_1) && is_plain(name) =>
                {
                    add(name, bytes.as_slice());
                }
                (name, _, Some(text)) if is_plain(name) => add(name, text.as_bytes()),
                _ => drop(others.insert(name.clone(), value.clone())),
            }
        }
        let all = &self.properties;
        for (name, value) in [
            (MESSAGE_ID, all.message_id()),
            (CORRELATION_ID, all.correlation_id()),
            (CONTENT_TYPE, all.content_type()),
        ] {
            value.iter().for_each(|text| add(name, text.as_str().as_bytes()));
        }
        if !self.exchange.is_empty() {
            add(EXCHANGE, self.exchange.as_bytes());
            add(ROUTING_KEY, self.routing_key.as_bytes());
        }
        let has_table = !others.is_empty() || self.headers.as_ref().is_some_and(Headers::is_empty);
        let rest = self.complete(without_record_headers(all), has_table.then_some(others));
        // The header also tells readers not to invent a message id.
        if rest != BasicProperties::default() || all.message_id().is_none() {
            add(PROPERTIES, &encode_properties(&rest)?);
        }
        Ok(record)
    }

    /// Encodes all properties for a content header.
    pub(crate) fn encode_properties(&self) -> Result<Vec<u8>, Failure> {
        encode_properties(&self.complete(self.properties.clone(), self.headers.clone()))
    }

    fn complete(&self, mut to: BasicProperties, headers: Option<Headers>) -> BasicProperties {
        if let Some(headers) = headers {
            to = to.with_headers(headers.into());
        }
        match &self.expiration {
            Some(expiration) => to.with_expiration(expiration.clone()),
            None => to,
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&AMQPValue> {
        self.headers.as_ref()?.get(name)
    }

    /// Sets a header, unless AMQP cannot represent its name.
    pub(crate) fn set_header(&mut self, name: &str, value: AMQPValue) {
        if let Some(name) = exact_short(name) {
            self.headers.get_or_insert_default().insert(name, value);
        }
    }

    pub(crate) fn remove_id(&mut self) {
        let all = &self.properties;
        self.properties = copy!(all, without_record_headers(all),
            correlation_id with_correlation_id, content_type with_content_type);
    }

    pub(crate) fn remove_header(&mut self, name: &str) {
        if let Some(headers) = &mut self.headers {
            headers.remove(name);
        }
    }

    /// Returns the message's own time to live in milliseconds.
    pub(crate) fn ttl_ms(&self) -> Result<Option<u64>, Failure> {
        let invalid =
            |text| Code::PreconditionFailed.because(format!("invalid expiration '{text}'"));
        let parse = |text: &ShortString| text.as_str().parse().map_err(|_| invalid(text.clone()));
        self.expiration.as_ref().map(parse).transpose()
    }

    /// Removes what only a producer of another protocol can store, and what would prevent this
    /// message from being published again.
    pub(crate) fn make_routable(&mut self) {
        self.routing_key = short(&self.routing_key).into();
        self.remove_header("BCC");
        if self.routing_keys().is_err() {
            self.remove_header("CC");
        }
        if self.encode_properties().is_err() {
            (self.headers, self.properties) = (None, BasicProperties::default());
        }
    }

    /// Returns the routing key, and the further ones in the headers `CC` and `BCC`.
    pub(crate) fn routing_keys(&self) -> Result<Vec<&str>, Failure> {
        let mut keys = vec![self.routing_key.as_str()];
        for value in ["CC", "BCC"].into_iter().filter_map(|name| self.header(name)) {
            let AMQPValue::FieldArray(more) = value else {
                return Err(Code::PreconditionFailed.because("CC and BCC must be arrays"));
            };
            keys.extend(more.as_slice().iter().filter_map(as_text));
        }
        if keys.len() > 1 + limits::COPY_KEYS_MAX || keys.iter().any(|key| key.len() > 255) {
            let most = limits::COPY_KEYS_MAX;
            let reason = format!("CC and BCC may have {most} routing keys of 255 bytes");
            return Err(Code::PreconditionFailed.because(reason));
        }
        Ok(keys)
    }
}

/// Returns the header `amqp-properties`, which any producer can set, unless it is too large.
pub(crate) fn encoded_properties(record: &PlainRecord) -> Option<&[u8]> {
    let bytes = record.header(PROPERTIES)?;
    (bytes.len() <= 2 * limits::FRAME_BYTES_MAX as usize).then_some(&bytes[..])
}

pub(crate) fn stored_properties(record: &PlainRecord) -> Option<BasicProperties> {
    decode_properties(encoded_properties(record)?).ok()
}

fn is_plain(name: &str) -> bool {
    !controls_delivery(name)
        && !matches!(name, CORRELATION_ID | CONTENT_TYPE)
        && !name.starts_with(PREFIX)
        && !name.contains('\0')
}

fn header_value(value: Option<&[u8]>) -> AMQPValue {
    match value {
        None => AMQPValue::Void,
        Some(text) if str::from_utf8(text).is_ok() => AMQPValue::LongString(text.into()),
        Some(bytes) => AMQPValue::ByteArray(bytes.into()),
    }
}

/// Copies the properties that need no special treatment.
fn without_record_headers(all: &BasicProperties) -> BasicProperties {
    copy!(all, BasicProperties::default(), content_encoding with_content_encoding,
        delivery_mode with_delivery_mode, priority with_priority, reply_to with_reply_to,
        timestamp with_timestamp, kind with_type, user_id with_user_id, app_id with_app_id,
        cluster_id with_cluster_id)
}

#[cfg(test)]
mod tests {
    use duramen_queue::headers::{DELAY, TIMING};
    use proptest::prelude::*;

    use super::*;
    use crate::format::{table, text_value};

    fn read(record: &PlainRecord) -> Message {
        Message::from_record(record, "jobs", || "jobs/0/7".to_owned())
    }

    #[test]
    fn plain_message_has_only_the_headers_that_all_protocols_share() {
        let headers = table([("x-key", text_value("ann")), ("color", text_value("red"))]);
        let properties =
            BasicProperties::default().with_headers(headers).with_message_id("m1".into());
        let record = Message::new("jobs", &properties, "body".into()).to_record().unwrap();
        assert_eq!((record.key, record.value), (Some("ann".into()), Some("body".into())));
        let expected = [("color", "red"), ("message-id", "m1")];
        assert_eq!(record.headers, expected.map(|(name, it)| (name.into(), Some(it.into()))));
    }

    #[test]
    fn headers_of_a_client_do_not_delay_or_expire_its_message() {
        let headers = table([("ttl", text_value("1")), ("delay", text_value("60000"))]);
        let message =
            Message::new("jobs", &BasicProperties::default().with_headers(headers), "".into());
        let record = message.to_record().unwrap();
        assert_eq!((record.header(TTL), record.header(DELAY)), (None, None));
        assert_eq!(read(&record), message);
    }

    #[test]
    fn record_of_another_protocol_gets_an_id_and_keeps_its_headers() {
        let mut record = PlainRecord::default();
        record.set_header("raw", &b"\xff"[..]);
        record.set_header(CORRELATION_ID, "c".repeat(256));
        record.set_header(PROPERTIES, "nonsense");
        let message = read(&record);
        assert_eq!(message.properties.message_id(), &Some("jobs/0/7".into()));
        assert_eq!(message.header("raw"), Some(&AMQPValue::ByteArray(vec![0xff].into())));
        assert_eq!(message.header(CORRELATION_ID), Some(&text_value(&"c".repeat(256))));
    }

    #[test]
    fn further_routing_keys_are_limited() {
        let keys = |count| {
            let mut message = Message::default();
            message.set_header("CC", AMQPValue::FieldArray(vec![text_value("k"); count].into()));
            message.routing_keys().map(|keys| keys.len()).ok()
        };
        assert_eq!(keys(limits::COPY_KEYS_MAX), Some(limits::COPY_KEYS_MAX + 1));
        assert_eq!(keys(limits::COPY_KEYS_MAX + 1), None);
    }

    #[test]
    fn record_of_another_protocol_can_be_routed_as_a_dead_letter() {
        for (name, value) in [("CC", "a"), ("BCC", "a"), (ROUTING_KEY, &"é".repeat(128))] {
            let mut record = PlainRecord::default();
            record.set_header(name, value.to_owned());
            let mut message = read(&record);
            assert!(message.routing_keys().is_err());
            message.make_routable();
            assert_eq!(message.routing_keys().unwrap().len(), 1);
        }
    }

    fn headers() -> impl Strategy<Value = Headers> {
        let own = [MESSAGE_ID, CORRELATION_ID, CONTENT_TYPE, PRIORITY, KEY, PROPERTIES, EXCHANGE];
        let special = prop::sample::select([&TIMING[..], &own].concat());
        let name = prop_oneof![special.prop_map(str::to_owned), "[a-c]{0,2}"];
        let value = prop_oneof![
            Just(AMQPValue::Void),
            any::<i32>().prop_map(AMQPValue::LongInt),
            "[a-z]{0,3}".prop_map(|text| text_value(&text)),
            any::<[u8; 2]>().prop_map(|bytes| AMQPValue::LongString(bytes.into())),
        ];
        prop::collection::btree_map(name.prop_map(ShortString::from), value, 0..5)
    }

    proptest! {
        #[test]
        fn message_survives_the_conversion_to_a_record(
            headers in prop::option::of(headers()),
            exchange in "[a-z]{0,1}",
            flags in any::<[bool; 4]>(),
        ) {
            let mut all = BasicProperties::default();
            let setters = [
                BasicProperties::with_message_id,
                BasicProperties::with_content_type,
                BasicProperties::with_reply_to,
                BasicProperties::with_expiration,
            ];
            for (with, _) in setters.into_iter().zip(flags).filter(|(_, is_set)| *is_set) {
                all = with(all, "7".into());
            }
            let message = Message { headers, exchange, ..Message::new("jobs", &all, "b".into()) };
            prop_assert_eq!(read(&message.to_record().unwrap()), message);
        }
    }
}
