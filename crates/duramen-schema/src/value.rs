//! Converts the values of records that have a schema to JSON text.

use serde::de::IgnoredAny;

use crate::avro::{AvroDecoder, Types};
use crate::schema::{SchemaId, SchemaType};

/// Splits a value in the framing of Confluent's serializers: a zero byte, the id of its schema in
/// four bytes (big-endian), and the payload.
#[must_use]
pub fn framed_value(value: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, payload) = value.strip_prefix(&[0])?.split_first_chunk()?;
    Some((SchemaId(u32::from_be_bytes(*id)), payload))
}

/// Decodes the payloads of one schema.
#[derive(Debug)]
pub struct ValueDecoder(Option<AvroDecoder>);

impl ValueDecoder {
    pub(crate) fn avro(types: Types) -> Self {
        Self(Some(AvroDecoder::new(types)))
    }

    pub(crate) const fn json() -> Self {
        Self(None)
    }

    /// Returns the language of the schema.
    #[must_use]
    pub const fn kind(&self) -> SchemaType {
        if self.0.is_some() { SchemaType::Avro } else { SchemaType::Json }
    }

    /// Returns an estimate of the decoder's memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, AvroDecoder::memory_bytes)
    }

    /// Returns a payload as JSON text, or `None` if it does not fit the schema or exceeds a limit.
    #[must_use]
    pub fn decode(&self, payload: &[u8]) -> Option<String> {
        if let Some(avro) = &self.0 {
            return avro.decode(payload);
        }
        let text = str::from_utf8(payload).ok()?;
        serde_json::from_str::<IgnoredAny>(text).is_ok().then(|| text.to_owned())
    }
}
