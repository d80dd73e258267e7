//! What a leader proposes to its group.
//!
//! Batch headers are parsed once, when a produce request is validated. A proposal carries the
//! result, from which the leader assigns offsets and updates the producers' sequences.

use std::fmt;

use bytes::{Bytes, BytesMut};
use duramen_record::{
    BatchError, BatchHeader, BatchTime, ProducerStamp, restamp_time, split_batches, stamp,
};
use duramen_transaction::Step;
use duramen_types::{LogIndex, Offset, Term, Timestamp};

use crate::compaction::CompactionPlan;
use crate::limits;
use crate::producers::BatchId;

/// An entry that a leader proposes to its group.
#[derive(Debug)]
pub enum Proposal {
    /// Record batches. They get their offsets and leader epoch when they are appended.
    Batches(Batches),
    /// Like `Batches`, but rejected unless the log ends at this offset.
    BatchesAt(Offset, Box<Batches>),
    /// An encoded command of the metadata group or a group shard.
    Command(Bytes),
    /// A new log start: replicas may trim everything below this log index.
    LogStart(LogIndex),
    /// Changes of the ledgers of a partition's queues. Needs feature level 2.
    Ledger(Bytes),
    /// A part of a backup, or a change of the schema registry. It is rejected unless it gets this
    /// log index, so the log is exactly as the proposer has seen it. Needs feature level 4.
    Restore(LogIndex, Box<Restored>),
    /// A step of a transaction. It becomes a marker if it ends a transaction with records. Needs
    /// feature level 5.
    Transaction(Box<Step>),
    /// How far all replicas compact their logs. Needs feature level 5.
    Compact(CompactionPlan),
    /// An encoded [`Change`](crate::tier::Change). Needs feature level 13.
    Tier(Bytes),
}

/// An entry that fills a new partition from a backup.
#[derive(Debug)]
pub enum Restored {
    /// Advances the offset by this number, which is not zero. The entry must be trimmed afterwards.
    Skip(u32),
    /// Batches whose producers belong to another cluster. Their sequences are not checked.
    Batches(Batches),
    /// Changes of the ledgers.
    Ledger(Bytes),
    /// An encoded [`Change::Adopt`](crate::tier::Change::Adopt). Needs feature level 13.
    Tier(Bytes),
    /// Forgets the producers of all earlier batches.
    End,
}

impl Proposal {
    /// The largest payload of this kind of entry. Proposers of batches check the feature level.
    #[must_use]
    pub const fn payload_bytes_max(&self) -> usize {
        match self {
            Self::Batches(_) | Self::BatchesAt(..) => limits::BATCHES_BYTES_MAX,
            Self::Restore(_, restored) if matches!(**restored, Restored::Batches(_)) => {
                limits::BATCHES_BYTES_MAX
            }
            _ => limits::ENTRY_BYTES_MAX,
        }
    }

    /// Bytes of the payload, or an estimate if it is not encoded yet.
    #[inline]
    #[must_use]
    pub const fn payload_bytes(&self) -> usize {
        match self {
            Self::Batches(Batches { payload, .. })
            | Self::Command(payload)
            | Self::Tier(payload)
            | Self::Ledger(payload) => payload.len(),
            Self::BatchesAt(_, batches) => batches.payload.len(),
            Self::LogStart(_) => size_of::<u64>(),
            Self::Transaction(_) => 2 * duramen_transaction::limits::ID_BYTES_MAX,
            Self::Compact(_) => size_of::<CompactionPlan>(),
            Self::Restore(_, restored) => match &**restored {
                Restored::Batches(Batches { payload, .. })
                | Restored::Ledger(payload)
                | Restored::Tier(payload) => payload.len(),
                Restored::Skip(_) | Restored::End => 0,
            },
        }
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Batches(batches) => write!(f, "{} records", batches.records),
            Self::BatchesAt(offset, batches) => {
                write!(f, "{} records at offset {offset}", batches.records)
            }
            Self::Command(command) => write!(f, "command of {} bytes", command.len()),
            Self::Ledger(changes) => write!(f, "ledger entry of {} bytes", changes.len()),
            Self::Tier(change) => write!(f, "tier entry of {} bytes", change.len()),
            Self::Restore(index, _) => write!(f, "restored entry {index}"),
            Self::Transaction(step) => write!(f, "{step:?}"),
            Self::LogStart(index) => write!(f, "log start {index}"),
            Self::Compact(plan) => write!(f, "compaction up to offset {}", plan.end),
        }
    }
}

/// The record batches of one entry.
#[derive(Debug)]
pub struct Batches {
    /// The batches, back to back.
    pub payload: Bytes,
    /// One summary for each batch of the payload, in the same order.
    pub summaries: Vec<BatchSummary>,
    /// Number of records in all batches.
    pub records: u32,
    /// Largest timestamp of the records.
    pub max_timestamp: Timestamp,
}

/// The fields of a batch header that an append needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSummary {
    bytes: usize,
    records: u32,
    producer: Option<ProducerStamp>,
    is_transactional: bool,
    gets_append_time: bool,
}

impl From<&BatchHeader> for BatchSummary {
    fn from(header: &BatchHeader) -> Self {
        Self {
            bytes: header.size_bytes,
            // Removed records still count for offsets and sequence numbers.
            records: header.offset_count(),
            producer: header.producer,
            is_transactional: header.attributes.is_transactional(),
            gets_append_time: false,
        }
    }
}

impl BatchSummary {
    /// Lets the time of the append replace the timestamps of the batch's records.
    pub const fn use_append_time(&mut self) {
        self.gets_append_time = true;
    }

    /// Whether [`Self::use_append_time`] was called.
    #[must_use]
    pub const fn gets_append_time(&self) -> bool {
        self.gets_append_time
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.is_transactional
    }

    /// Returns the producer and the sequence numbers of an idempotent batch.
    #[must_use]
    pub fn id(&self) -> Option<BatchId> {
        self.producer.map(|producer| BatchId {
            producer: producer.id,
            epoch: producer.epoch,
            base_sequence: producer.base_sequence,
            records: self.records,
        })
    }
}

/// Consecutive batches of one idempotent producer within an entry.
#[derive(Clone, Copy, Debug)]
pub struct ProducerRun {
    pub(crate) id: BatchId,
    /// Number of records in the entry before this run.
    pub(crate) offset_delta: u64,
    pub(crate) is_transactional: bool,
}

impl Batches {
    /// Parses the headers of batches whose records were validated earlier.
    ///
    /// # Errors
    /// Returns a [`BatchError`] if a header is invalid or the last batch is incomplete.
    pub fn parse(payload: Bytes) -> Result<Self, BatchError> {
        let (mut summaries, mut records, mut max_timestamp) = (Vec::new(), 0_u32, Timestamp::MIN);
        for batch in split_batches(payload.clone()) {
            let batch = batch?;
            let header = batch.header();
            let summary = BatchSummary::from(header);
            summaries.push(summary);
            records = records.saturating_add(summary.records);
            max_timestamp = max_timestamp.max(header.max_timestamp);
        }
        Ok(Self { payload, summaries, records, max_timestamp })
    }

    pub(crate) fn producer_runs(&self) -> Vec<ProducerRun> {
        let mut runs: Vec<ProducerRun> = Vec::new();
        let mut offset_delta = 0;
        for batch in &self.summaries {
            if let Some(id) = batch.id() {
                let is_transactional = batch.is_transactional;
                let is_merged = runs.last_mut().is_some_and(|run| {
                    let is_adjacent = run.offset_delta + u64::from(run.id.records) == offset_delta;
                    is_adjacent && run.is_transactional == is_transactional && run.id.extend(&id)
                });
                if !is_merged {
                    runs.push(ProducerRun { id, offset_delta, is_transactional });
                }
            }
            offset_delta += u64::from(batch.records);
        }
        runs
    }

    /// Writes offsets and the leader epoch into the batches. Copies the payload only if it is
    /// shared.
    pub(crate) fn stamped(
        self,
        mut offset: Offset,
        term: Term,
        append_time: Option<Timestamp>,
    ) -> Result<Bytes, BatchError> {
        let mut payload =
            self.payload.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        let mut rest = &mut payload[..];
        for summary in self.summaries {
            let truncated = BatchError::Truncated { needed: summary.bytes, available: rest.len() };
            let batch = rest.split_off_mut(..summary.bytes).ok_or(truncated)?;
            stamp(batch, offset, term)?;
            if let Some(time) = append_time {
                restamp_time(batch, BatchTime::Appended(time))?;
            }
            offset = offset.saturating_add(u64::from(summary.records));
        }
        debug_assert!(rest.is_empty(), "a batch has no summary");
        Ok(payload.freeze())
    }
}
