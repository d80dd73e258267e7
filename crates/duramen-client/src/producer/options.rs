//! Producer options and records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_record::{Compression, HeaderRef};
use duramen_types::{PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::{ClientError, RecordHeader, TopicDescription, limits};

/// Options of a [`Producer`](super::Producer).
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// How long a batch waits for more records. It may wait longer while earlier batches fill the
    /// window. While 16 requests wait for its node, a batch below 64 KiB also waits for the previous
    /// batch of its partition. The batches of all partitions leave with the oldest. Timers fire late,
    /// so this one is set up to 1 ms early. Default 5 ms.
    pub linger: Duration,
    /// Maximum size of a batch before compression. Default 1 MiB, at most 16 MiB. If several
    /// batches are waiting, they are combined into requests of up to 2 MiB.
    pub batch_bytes: usize,
    /// Maximum size of a record. A record that is larger than `batch_bytes` is sent alone. The
    /// topic's `max.message.bytes` must allow it, too. Default 1 MiB, at most 64 MiB.
    pub record_bytes_max: usize,
    /// Compression of batches. Default: none. Zstd needs the feature `zstd`.
    pub compression: Compression,
    /// Maximum size of undelivered records. Beyond that, `send` waits. Default 32 MiB.
    pub in_flight_bytes: usize,
    /// Maximum time for delivering a record, including retries. All records in a request expire
    /// with the oldest one. The time restarts after each pause for a quota. Default 120 s.
    pub delivery_timeout: Duration,
    /// Whether each record is stored exactly once and in order. Without idempotence, there is only
    /// one request in flight per partition, and records that may have been stored are not sent
    /// again. Default `true`.
    pub idempotent: bool,
    /// Maximum number of requests in flight per partition: 1 to 5, because servers detect
    /// duplicates among the last five. Default 5.
    pub requests_in_flight: usize,
    /// Continues the producer of an earlier process, so that records which both send are stored
    /// once. Such a producer stops at the first record that fails, and stores no later record of
    /// that partition. By default, there is a new producer, which continues after a failed record.
    pub position: Option<ProducerPosition>,
}

pub(crate) const fn check_compression(compression: Compression) -> Result<(), ClientError> {
    if compression.is_writable() {
        return Ok(());
    }
    let rule = "needs the codec's feature of duramen-client: `gzip`, `lz4`, `snappy` or `zstd`";
    Err(ClientError::InvalidOption { option: "compression", rule })
}

/// The position at which an idempotent producer continues. The sequence numbers of a partition
/// count the records that the producer has stored there, so the last batch in the partition tells
/// how many there are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerPosition {
    /// The producer's id, from [`Client::new_producer_id`](crate::Client::new_producer_id).
    pub id: ProducerId,
    /// Epoch and next sequence number of each partition. Missing partitions start at 0.
    pub partitions: BTreeMap<PartitionId, (ProducerEpoch, Sequence)>,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            linger: limits::LINGER,
            batch_bytes: limits::BATCH_BYTES,
            record_bytes_max: limits::BATCH_BYTES,
            compression: Compression::None,
            in_flight_bytes: limits::IN_FLIGHT_BYTES,
            delivery_timeout: limits::DELIVERY_TIMEOUT,
            idempotent: true,
            requests_in_flight: limits::REQUESTS_IN_FLIGHT,
            position: None,
        }
    }
}

impl ProducerOptions {
    /// Returns options for copying records of any size into a topic. Batches are small enough for
    /// the topic, so that only a single record can be too large.
    #[must_use]
    pub fn for_copy(target: &TopicDescription) -> Self {
        let limit = target.config.iter().find(|entry| entry.name == "max.message.bytes");
        let limit = limit.and_then(|entry| entry.value.parse().ok()).unwrap_or(usize::MAX);
        Self {
            batch_bytes: limits::BATCH_BYTES.min(limit).max(1),
            record_bytes_max: limits::RECORD_BYTES_LIMIT,
            ..Self::default()
        }
    }

    pub(super) fn validate(&self) -> Result<(), ClientError> {
        let check = |ok: bool, option, rule| {
            if ok { Ok(()) } else { Err(ClientError::InvalidOption { option, rule }) }
        };
        check_compression(self.compression)?;
        let sizes = 1..=limits::BATCH_BYTES_LIMIT;
        check(sizes.contains(&self.batch_bytes), "batch_bytes", "from 1 to 16 MiB")?;
        let sizes = 1..=limits::RECORD_BYTES_LIMIT;
        check(sizes.contains(&self.record_bytes_max), "record_bytes_max", "from 1 to 64 MiB")?;
        let rule = "from 1 to 4 GiB";
        let permits = u32::try_from(self.in_flight_bytes).is_ok_and(|bytes| bytes > 0);
        check(permits, "in_flight_bytes", rule)?;
        let rule = "must be longer than linger";
        check(self.delivery_timeout > self.linger, "delivery_timeout", rule)?;
        let rule = "needs an idempotent producer";
        check(self.idempotent || self.position.is_none(), "position", rule)?;
        let window = 1..=limits::REQUESTS_IN_FLIGHT;
        check(window.contains(&self.requests_in_flight), "requests_in_flight", "from 1 to 5")
    }

    /// The number of requests in flight per partition. Without idempotence, more than one could be
    /// stored out of order.
    pub(super) const fn window(&self) -> usize {
        if self.idempotent { self.requests_in_flight } else { 1 }
    }
}

/// A record to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerRecord {
    /// The partition; `None` = chosen by the key, or any partition without a key.
    pub partition: Option<PartitionId>,
    /// The key; `None` is null.
    pub key: Option<Bytes>,
    /// The value; `None` is null, which deletes the key in a compacted topic.
    pub value: Option<Bytes>,
    /// The headers.
    pub headers: Vec<RecordHeader>,
    /// The creation time; `None` = now.
    pub timestamp: Option<Timestamp>,
}

impl ProducerRecord {
    pub(crate) fn header_refs(&self) -> impl ExactSizeIterator<Item = HeaderRef<'_>> + Clone {
        let headers = self.headers.iter();
        headers.map(|it| HeaderRef { key: it.key.as_bytes(), value: it.value.as_deref() })
    }

    /// Creates a record with this value.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    /// Sets the partition.
    #[must_use]
    pub fn partition(self, partition: PartitionId) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// Sets the timestamp.
    #[must_use]
    pub fn timestamp(self, timestamp: Timestamp) -> Self {
        Self { timestamp: Some(timestamp), ..self }
    }

    /// Makes queues deliver the record no earlier than this long after it is stored.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.header("delay", delay.as_millis().to_string())
    }

    /// Makes queues deliver the record no earlier than at this time.
    #[must_use]
    pub fn deliver_at(self, time: Timestamp) -> Self {
        self.header("deliver-at", time.as_millis().to_string())
    }

    /// Makes the record expire in queues this long after it is stored.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        self.header("ttl", ttl.as_millis().to_string())
    }

    /// Sets the id by which queues with a `dedup.window` recognize duplicates.
    #[must_use]
    pub fn message_id(self, id: impl Into<Bytes>) -> Self {
        self.header("message-id", id)
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, key: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push(RecordHeader { key: key.into(), value: Some(value.into()) });
        self
    }
}
