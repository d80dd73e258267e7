//! Decides which records remain.
//!
//! | record | remains | supersedes earlier records |
//! |---|---|---|
//! | marker of a transaction, or without a key | always | no |
//! | aborted | never | no |
//! | tombstone | until it is superseded or expires | yes |
//! | any other | until it is superseded | yes |
//!
//! Before the replay start, nothing else remains: no markers, no headers of emptied batches, and no
//! entries without records.

use std::ops::Range;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::{Fate, Frame, FrameHeader, FrameKind, LogError};
use duramen_record::{
    BatchError, BatchHeader, RecordView, empty_batch, remove_records, retain_records, split_batches,
};
use duramen_transaction::AbortedRanges;
use duramen_types::{LogIndex, Offset};

use super::CompactionError;
use super::keys::LastOffsets;
use crate::{kinds, limits};

/// Offsets whose aborted transactions are in memory at a time.
const ABORTED_OFFSETS: u64 = 1 << 16;

/// Returns the aborted transactions with batches at these offsets, which are stable.
pub(super) type ReadAborted = Box<dyn Fn(Range<Offset>) -> Result<AbortedRanges, LogError> + Send>;

pub(super) struct Filter {
    keys: LastOffsets,
    /// Records from this offset on are neither read nor removed. Every transaction with an earlier
    /// record has ended.
    pub(super) end: Offset,
    /// See [`CompactionPlan::tombstones`](super::CompactionPlan::tombstones).
    pub(super) tombstones: Offset,
    /// Entries before this index are removed unless they have records.
    pub(super) replay: LogIndex,
    read_aborted: ReadAborted,
    /// The last argument and result of `read_aborted`.
    aborted: (Range<Offset>, AbortedRanges),
}

/// What happens to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    Keep,
    RemoveRecords,
    ByKey,
}

impl Filter {
    pub(super) fn new(
        keys: LastOffsets,
        end: Offset,
        tombstones: Offset,
        replay: LogIndex,
        read_aborted: ReadAborted,
    ) -> Self {
        Self { keys, end, tombstones, replay, read_aborted, aborted: Default::default() }
    }

    fn treatment(&mut self, batch: &BatchHeader) -> Result<Treatment, LogError> {
        let BatchHeader { base_offset, record_count, attributes, producer, .. } = *batch;
        if base_offset >= self.end || record_count == 0 || attributes.is_control() {
            return Ok(Treatment::Keep);
        }
        let Some(producer) = producer.filter(|_| attributes.is_transactional()) else {
            return Ok(Treatment::ByKey);
        };
        if !self.aborted.0.contains(&base_offset) {
            let offsets = base_offset..base_offset.saturating_add(ABORTED_OFFSETS).min(self.end);
            self.aborted = (offsets.clone(), (self.read_aborted)(offsets)?);
        }
        let is_aborted = self.aborted.1.contains(producer.id, base_offset);
        Ok(if is_aborted { Treatment::RemoveRecords } else { Treatment::ByKey })
    }

    /// Remembers the keys of a frame's records from an offset on, and lowers `end` if the table is
    /// full. Counts the decompressed bytes.
    pub(super) fn read_keys(
        &mut self,
        frame: &Frame,
        from: Offset,
        opened: &mut u64,
    ) -> Result<(), CompactionError> {
        for batch in split_batches(frame.payload.clone()) {
            let batch = batch?;
            if self.treatment(batch.header())? != Treatment::ByKey
                && !is_planted(Planted::CompactByAbortedRecords)
            {
                continue;
            }
            // A record that readers do not see must not replace one that they see.
            if batch.header().attributes.is_private() {
                continue;
            }
            let payload = batch.payload(limits::COMPACTION_BATCH_BYTES_MAX)?;
            *opened += payload.len().saturating_sub(batch.bytes().len()) as u64;
            for record in batch.records(&payload) {
                let RecordView { offset, key, .. } = record?;
                if let Some(key) = key.filter(|_| (from..self.end).contains(&offset))
                    && !self.keys.insert(key, offset)
                {
                    self.end = offset;
                }
            }
        }
        Ok(())
    }

    fn keeps(&self, record: &RecordView<'_>) -> bool {
        let Some(key) = record.key.filter(|_| record.offset < self.end) else { return true };
        let is_expired = record.value.is_none() && record.offset.next() < self.tombstones;
        !is_expired && !self.keys.has_later(key, record.offset)
    }

    /// Decides what remains of a frame. Counts the decompressed bytes.
    pub(super) fn apply(
        &mut self,
        frame: &Frame,
        opened: &mut u64,
    ) -> Result<Fate, CompactionError> {
        let (header, retained) = (&frame.header, self.retain(frame, opened)?);
        // A data frame without a payload marks the offsets that a restore has skipped.
        let keeps_headers = header.index >= self.replay
            || (header.is_data() && frame.payload.is_empty())
            || (header.kind == FrameKind::Internal(kinds::LEDGER)
                && is_planted(Planted::KeepLedgerEntries));
        if keeps_headers {
            return Ok(retained.map_or(Fate::Keep, Fate::Replace));
        }
        if !header.is_data() {
            return Ok(Fate::Remove);
        }
        Ok(match without_markers(header, retained.unwrap_or_else(|| frame.payload.clone()))? {
            None => Fate::Remove,
            Some(payload) if payload == frame.payload => Fate::Keep,
            Some(payload) => Fate::Replace(payload),
        })
    }

    /// Returns the payload of a frame without its obsolete records, if it has any.
    fn retain(
        &mut self,
        frame: &Frame,
        opened: &mut u64,
    ) -> Result<Option<Bytes>, CompactionError> {
        if !frame.header.is_data() {
            return Ok(None);
        }
        let is_single = || split_batches(frame.payload.clone()).count() == 1;
        let bytes = frame.payload.len();
        let is_large =
            bytes > limits::ENTRY_BYTES_MAX || (bytes > limits::LARGE_BATCH_BYTES && is_single());
        let bytes_max = if is_large { limits::BATCHES_BYTES_MAX } else { limits::ENTRY_BYTES_MAX };
        let (mut batches, mut is_changed) = (Vec::new(), false);
        for batch in split_batches(frame.payload.clone()) {
            let batch = batch?;
            let replaced = match self.treatment(batch.header())? {
                Treatment::Keep => None,
                Treatment::RemoveRecords => Some(remove_records(batch.header())?),
                Treatment::ByKey => {
                    let payload = batch.payload(limits::COMPACTION_BATCH_BYTES_MAX)?;
                    *opened += payload.len().saturating_sub(batch.bytes().len()) as u64;
                    retain_records(&batch, &payload, |record| self.keeps(record))?
                }
            };
            is_changed |= replaced.is_some();
            batches.extend_from_slice(replaced.as_ref().unwrap_or(batch.bytes()));
            if batches.len() > bytes_max {
                let (index, bytes) = (frame.header.index, batches.len());
                return Err(CompactionError::TooLarge { index, bytes });
            }
        }
        Ok(is_changed.then(|| batches.into()))
    }
}

/// Replaces each run of markers and empty batches with one empty batch. Returns `None` if there are
/// no other batches.
fn without_markers(frame: &FrameHeader, payload: Bytes) -> Result<Option<Bytes>, BatchError> {
    let (mut kept, mut next) = (Vec::new(), frame.base_offset);
    let fill = |kept: &mut Vec<u8>, from: Offset, to: Offset| {
        let count = u32::try_from(to.distance_from(from)).unwrap_or(u32::MAX);
        if count > 0 {
            kept.extend_from_slice(&empty_batch(from, count, frame.term)?);
        }
        Ok::<_, BatchError>(())
    };
    for batch in split_batches(payload) {
        let batch = batch?;
        let header = batch.header();
        if header.record_count > 0 && !header.attributes.is_control() {
            fill(&mut kept, next, header.base_offset)?;
            kept.extend_from_slice(batch.bytes());
            next = header.next_offset();
        }
    }
    if kept.is_empty() {
        return Ok(None);
    }
    fill(&mut kept, next, frame.end_offset())?;
    Ok(Some(kept.into()))
}
