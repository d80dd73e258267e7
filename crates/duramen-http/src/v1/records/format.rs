//! Formats records as JSON, and decodes the values that have a schema in the registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use duramen_broker::{AmqpListener, PlainRecord, SchemaError};
use duramen_net::Charge;
use duramen_schema::{Form, SchemaId, SchemaType, ValueDecoder, framed_value};
use duramen_types::ErrorKind;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::limits;
use crate::v1::Context;

/// The size of a header in JSON without its name and its value.
const HEADER_BYTES: usize = 16;

/// How much of a record is shown.
#[derive(Clone, Copy, Debug)]
pub(in crate::v1) enum Size {
    Preview,
    Whole,
}

/// A record. Keys and values are text, so that a client does not round the numbers in them.
#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct RecordJson {
    topic: String,
    partition: u32,
    pub(in crate::v1) offset: u64,
    timestamp: i64,
    key: Option<String>,
    /// `base64` if the key is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
    /// Each has a name and a value, and `base64` if the value is not UTF-8.
    headers: Vec<Vec<Option<String>>>,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_encoding: Option<&'static str>,
    /// The size of the whole value.
    value_bytes: Option<usize>,
    /// Whether any part was cut.
    truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded: Option<Decoded>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_key: Option<Decoded>,
    /// The header `amqp-properties` as JSON text, if this node has an AMQP listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    amqp_properties: Option<String>,
}

/// A key or value that has a schema in the registry.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Decoded {
    schema_id: u32,
    /// `AVRO`, `JSON` or `PROTOBUF`.
    format: &'static str,
    /// The value as JSON.
    text: String,
    /// The same with Avro's decimals, dates, times and UUIDs as such, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    readable: Option<String>,
}

/// The schemas that were looked up, with their decoders if they have one.
#[derive(Clone, Debug, Default)]
pub(in crate::v1) struct Known {
    decoders: BTreeMap<SchemaId, Option<Arc<(ValueDecoder, Charge)>>>,
    /// The lookups for each [`Part`].
    lookups: [usize; 2],
    /// When to ask the registry again, if the last attempt has failed.
    retry_at: Option<Instant>,
    /// Decodes the properties of AMQP messages.
    amqp: Option<Arc<dyn AmqpListener>>,
}

/// The schemas of one request.
#[derive(Debug, Default)]
pub(in crate::v1) struct Decoders(Mutex<Known>);

impl Decoders {
    /// Looks up the schemas of records for a limited time. A value stays undecoded if that fails.
    pub(in crate::v1) async fn load(&self, context: &Context, records: &[PlainRecord]) -> Known {
        let mut known = self.0.lock().await;
        if known.retry_at.is_none_or(|at| at <= Instant::now()) {
            let before = known.decoders.len();
            let loaded = timeout(limits::SCHEMAS_TIMEOUT, known.add(context, records)).await;
            let is_stuck = known.decoders.len() == before;
            let pause = if is_stuck { limits::SCHEMAS_RETRY } else { Duration::ZERO };
            known.retry_at = loaded.ok().flatten().is_none().then(|| Instant::now() + pause);
        }
        Known { amqp: context.broker.peers().amqp_listener(), ..known.clone() }
    }
}

impl Known {
    /// Adds the missing schemas of records. Returns `None` after a failure that may be temporary.
    async fn add(&mut self, context: &Context, records: &[PlainRecord]) -> Option<()> {
        let parts: Vec<_> = records
            .iter()
            .flat_map(|it| [(&it.value, Part::Value), (&it.key, Part::Key)])
            .collect();
        for (bytes, part) in parts {
            let Some(id) = bytes.as_ref().and_then(|it| self.missing(it, part)) else { continue };
            let decoder = match context.broker.schemas().value_decoder(&context.session, id).await {
                Ok(Some(decoder)) => {
                    let charge = context.account.take_now(decoder.memory_bytes())?;
                    Some(Arc::new((decoder, charge)))
                }
                Err(SchemaError::Broker(error)) if error.kind() != ErrorKind::Invalid => {
                    return None;
                }
                Ok(None) | Err(_) => None,
            };
            self.decoders.insert(id, decoder);
            self.lookups[part as usize] += 1;
        }
        Some(())
    }

    /// Returns the schema id of a value, if it still has to be looked up.
    fn missing(&self, bytes: &[u8], part: Part) -> Option<SchemaId> {
        let (id, _) = framed_value(bytes)?;
        let has_room = self.lookups[part as usize] < limits::READ_SCHEMAS;
        (id.0 > 0 && has_room && !self.decoders.contains_key(&id)).then_some(id)
    }

    /// Whether a value is undecoded because the lookup of its schema has failed.
    pub(super) fn has_failed(&self, bytes: &[u8], part: Part) -> bool {
        self.retry_at.is_some() && self.missing(bytes, part).is_some()
    }

    /// Returns what a filter sees. Programs rely on it seeing the bytes of Protobuf by default.
    pub(super) fn decode(&self, bytes: &[u8], form: Form) -> Option<String> {
        let (id, payload) = framed_value(bytes)?;
        let decoder = &self.decoders.get(&id)?.as_ref()?.0;
        if decoder.kind() == SchemaType::Protobuf && form == Form::Underlying {
            return None;
        }
        decoder.decode(payload, form)
    }

    fn describe(&self, bytes: &[u8], cutter: &mut Cutter) -> Option<Decoded> {
        let (id, payload) = framed_value(bytes)?;
        let decoder = &self.decoders.get(&id)?.as_ref()?.0;
        let (kind, text) = (decoder.kind(), decoder.decode(payload, Form::Underlying)?);
        let readable =
            if kind == SchemaType::Avro { self.decode(bytes, Form::Readable) } else { None };
        let readable = readable.filter(|it| *it != text).map(|it| cutter.text(&it));
        Some(Decoded { schema_id: id.0, format: kind.name(), text: cutter.text(&text), readable })
    }
}

/// Keys and values each have a limit on schemas, because binary keys can look like many ids.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Key,
    Value,
}

/// Cuts the parts of one record.
struct Cutter {
    bytes_max: usize,
    has_cut: bool,
}

impl Cutter {
    fn text(&mut self, text: &str) -> String {
        self.has_cut |= text.len() > self.bytes_max;
        text[..text.floor_char_boundary(self.bytes_max)].to_owned()
    }

    /// The encoding depends on all the bytes, so a preview has that of the whole record.
    fn bytes(&mut self, bytes: Option<&[u8]>) -> (Option<String>, Option<&'static str>) {
        let Some(bytes) = bytes else { return (None, None) };
        if let Ok(text) = str::from_utf8(bytes) {
            return (Some(self.text(text)), None);
        }
        self.has_cut |= bytes.len() > self.bytes_max;
        (Some(BASE64.encode(&bytes[..bytes.len().min(self.bytes_max)])), Some("base64"))
    }
}

impl RecordJson {
    pub(in crate::v1) fn new(
        (topic, partition): (&str, u32),
        record: &PlainRecord,
        known: &Known,
        size: Size,
    ) -> Self {
        let bytes_max = match size {
            Size::Preview => limits::PREVIEW_BYTES,
            Size::Whole => usize::MAX,
        };
        let mut cutter = Cutter { bytes_max, has_cut: false };
        let (key, key_encoding) = cutter.bytes(record.key.as_deref());
        let (value, value_encoding) = cutter.bytes(record.value.as_deref());
        let [decoded_key, decoded] =
            [&record.key, &record.value].map(|it| known.describe(it.as_deref()?, &mut cutter));
        let amqp_properties = known.amqp.as_ref().and_then(|it| it.properties(record));
        let amqp_properties = amqp_properties.filter(|it| it.len() <= bytes_max);
        let mut headers = Vec::new();
        for (name, value) in &record.headers {
            if cutter.bytes_max == 0 {
                cutter.has_cut = true;
                break;
            }
            let (name, (value, encoding)) = (cutter.text(name), cutter.bytes(value.as_deref()));
            let bytes = HEADER_BYTES + name.len() + value.as_ref().map_or(0, String::len);
            cutter.bytes_max = cutter.bytes_max.saturating_sub(bytes);
            headers.push(
                [Some(name), value].into_iter().chain(encoding.map(|it| Some(it.into()))).collect(),
            );
        }
        Self {
            topic: topic.to_owned(),
            partition,
            offset: record.offset.get(),
            timestamp: record.timestamp.as_millis(),
            key,
            key_encoding,
            headers,
            value,
            value_encoding,
            value_bytes: record.value.as_ref().map(bytes::Bytes::len),
            truncated: cutter.has_cut,
            decoded,
            decoded_key,
            amqp_properties,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::records::search::Search;

    #[test]
    fn filter_on_values_has_no_result_while_the_schema_is_unavailable() {
        let record = PlainRecord { value: Some("\0\0\0\0\x01a".into()), ..PlainRecord::default() };
        let matches = |filter: &str, known: &Known| {
            Search::new(None, Some(filter), Form::Underlying).unwrap().matches(&record, known)
        };
        let mut known = Known { retry_at: Some(Instant::now()), ..Known::default() };
        assert_eq!(matches("value.a == 1", &known), None);
        assert_eq!(matches("key exists", &known), Some(false));
        known.decoders.insert(SchemaId(1), None);
        assert_eq!(matches("value.a == 1", &known), Some(false));
    }
}
