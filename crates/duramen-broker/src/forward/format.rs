//! The calls that nodes forward to each other, and their results, in the format of `postcard`.
//!
//! The order of fields and variants defines the bytes. A later version may only append variants,
//! guarded by a feature level.

use std::time::Duration;

use bytes::Bytes;
use duramen_queue::{Call, Event, Explanation, QueueError, Reply, Response};
use duramen_types::{
    ErrorKind, LedgerId, MetadataIndex, NodeId, Offset, ProducerEpoch, Sequence, TopicPartition,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{BrokerError, with_causes};
use crate::fetch::{Fetched, Position};
use crate::partition::Produced;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerCall {
    Leader(TopicPartition, LeaderCall),
    /// Replies of workers for requests that wait at the called node.
    Responses(Vec<Response>),
}

/// A call that only the leader of a partition can execute. The caller has authorized it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LeaderCall {
    /// The leader first waits until it has the metadata up to the index.
    Queue(LedgerId, MetadataIndex, Call),
    /// Explains a message and reads its history.
    History(LedgerId, Offset),
    /// Appends batches. The caller has checked them against `max.message.bytes`.
    Produce(Bytes),
    /// Finds the offset of a position, and waits up to this long for a record there.
    Locate(Position, Duration),
    /// Reads about this many bytes without waiting.
    Fetch(Offset, u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Queue(Reply),
    History(Box<Explanation>, Vec<Event>),
    Produced(Produced),
    Located { offset: Offset, has_records: bool },
    Fetched(Fetched),
    Received,
}

/// The errors that the calling node tells apart.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// The call had no effect. The node may be the leader.
    NotLeader(Option<NodeId>),
    UnknownOutcome,
    Overloaded,
    DiskFull,
    OutOfOrderSequence {
        found: Sequence,
        expected: Sequence,
    },
    ProducerFenced(ProducerEpoch),
    UnknownProducer,
    TooManyProducers,
    OffsetOutOfRange([Offset; 3]),
    Queue(QueueError),
    Invalid(String),
    Storage(String),
}

impl LeaderCall {
    /// How long the leader may wait for records or messages.
    pub(crate) const fn wait(&self) -> Duration {
        match self {
            Self::Queue(_, _, call) => call.wait(),
            Self::Locate(_, wait) => *wait,
            Self::History(..) | Self::Produce(_) | Self::Fetch(..) => Duration::ZERO,
        }
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::NotLeader { leader, .. } => Self::NotLeader(leader.map(|node| node.id)),
            // The caller knows the partition, so the metadata of one of the nodes is behind.
            BrokerError::UnknownTopic { .. } | BrokerError::UnknownPartition { .. } => {
                Self::NotLeader(None)
            }
            BrokerError::UnknownOutcome => Self::UnknownOutcome,
            BrokerError::Overloaded => Self::Overloaded,
            BrokerError::DiskFull => Self::DiskFull,
            BrokerError::OutOfOrderSequence { found, expected } => {
                Self::OutOfOrderSequence { found, expected }
            }
            BrokerError::ProducerFenced { current } => Self::ProducerFenced(current),
            BrokerError::UnknownProducer => Self::UnknownProducer,
            BrokerError::TooManyProducers => Self::TooManyProducers,
            BrokerError::OffsetOutOfRange { offset, log_start_offset, high_watermark } => {
                Self::OffsetOutOfRange([offset, log_start_offset, high_watermark])
            }
            BrokerError::Queue(error) => Self::Queue(error),
            BrokerError::Storage { reason } => Self::Storage(reason),
            other => match other.kind() {
                ErrorKind::Retry | ErrorKind::Corrupt => Self::NotLeader(None),
                ErrorKind::Fenced | ErrorKind::Invalid => Self::Invalid(with_causes(&other)),
                ErrorKind::Fatal => Self::Storage(with_causes(&other)),
            },
        }
    }
}

impl From<Failure> for BrokerError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader(_) => Self::NoLeader,
            Failure::UnknownOutcome => Self::UnknownOutcome,
            Failure::Overloaded => Self::Overloaded,
            Failure::DiskFull => Self::DiskFull,
            Failure::OutOfOrderSequence { found, expected } => {
                Self::OutOfOrderSequence { found, expected }
            }
            Failure::ProducerFenced(current) => Self::ProducerFenced { current },
            Failure::UnknownProducer => Self::UnknownProducer,
            Failure::TooManyProducers => Self::TooManyProducers,
            Failure::OffsetOutOfRange([offset, log_start_offset, high_watermark]) => {
                Self::OffsetOutOfRange { offset, log_start_offset, high_watermark }
            }
            Failure::Queue(error) => Self::Queue(error),
            Failure::Invalid(rule) => Self::invalid("request", rule),
            Failure::Storage(reason) => Self::Storage { reason },
        }
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_allocvec(value).expect("a vector has room for every call and result").into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    postcard::from_bytes(bytes).map_err(|error| Failure::Invalid(error.to_string()))
}
