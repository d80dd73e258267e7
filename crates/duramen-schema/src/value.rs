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
    Protobuf { file: FileDescriptor, width: usize },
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
            Parsed::Protobuf(file) => {
                let width = protobuf::cost::width(file.parent_pool());
                Some(Self(Language::Protobuf { file, width }))
            }
            Parsed::Json(_) | Parsed::Unchecked => None,
        })
    }

    /// Returns the language of the schema.
    #[must_use]
    pub const fn kind(&self) -> SchemaType {
        match self.0 {
            Language::Avro(_) => SchemaType::Avro,
            Language::Json => SchemaType::Json,
            Language::Protobuf { .. } => SchemaType::Protobuf,
        }
    }

    /// Returns an estimate of the decoder's memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Language::Avro(avro) => avro.memory_bytes(),
            Language::Json => 0,
            Language::Protobuf { file, .. } => protobuf::memory_bytes(file),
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
            Language::Protobuf { file, width } => protobuf::decode(file, *width, payload),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_a_decoder_includes_all_full_names() {
        let long = "n".repeat(400);
        let aliases: Vec<_> = (0..1_000).map(|it| format!("a{it}")).collect();
        let avro =
            format!(r#"{{"type":"fixed","size":1,"name":"{long}.F","aliases":{aliases:?}}}"#);
        let fields: String = (1..=1_000).map(|it| format!("optional bool a{it} = {it};")).collect();
        let protobuf = format!("package google.protobuf; message {long} {{ {fields} }}");
        for (kind, text) in [(SchemaType::Avro, avro), (SchemaType::Protobuf, protobuf)] {
            let decoder = ValueDecoder::parse(kind, &text, &[]).unwrap().unwrap();
            assert!(decoder.memory_bytes() > 1_000 * long.len(), "{kind:?}");
        }
    }
}
