//! The stored forms, in the format of `postcard`. A topology is the list of changes that rebuilds
//! it, back to back.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::change::{Change, TopologyError};
use crate::topology::Topology;

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("a vector has room for every value")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(value)
}

impl Change {
    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes the result of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

impl TopologyError {
    /// Returns the form that nodes send to each other.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        encode(&self)
    }

    /// Decodes the result of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

impl Topology {
    /// Returns the stored form, which is empty for an empty topology.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.export().flat_map(|change| change.encode()).collect()
    }

    /// Decodes the result of [`Self::encode`].
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut topology = Self::default();
        while !bytes.is_empty() {
            let change: Change;
            (change, bytes) = postcard::take_from_bytes(bytes).ok()?;
            topology.apply(Some(change).filter(Change::is_addition)?);
        }
        Some(topology)
    }
}
