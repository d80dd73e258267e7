//! Client options, and small types shared by producer, consumer and admin.

use std::time::Duration;

use bytes::Bytes;
use duramen_proto::v1;
use duramen_types::{Offset, Term, Timestamp};

use crate::{ClientError, Credentials, TlsOptions, limits};

/// Options of a [`Client`](crate::Client).
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Addresses (`host:port`) of some nodes. The client discovers the others.
    pub seeds: Vec<String>,
    /// The client's name in the server's logs and metrics. Visible ASCII only.
    pub client_id: String,
    /// Time limit for a call, including retries. Default 30 s.
    pub request_timeout: Duration,
    /// Encrypts all connections. Default `None`, which is plaintext.
    pub tls: Option<TlsOptions>,
    /// A password, an API key or a token. This needs `tls`.
    pub credentials: Option<Credentials>,
}

impl ClientOptions {
    /// Creates default options with these seeds.
    #[must_use]
    pub fn new<S: Into<String>>(seeds: impl IntoIterator<Item = S>) -> Self {
        Self { seeds: seeds.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    pub(crate) fn validate(&self) -> Result<(), ClientError> {
        if self.seeds.is_empty() {
            return Err(ClientError::InvalidOption {
                option: "seeds",
                rule: "must contain at least one address",
            });
        }
        if self.request_timeout.is_zero() {
            let rule = "must be greater than zero";
            return Err(ClientError::InvalidOption { option: "request_timeout", rule });
        }
        self.credentials.as_ref().map_or(Ok(()), |_| self.require_tls())
    }

    pub(crate) fn require_tls(&self) -> Result<(), ClientError> {
        let rule = "is required, because passwords, keys and tokens are never sent in plaintext";
        self.tls.as_ref().map(|_| ()).ok_or(ClientError::InvalidOption { option: "tls", rule })
    }
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            seeds: Vec::new(),
            client_id: String::from("duramen-client"),
            request_timeout: limits::REQUEST_TIMEOUT,
            tls: None,
            credentials: None,
        }
    }
}

/// Where to start in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At this offset.
    Offset(Offset),
    /// At the first record with this timestamp or a later one.
    Timestamp(Timestamp),
    /// At the first retained record.
    First,
    /// This many records before the end; 0 = only new records.
    Last(u64),
}

impl From<Start> for v1::FetchPosition {
    fn from(start: Start) -> Self {
        use v1::fetch_position::Position;
        let position = match start {
            Start::Offset(offset) => Position::Offset(offset.get()),
            Start::Timestamp(timestamp) => Position::Timestamp(timestamp.as_millis()),
            Start::First => Position::First(true),
            Start::Last(count) => Position::Last(count),
        };
        Self { position: Some(position) }
    }
}

/// The offsets of a partition, from its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionOffsets {
    /// The offset of the requested position.
    pub offset: Offset,
    /// The first retained offset.
    pub log_start_offset: Offset,
    /// The offset after the last readable record.
    pub high_watermark: Offset,
    /// Compaction may have removed records before this offset; 0 if it has never run.
    pub compacted_offset: Offset,
    /// The epoch of the leader that responded.
    pub leader_epoch: Term,
}

/// A record header. Keys may repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// The key. Invalid UTF-8 is replaced with the replacement character.
    pub key: String,
    /// The value; `None` is null.
    pub value: Option<Bytes>,
}
