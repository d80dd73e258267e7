//! The format of all stored values of this crate, which is that of `postcard`.
//!
//! The order of fields and variants defines the bytes. A later version may only append variants,
//! guarded by a feature level.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes a value.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("a vector has room for every value")
}

/// Decodes a value. Returns `None` unless the bytes are exactly one value.
#[must_use]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::take_from_bytes(bytes).ok().filter(|(_, rest)| rest.is_empty()).map(|(it, _)| it)
}
