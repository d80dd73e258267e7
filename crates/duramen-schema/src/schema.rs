//! A schema, and the numbers that identify it.

use std::fmt;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::budget::Budget;
use crate::error::RegistryError;
use crate::json::JsonSize;
use crate::limits::{REFERENCES_MAX, SCHEMA_BYTES_MAX, TREE_BYTES_MAX};
use crate::{avro, protobuf};

/// The id of a schema, which records carry. It starts at 1 and is reused only in mode `IMPORT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SchemaId(pub u32);

/// The number of a schema within a subject, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub u32);

impl Version {
    /// Stands for a subject's highest version in a request. It is never stored.
    pub const LATEST: Self = Self(u32::MAX);
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::LATEST { f.write_str("latest") } else { self.0.fmt(f) }
    }
}

/// The language of a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    /// Avro.
    #[default]
    #[serde(alias = "")]
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers, as text or as a descriptor in Base64.
    Protobuf,
}

impl SchemaType {
    /// Returns its name in the registry's API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }
}

/// Names another schema whose types a schema uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// The name that the schema's text uses: a type, a URL or a file.
    pub name: String,
    /// The subject of the other schema.
    pub subject: String,
    /// Its version.
    pub version: Version,
}

/// The text of a schema, with the name by which others refer to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) name: &'a str,
    pub(crate) text: &'a str,
}

/// A schema as a client has sent it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    /// Its language.
    #[serde(rename = "type")]
    pub kind: SchemaType,
    /// Its text.
    pub text: String,
    /// The schemas that it uses.
    pub references: Vec<Reference>,
}

impl Schema {
    /// Returns the size that limits count.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The memory of a reference without its names.
        const REFERENCE_BYTES: usize = 64;
        let bytes = |it: &Reference| it.name.len() + it.subject.len() + REFERENCE_BYTES;
        self.text.len() + self.references.iter().map(bytes).sum::<usize>()
    }

    /// Whether it is a Protobuf descriptor in Base64.
    #[must_use]
    pub fn is_descriptor(&self) -> bool {
        self.kind == SchemaType::Protobuf && protobuf::descriptor_bytes(&self.text).is_some()
    }

    /// Checks the size and the number of references.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub fn check_size(&self) -> Result<(), RegistryError> {
        if self.references.len() > REFERENCES_MAX {
            return Err(too_many_references());
        }
        if self.bytes() > SCHEMA_BYTES_MAX { Err(RegistryError::TooLarge) } else { Ok(()) }
    }

    /// Returns a hash that is equal for schemas that differ only in their spelling. It is stored,
    /// so it must never change.
    pub(crate) fn fingerprint(&self, budget: &mut Budget) -> Result<String, RegistryError> {
        let mut normal = match self.kind {
            SchemaType::Avro | SchemaType::Json => {
                if JsonSize::of(self.text.as_bytes()).tree_bytes() > TREE_BYTES_MAX {
                    return Err(RegistryError::invalid(
                        "it has too many lists, objects and values",
                    ));
                }
                budget.parse(&self.text)?
            }
            SchemaType::Protobuf => Value::from(self.text.trim()),
        };
        match self.kind {
            SchemaType::Avro => avro::normalize(&mut normal, "", budget)?,
            SchemaType::Json if !normal.is_object() && !normal.is_boolean() => {
                return Err(RegistryError::invalid("it must be an object or a boolean"));
            }
            SchemaType::Protobuf if normal == "" => {
                return Err(RegistryError::invalid("it is empty"));
            }
            SchemaType::Json | SchemaType::Protobuf => {}
        }
        normal.sort_all_objects();
        Ok(self.hash(normal.to_string().as_bytes()))
    }

    /// Returns a hash of the type, the references and some form of the text.
    pub(crate) fn hash(&self, form: &[u8]) -> String {
        let mut references: Vec<_> =
            self.references.iter().map(|it| (&it.name, &it.subject, it.version)).collect();
        references.sort();
        let mut hash = Context::new(&SHA256);
        hash.update(json!([self.kind, references]).to_string().as_bytes());
        hash.update(form);
        hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

pub(crate) fn too_many_references() -> RegistryError {
    RegistryError::invalid(format_args!("it refers to more than {REFERENCES_MAX} schemas"))
}
