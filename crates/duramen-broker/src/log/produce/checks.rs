//! Checks produced batches before they are stored.
//!
//! Everything that readers rely on is checked: checksum, size, producer sequence, and that the
//! payload can be decompressed and holds the records that the header announces. Small requests are
//! checked on the calling thread. Larger ones are checked on another thread, a few at a time, so
//! that they do not delay other requests.

use std::cell::RefCell;
use std::sync::Mutex;

use bytes::{Bytes, BytesMut};
use duramen_env::Tasks;
use duramen_env::panics::lock;
use duramen_metadata::{TimestampConfig, Topic};
use duramen_raft::{BatchId, BatchSummary};
use duramen_record::{
    Batch, BatchError, BatchHeader, BatchTime, Compression, Decoders, NO_TIMESTAMP, Opened,
    restamp_time, split_batches,
};
use duramen_types::{FeatureLevel, Timestamp};
use tokio::time::Instant;

use crate::access::serving_node::ServingNode;
use crate::compute::ComputeSlots;
use crate::error::BrokerError;
use crate::limits;

thread_local! {
    static DECODERS: RefCell<Decoders> = RefCell::default();
}

/// A summary of the batches of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checked {
    /// The parsed headers of the batches.
    pub(crate) summaries: Vec<BatchSummary>,
    /// Number of records.
    pub(crate) records: u32,
    /// Largest timestamp of the records.
    pub(crate) max_timestamp: Timestamp,
    min_timestamp: Timestamp,
    /// The producer and the sequence numbers of all batches, if they are idempotent.
    pub(crate) producer: Option<BatchId>,
    /// Whether a record has no key.
    pub(crate) has_null_key: bool,
    /// Whether a batch is only for queues.
    has_private: bool,
    /// A copy of the batches, if a header did not state the largest timestamp of its records.
    pub(crate) corrected: Option<Bytes>,
}

/// Checks batches. Limits how many large requests are checked at once.
#[derive(Debug)]
pub(crate) struct Checks {
    large: ComputeSlots,
    warned_at: Mutex<Option<Instant>>,
}

impl Checks {
    pub(crate) fn new(tasks: Tasks) -> Self {
        Self {
            large: ComputeSlots::new(tasks, limits::LARGE_CHECKS_MAX),
            warned_at: Mutex::default(),
        }
    }

    /// Logs that a check has failed, at most once a second, because clients may repeat a request.
    pub(crate) fn warn(&self, topic: &Topic, error: &BrokerError) {
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed().as_secs() > 0) {
            *warned_at = Some(Instant::now());
            tracing::warn!(topic = topic.name, error = error.describe(), "rejected a batch");
        }
    }

    /// Checks the batches of one request. No batch may have more than `bytes_max` bytes.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] for the first problem found.
    pub(crate) async fn check(
        &self,
        batches: &Bytes,
        bytes_max: usize,
    ) -> Result<Checked, BrokerError> {
        if batches.len() <= limits::REQUEST_CHECKED_IN_PLACE_BYTES {
            let allowed = Allowed { bytes_max, opened_max: limits::OPENED_IN_PLACE_BYTES };
            let checked = DECODERS.with_borrow_mut(|decoders| check(batches, allowed, decoders))?;
            if let Some(checked) = checked {
                return Ok(checked);
            }
        }
        let batches = batches.clone();
        let opened_max = limits::OPENED_BYTES_MAX;
        let allowed = Allowed { bytes_max, opened_max };
        let checking = move || check(&batches, allowed, &mut Decoders::default());
        let checked = self.large.reserve().await.run("batch-check", checking).await?;
        checked.ok_or(BrokerError::Batch(BatchError::TooLargeDecompressed { limit: opened_max }))
    }
}

/// Limits for the batches of one request.
#[derive(Clone, Copy, Debug)]
struct Allowed {
    /// Maximum size of one batch, as it was sent.
    bytes_max: usize,
    /// Maximum number of bytes that decoders read or write for all batches together.
    opened_max: usize,
}

/// Checks the batches of one request. Returns `None` if that takes more than
/// [`Allowed::opened_max`] allows.
fn check(
    batches: &Bytes,
    allowed: Allowed,
    decoders: &mut Decoders,
) -> Result<Option<Checked>, BrokerError> {
    if batches.is_empty() {
        return Err(BrokerError::invalid("batches", "must contain at least one batch"));
    }
    if batches.len() > limits::PRODUCE_BYTES_MAX {
        return Err(BrokerError::TooLargeForAnyTopic { bytes: batches.len() });
    }
    let (mut checked, mut corrected, mut position) = (None, None, 0);
    let mut opened_left = allowed.opened_max;
    for batch in split_batches(batches.clone()) {
        let batch = batch?;
        let Some(opened) = check_batch(&batch, allowed.bytes_max, opened_left, decoders)? else {
            return Ok(None);
        };
        opened_left = opened_left.saturating_sub(opened.bytes);
        checked = Some(Checked::with(checked, batch.header(), opened)?);
        let end = position + batch.bytes().len();
        if batch.header().max_timestamp != opened.max_timestamp {
            let copy = corrected.get_or_insert_with(|| BytesMut::from(&batches[..]));
            restamp_time(&mut copy[position..end], BatchTime::Created(opened.max_timestamp))?;
        }
        position = end;
    }
    Ok(checked.map(|checked| Checked { corrected: corrected.map(BytesMut::freeze), ..checked }))
}

/// Checks one batch. Returns the number of bytes that the decoder read or wrote, whichever is
/// larger, or `None` if this is more than `opened_max`. Uncompressed batches need no decoder.
fn check_batch(
    batch: &Batch,
    bytes_max: usize,
    opened_max: usize,
    decoders: &mut Decoders,
) -> Result<Option<Opened>, BrokerError> {
    let header = batch.header();
    let (bytes, records) = (header.size_bytes, header.record_count);
    if bytes > bytes_max {
        return Err(BrokerError::TooLarge { bytes, bytes_max });
    }
    if records > limits::BATCH_RECORDS_MAX {
        return Err(BrokerError::TooManyRecords { records });
    }
    let read = match header.attributes.compression()? {
        Compression::None => 0,
        _ => bytes,
    };
    if read > opened_max {
        return Ok(None);
    }
    let limit = opened_max.min(limits::DECOMPRESSED_BYTES_MAX);
    match batch.view().validate_produced(decoders, limit) {
        Ok(opened) => Ok(Some(Opened { bytes: opened.bytes.max(read), ..opened })),
        Err(BatchError::TooLargeDecompressed { .. }) if limit == opened_max => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Rejects batches that a node of the cluster could not receive.
pub(crate) fn check_replicable(local: &ServingNode, bytes: usize) -> Result<(), BrokerError> {
    if bytes > limits::PRODUCE_BYTES_BEFORE_EIGHT && local.metadata().level() < FeatureLevel::EIGHT
    {
        return Err(BrokerError::TooLargeForLevel { bytes });
    }
    Ok(())
}

/// Rejects timestamps that are further from the node's time than a topic allows.
pub(crate) fn check_timestamps(
    local: &ServingNode,
    topic: &Topic,
    timestamps: impl IntoIterator<Item = Timestamp>,
) -> Result<(), BrokerError> {
    let config = TimestampConfig::of(&topic.settings);
    // Older nodes store the limits, but do not apply them.
    if !config.has_limits() || local.metadata().level() < FeatureLevel::EIGHT {
        return Ok(());
    }
    let now = local.host.time().now();
    for timestamp in timestamps.into_iter().filter(|it| *it != NO_TIMESTAMP) {
        if let Some((key, limit_ms)) = config.exceeded(timestamp, now) {
            return Err(BrokerError::TimestampOutOfRange {
                timestamp_ms: timestamp.as_millis(),
                key: key.name(),
                limit_ms,
            });
        }
    }
    Ok(())
}

impl Checked {
    /// Checks what a topic requires of a client's records.
    pub(crate) fn check_for(&self, local: &ServingNode, topic: &Topic) -> Result<(), BrokerError> {
        if self.has_private {
            return Err(BatchError::Forbidden { what: "private" }.into());
        }
        self.check_keys(topic)?;
        // If no record has a timestamp, there is no smallest one.
        check_timestamps(
            local,
            topic,
            [self.min_timestamp.min(self.max_timestamp), self.max_timestamp],
        )
    }

    /// Rejects a client's records without keys if the topic is compacted.
    pub(crate) fn check_keys(&self, topic: &Topic) -> Result<(), BrokerError> {
        if self.has_null_key && topic.compaction().is_some() {
            return Err(BrokerError::KeyMissing);
        }
        Ok(())
    }

    /// Adds the next batch of a request.
    fn with(
        before: Option<Self>,
        batch: &BatchHeader,
        Opened { max_timestamp, min_timestamp, has_null_key, .. }: Opened,
    ) -> Result<Self, BrokerError> {
        let records = batch.record_count;
        let summary = BatchSummary::from(batch);
        let producer = summary.id();
        let Some(mut all) = before else {
            return Ok(Self {
                summaries: vec![summary],
                records,
                max_timestamp,
                min_timestamp,
                producer,
                has_null_key,
                has_private: batch.attributes.is_private(),
                corrected: None,
            });
        };
        all.summaries.push(summary);
        let records = all.records.checked_add(records);
        all.records = records
            .ok_or_else(|| BrokerError::invalid("batches", "must have under 2^32 records"))?;
        all.max_timestamp = all.max_timestamp.max(max_timestamp);
        all.min_timestamp = all.min_timestamp.min(min_timestamp);
        all.has_null_key |= has_null_key;
        all.has_private |= batch.attributes.is_private();
        let continues = match (&mut all.producer, producer) {
            (None, None) => true,
            (Some(run), Some(next)) => run.extend(&next),
            _ => false,
        };
        if continues {
            return Ok(all);
        }
        let rule = "must be consecutive batches of one producer";
        Err(BrokerError::invalid("batches", rule))
    }
}

/// Returns the number of records in valid batches, for the fuzzer.
#[cfg(feature = "fuzz")]
pub(crate) fn checked_records(batches: &Bytes) -> Option<u32> {
    let allowed = Allowed { bytes_max: usize::MAX, opened_max: limits::OPENED_BYTES_MAX };
    let checked = check(batches, allowed, &mut Decoders::default());
    checked.ok().flatten().map(|checked| checked.records)
}

#[cfg(test)]
mod tests;
