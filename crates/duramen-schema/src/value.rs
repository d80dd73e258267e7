//! Converts the values of records that have a schema to JSON text.

use prost_reflect::FileDescriptor;
use serde::de::IgnoredAny;

use crate::avro::AvroDecoder;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::parsed::Parsed;
use crate::protobuf;
use crate::schema::{SchemaId, SchemaType, Source};

/// Splits a value in the framing of Confluent's serializers: a zero byte, the id of its schema in
/// four bytes (big-endian), and the payload.
#[must_use]
pub fn framed_value(value: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, payload) = value.strip_prefix(&[0])?.split_first_chunk()?;
    Some((SchemaId(u32::from_be_bytes(*id)), payload))
}

/// How the logical types of Avro are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// As numbers and bytes.
    #[default]
    Underlying,
    /// As decimals, dates, times and UUIDs.
    Readable,
}

/// Decodes the payloads of one schema.
#[derive(Debug)]
pub struct ValueDecoder(Language);

#[derive(Debug)]
enum Language {
    Avro(AvroDecoder),
    Json,
    Protobuf(FileDescriptor),
}

impl ValueDecoder {
    /// Returns the decoder for a schema, or `None` if it needs a newer parser. Each import has a name and a
    /// text, and follows those that it needs.
    ///
    /// # Errors
    /// [`RegistryError`] if the schema is invalid.
    pub fn parse(
        kind: SchemaType,
        text: &str,
        imports: &[(String, String)],
    ) -> Result<Option<Self>, RegistryError> {
        let imports = imports.iter().map(|(name, text)| Source { name, text });
        let sources: Vec<_> = imports.chain([Source { name: "<schema>", text }]).collect();
        Self::new(kind, || Parsed::new(kind, &sources, &mut Budget::new()))
    }

    pub(crate) fn new(
        kind: SchemaType,
        parse: impl FnOnce() -> Result<Parsed, RegistryError>,
    ) -> Result<Option<Self>, RegistryError> {
        if kind == SchemaType::Json {
            return Ok(Some(Self(Language::Json)));
        }
        Ok(match parse()? {
            Parsed::Avro(types) => Some(Self(Language::Avro(AvroDecoder::new(types)))),
            Parsed::Protobuf(file) => Some(Self(Language::Protobuf(file))),
            Parsed::Json(_) | Parsed::Unchecked => None,
        })
    }

    /// Returns the language of the schema.
    #[must_use]
    pub const fn kind(&self) -> SchemaType {
        match self.0 {
            Language::Avro(_) => SchemaType::Avro,
            Language::Json => SchemaType::Json,
            Language::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// Returns an estimate of the decoder's memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Language::Avro(avro) => avro.memory_bytes(),
            Language::Json => 0,
            Language::Protobuf(file) => protobuf::memory_bytes(file),
        }
    }

    /// Returns a payload as JSON text, or `None` if it does not fit the schema or exceeds a limit.
    #[must_use]
    pub fn decode(&self, payload: &[u8], form: Form) -> Option<String> {
        match &self.0 {
            Language::Avro(avro) => avro.decode(payload, form),
            Language::Json => {
                let text = str::from_utf8(payload).ok()?;
                serde_json::from_str::<IgnoredAny>(text).is_ok().then(|| text.to_owned())
            }
            Language::Protobuf(file) => protobuf::decode(file, payload),
        }
    }
}
