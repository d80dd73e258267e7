//! The records of the registry's topic. Keys are text, and values are JSON.
//!
//! | key | value |
//! |---|---|
//! | `schema/ID` | `{"fingerprint":HEX,"schema":{"type":TYPE,"text":TEXT,"references":[…]}}` |
//! | `version/NUMBER/SUBJECT` | `{"id":ID,"deleted":BOOLEAN}` |
//! | `level/SUBJECT`, `level/` | a level, such as `"FULL"`; the second key is for all subjects |
//! | `mode/SUBJECT`, `mode/` | a mode, such as `"IMPORT"` |
//! | `normalize/SUBJECT`, `normalize/` | a boolean; needs feature level 14 |
//! | `counters` | `{"cluster":TEXT,"last_id":ID,"keys":NUMBER}` |
//!
//! A record without a value removes its key. Every batch ends with `counters`, which is never
//! removed. From level 14, a Protobuf schema may also have `"forms":{"written":HEX,"sorted":HEX}`,
//! which earlier versions ignore.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::DecodeError;
use crate::level::Level;
use crate::mode::Mode;
use crate::schema::{Schema, SchemaId, Version};

/// Sets or removes the value of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record(pub(crate) Entry);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Schema(SchemaId, Option<StoredSchema>),
    Version(String, Version, Option<StoredVersion>),
    /// The empty subject stands for all subjects.
    Level(String, Option<Level>),
    Mode(String, Option<Mode>),
    Normalize(String, Option<bool>),
    Counters(Counters),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSchema {
    pub(crate) fingerprint: String,
    pub(crate) schema: Schema,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forms: Option<Forms>,
}

/// Hashes of a Protobuf schema that are equal for its texts and its descriptors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forms {
    /// With the declarations in their order.
    pub(crate) written: String,
    /// With sorted declarations.
    pub(crate) sorted: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredVersion {
    pub(crate) id: SchemaId,
    pub(crate) deleted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counters {
    /// The cluster that wrote the record.
    pub(crate) cluster: String,
    /// No schema has ever had a higher id.
    pub(crate) last_id: SchemaId,
    /// The number of other keys that have a value.
    pub(crate) keys: usize,
}

impl Record {
    /// Whether a record with this key sets or removes a mode.
    #[must_use]
    pub fn is_mode_key(key: &[u8]) -> bool {
        key.starts_with(b"mode/")
    }

    /// Whether a record with this key sets or removes the setting `normalize`.
    #[must_use]
    pub fn is_normalize_key(key: &[u8]) -> bool {
        key.starts_with(b"normalize/")
    }

    /// Returns the key and the value.
    #[must_use]
    pub fn encode(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        let (key, value) = match &self.0 {
            Entry::Schema(id, stored) => (format!("schema/{}", id.0), stored.as_ref().map(to_json)),
            Entry::Version(subject, version, stored) => {
                (format!("version/{}/{subject}", version.0), stored.as_ref().map(to_json))
            }
            Entry::Level(subject, level) => {
                (format!("level/{subject}"), level.as_ref().map(to_json))
            }
            Entry::Mode(subject, mode) => (format!("mode/{subject}"), mode.as_ref().map(to_json)),
            Entry::Normalize(subject, it) => {
                (format!("normalize/{subject}"), it.as_ref().map(to_json))
            }
            Entry::Counters(counters) => ("counters".to_owned(), Some(to_json(counters))),
        };
        (key.into_bytes(), value)
    }

    /// Reads a record.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, DecodeError> {
        let key = str::from_utf8(key).map_err(|_| DecodeError::Key)?;
        let number = |text: &str| text.parse().map_err(|_| DecodeError::Key);
        Ok(Self(match key.split_once('/') {
            Some(("schema", id)) => Entry::Schema(SchemaId(number(id)?), from_json(value)?),
            Some(("version", rest)) => {
                let (version, subject) = rest.split_once('/').ok_or(DecodeError::Key)?;
                Entry::Version(subject.to_owned(), Version(number(version)?), from_json(value)?)
            }
            Some(("level", subject)) => Entry::Level(subject.to_owned(), from_json(value)?),
            Some(("mode", subject)) => Entry::Mode(subject.to_owned(), from_json(value)?),
            Some(("normalize", subject)) => Entry::Normalize(subject.to_owned(), from_json(value)?),
            None if key == "counters" => {
                Entry::Counters(serde_json::from_slice(value.unwrap_or_default())?)
            }
            _ => return Err(DecodeError::Key),
        }))
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the values have only strings as keys")
}

fn from_json<T: DeserializeOwned>(value: Option<&[u8]>) -> Result<Option<T>, DecodeError> {
    Ok(value.map(serde_json::from_slice).transpose()?)
}
