//! Checks that messages fit an Avro or Protobuf schema.

use prost_reflect::{DynamicMessage, MessageDescriptor};

use crate::avro::AvroDecoder;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::TREE_BYTES_MAX;
use crate::parsed::Parsed;
use crate::protobuf::{self, cost};
use crate::schema::{Schema, Source};

/// How a message is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// In the binary form of the schema's language, without any framing.
    Binary,
    /// In the JSON form of that language.
    Json,
}

/// Checks messages against one schema.
#[derive(Debug)]
pub struct Validator(Language);

#[derive(Debug)]
enum Language {
    Avro(AvroDecoder),
    /// With the steps for each value in JSON.
    Protobuf(MessageDescriptor, usize),
}

impl Validator {
    /// Parses a schema without references.
    ///
    /// # Errors
    /// [`RegistryError::InvalidSchema`].
    pub fn new(schema: &Schema, budget: &mut Budget) -> Result<Self, RegistryError> {
        // This also limits the memory of the parser.
        schema.fingerprint(budget)?;
        let language = match Parsed::new(
            schema.kind,
            &[Source { name: "default", text: &schema.text }],
            budget,
        )? {
            Parsed::Avro(types) => Some(Language::Avro(AvroDecoder::new(types))),
            Parsed::Protobuf(file) if file.messages().len() == 1 => {
                let steps = 1 + cost::longest_search(file.parent_pool()) / cost::SEARCHED_PER_STEP;
                file.messages().next().map(|it| Language::Protobuf(it, steps))
            }
            _ => None,
        };
        language.map(Self).ok_or_else(|| {
            RegistryError::invalid("expected Avro, or proto2 or proto3 with one top-level message")
        })
    }

    /// Checks a message. All checks of a request share one [`Budget::for_messages`].
    ///
    /// # Errors
    /// Why it does not fit.
    pub fn check(
        &self,
        message: &[u8],
        encoding: Encoding,
        budget: &mut Budget,
    ) -> Result<(), String> {
        if encoding == Encoding::Json {
            let size = budget.read_json(message).map_err(|it| it.to_string())?;
            if size.tree_bytes() > TREE_BYTES_MAX {
                return Err("it has too many values to be checked".to_owned());
            }
            let steps = match self.0 {
                Language::Avro(_) => 1,
                Language::Protobuf(_, steps) => steps,
            };
            budget.spend((size.containers + size.commas) * steps).map_err(|it| it.to_string())?;
        }
        match (&self.0, encoding) {
            (Language::Avro(avro), Encoding::Binary) => avro
                .fits(message, budget)
                .then_some(())
                .ok_or_else(|| "it is not binary Avro of this type".to_owned()),
            (Language::Avro(avro), Encoding::Json) => avro
                .types
                .check_json(&serde_json::from_slice(message).map_err(|it| it.to_string())?, budget),
            (Language::Protobuf(kind, _), Encoding::Binary) => {
                protobuf::check_message(kind, message, 0, budget).map_err(|it| it.to_string())
            }
            (Language::Protobuf(kind, _), Encoding::Json) => {
                let mut json = serde_json::Deserializer::from_slice(message);
                let parsed = DynamicMessage::deserialize(kind.clone(), &mut json)
                    .and_then(|it| json.end().map(|()| it));
                // The parser accepts a message without its required fields.
                self.check(
                    &prost::Message::encode_to_vec(&parsed.map_err(|it| it.to_string())?),
                    Encoding::Binary,
                    budget,
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SchemaType;

    fn verdicts(kind: SchemaType, text: &str, encoding: Encoding, messages: &[&[u8]]) -> String {
        let validator = Validator::new(
            &Schema { kind, text: text.to_owned(), references: Vec::new() },
            &mut Budget::new(),
        )
        .unwrap();
        messages
            .iter()
            .map(
                |it| {
                    if validator.check(it, encoding, &mut Budget::new()).is_ok() {
                        '+'
                    } else {
                        '-'
                    }
                },
            )
            .collect()
    }

    #[test]
    fn avro_messages_must_fit() {
        let text = r#"{"type":"record","name":"R","fields":[{"name":"n","type":"int"},
            {"name":"s","type":["null","string"],"default":null}]}"#;
        let json = [
            r#"{"n":1}"#,
            r#"{"n":1,"s":{"string":""}}"#,
            r#"{"n":1,"s":""}"#,
            "{}",
            r#"{"n":1,"x":1}"#,
            r#"{"n":3000000000}"#,
        ];
        assert_eq!(
            verdicts(SchemaType::Avro, text, Encoding::Json, &json.map(str::as_bytes)),
            "++----"
        );
        assert_eq!(
            verdicts(
                SchemaType::Avro,
                text,
                Encoding::Binary,
                &[b"\x02\0", b"\x02\x02\x02a", b"\x02", b"\x02\0\0"]
            ),
            "++--"
        );
        let large = [&b"\x80\x80\x80\x04"[..], &vec![0; 4 << 20]].concat();
        assert_eq!(verdicts(SchemaType::Avro, r#""bytes""#, Encoding::Binary, &[&large]), "+");
        assert_eq!(
            verdicts(SchemaType::Avro, r#""int""#, Encoding::Binary, &[b"\x80\x80\x80\x80\x10"]),
            "-"
        );
        let endless = b"\xfe\xff\xff\xff\xff\x7f\0";
        assert_eq!(
            verdicts(
                SchemaType::Avro,
                r#"{"type":"array","items":"null"}"#,
                Encoding::Binary,
                &[endless]
            ),
            "-"
        );
    }

    #[test]
    fn protobuf_messages_must_fit() {
        let text = "message M { required string s = 1; optional M m = 2; repeated fixed32 n = 3; }";
        let json = [r#"{"s":"a"}"#, "{}", r#"{"s":1}"#, r#"{"s":"a","x":1}"#, r#"{"s":"a"}x"#];
        assert_eq!(
            verdicts(SchemaType::Protobuf, text, Encoding::Json, &json.map(str::as_bytes)),
            "+----"
        );
        let binary: [&[u8]; _] = [
            b"\n\0\x1a\x04abcd",
            b"\n\0\x20\0",
            b"\n\x01\xff",
            b"\x08\0",
            b"\n\0\x12\0",
            b"\n\0\x1a\x01a",
        ];
        assert_eq!(verdicts(SchemaType::Protobuf, text, Encoding::Binary, &binary), "++----");
    }

    #[test]
    fn work_for_wide_types_is_limited() {
        let text = "message M { repeated M m = 1; optional bool a = 2; }".to_owned();
        let validator = Validator::new(
            &Schema { kind: SchemaType::Protobuf, text, references: Vec::new() },
            &mut Budget::new(),
        )
        .unwrap();
        let budget = &mut Budget::of(30);
        assert_eq!(
            [(); 2].map(|()| validator.check(&b"\n\0".repeat(9), Encoding::Binary, budget).is_ok()),
            [true, false]
        );
    }
}
