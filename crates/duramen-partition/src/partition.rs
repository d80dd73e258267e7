//! A partition's log as clients see it. Offsets and log indexes meet only here and in the log's own
//! index.

use std::sync::Arc;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::{Frame, FrameHeader, LogError, Run, Runs, SegmentInfo};
use duramen_record::{BatchView, empty_batch};
use duramen_transaction::AbortedRanges;
use duramen_types::{LogIndex, Offset, Term, Timestamp};

use crate::ledgers::unless_trimmed;
use crate::producers::{BatchId, Check};
use crate::replicated_log::{Partition, ReplicatedLog};

/// Stored batches of a partition.
#[derive(Clone, Debug, Default)]
pub struct FetchedBatches {
    /// Record batches back to back, in items of one or more whole log entries. The first item may
    /// start before the requested offset.
    pub batches: Vec<Bytes>,
    /// The number of these entries.
    pub entries: usize,
    /// Set if it is known that each batch has records, and that none is private to a queue.
    pub is_plain: bool,
    /// One past the last record in the batches.
    pub next_offset: Offset,
    /// The aborted transactions among the batches. Only [`Partition::read_stable`] sets them.
    pub aborted: AbortedRanges,
}

/// Who verifies the checksums of records in mapped segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checksums {
    /// The node verifies them at every read.
    #[default]
    Node,
    /// The client verifies every batch, so the node does it only once a minute.
    Client,
}

/// A possible new log start for retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrimTarget {
    /// The first index to keep.
    pub index: LogIndex,
    /// Bytes that would be deleted.
    pub bytes: u64,
}

/// Which records are too old to be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The current time.
    pub now: Timestamp,
    /// Records that were appended before this time may be deleted.
    pub before: Timestamp,
}

impl Expiry {
    /// Whether all records of the first segment are too old. `segments` starts with it and contains
    /// all later ones. An append time in the future was written by a leader with a wrong clock.
    /// Such a segment is as old as the next one with a valid time.
    fn is_reached(&self, segments: &[SegmentInfo]) -> bool {
        let times = segments.iter().map(|segment| segment.last_append_time);
        times.into_iter().find(|time| *time <= self.now).is_some_and(|time| time < self.before)
    }
}

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Reads committed batches, starting with the one that contains `offset`. Returns at least one
    /// batch if there is any, and otherwise at most `bytes_max` bytes. May read the disk.
    ///
    /// # Errors
    /// [`LogError`]; an offset below the log start is `OffsetOutOfRange`.
    pub async fn read(&self, offset: Offset, bytes_max: u64) -> Result<FetchedBatches, LogError> {
        self.read_with(offset, bytes_max, Checksums::Node).await
    }

    pub(crate) async fn read_with(
        &self,
        offset: Offset,
        bytes_max: u64,
        checksums: Checksums,
    ) -> Result<FetchedBatches, LogError> {
        let mut progress = self.replica.progress();
        if is_planted(Planted::ServeAboveHighWatermark) {
            progress.high_watermark = self.replica.log().end_offset();
            progress.applied_end = self.replica.log().end_index();
        }
        if offset >= progress.high_watermark {
            return Ok(fetched(offset, Runs::default()));
        }
        let below = progress.applied_end;
        let replica = Arc::clone(self.replica);
        let now = (checksums == Checksums::Client).then(|| replica.env().clock.monotonic());
        let log = replica.log();
        let is_quick =
            log.is_offset_cached(offset) || now.is_some_and(|now| log.is_offset_warm(offset, now));
        let reading = move || {
            let read = fetched(offset, replica.log().read_runs(offset, below, bytes_max, now)?);
            // Here the batches are still in the processor's cache.
            Ok(FetchedBatches {
                is_plain: read.batches.iter().all(|it| !it.is_empty() && are_plain(it)),
                ..read
            })
        };
        if is_quick {
            reading()
        } else {
            self.replica.env().tasks.blocking("fetch-read", reading).await
        }
    }

    /// Returns the first committed entry from an index on that was appended with a record that is not
    /// older than a time. Returns `None` if all records are older. Blocks while it reads the disk.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn find_timestamp(
        &self,
        time: Timestamp,
        from: LogIndex,
    ) -> Result<Option<Frame>, LogError> {
        let below = self.replica.progress().applied_end;
        let Some(header) = self.replica.log().find_timestamp_from(time, from, below)? else {
            return Ok(None);
        };
        Ok(self.replica.log().read(header.index, header.index.next(), 0)?.pop())
    }

    /// Returns the index of the entry with an offset, if it is stored. Blocks while it reads the disk.
    #[must_use]
    pub fn index_of(&self, offset: Offset) -> Option<LogIndex> {
        self.replica.log().frame_for_offset(offset).ok().flatten().map(|header| header.index)
    }

    /// Returns the term and the append time of the record at an offset, if it is still stored. May
    /// read the disk.
    ///
    /// # Errors
    /// [`LogError`], if the record cannot be read.
    pub async fn appended_at(&self, offset: Offset) -> Result<Option<(Term, Timestamp)>, LogError> {
        let replica = Arc::clone(self.replica);
        let finding = move || replica.log().frame_for_offset(offset);
        let header = if self.replica.log().is_offset_cached(offset) {
            finding()
        } else {
            self.replica.env().tasks.blocking("find-offset", finding).await
        };
        Ok(unless_trimmed(header)?.map(|header| (header.term, header.append_time)))
    }

    /// Compares a batch with those that its producer has appended. `in_flight` is the number of
    /// producers whose batches are proposed but may not be appended yet.
    #[must_use]
    pub fn check_producer(&self, batch: &BatchId, in_flight: usize, now: Timestamp) -> Check {
        self.replica.with_state(|state| state.producers.check(batch, in_flight, now))
    }

    /// Seals the active segment if its last entry is older than a time, so that retention by time
    /// also works for a partition without new records.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn roll_if_older(&self, time: Timestamp) -> Result<(), LogError> {
        let segments = self.replica.log().segments();
        match segments.last() {
            Some(active) if !active.sealed && active.end_offset > active.base_offset => {
                if active.last_append_time < time { self.replica.log().roll() } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Returns the log start that retention by time and size allows, or `None` if nothing can be
    /// trimmed. Trims only whole sealed segments whose entries are committed and locally durable.
    /// Only records count towards `bytes`, so the work of queues deletes none.
    #[must_use]
    pub fn trim_target(&self, expiry: Option<Expiry>, bytes: Option<u64>) -> Option<TrimTarget> {
        if is_planted(Planted::CountCopiesAsRecords) {
            return self.local_trim_target(expiry, bytes);
        }
        self.trim_target_by(expiry, bytes, |segment| segment.record_bytes)
    }

    /// Like [`Self::trim_target`], but all entries count. For records that stay in the tier.
    #[must_use]
    pub fn local_trim_target(
        &self,
        expiry: Option<Expiry>,
        bytes: Option<u64>,
    ) -> Option<TrimTarget> {
        self.trim_target_by(expiry, bytes, |segment| segment.bytes)
    }

    fn trim_target_by(
        &self,
        expiry: Option<Expiry>,
        bytes: Option<u64>,
        size: fn(&SegmentInfo) -> u64,
    ) -> Option<TrimTarget> {
        let log = self.replica.log();
        let durable_end = log.durable_index().map_or(LogIndex::ZERO, LogIndex::next);
        let committed_end = self.replica.progress().applied_end.min(durable_end);
        let segments = log.segments();
        let total: u64 = segments.iter().map(|segment| segment.bytes).sum();
        let mut remaining: u64 = segments.iter().map(size).sum();
        let mut trimmed = 0;
        let mut target = None;
        for (at, segment) in segments.iter().enumerate().filter(|(_, segment)| segment.sealed) {
            let rest = segments.get(at..).unwrap_or_default();
            let too_old = expiry.is_some_and(|expiry| expiry.is_reached(rest));
            remaining -= size(segment);
            // A segment without records only takes space, so all later entries count against it.
            let has_records = segment.end_offset > segment.base_offset;
            let later = if has_records { remaining } else { total - trimmed - segment.bytes };
            let too_much = bytes.is_some_and(|bytes| later >= bytes);
            let end = segment.last_index.next();
            if !(too_old || too_much) || end > committed_end {
                break;
            }
            trimmed += segment.bytes;
            target = Some(TrimTarget { index: end, bytes: trimmed });
        }
        target
    }

    /// Trims the offsets that a restore has skipped, if the node stopped before it did so. The entry
    /// with the new log start is not applied again if it lies before a checkpoint. Blocks.
    pub fn trim_skipped(&self, trim_before: impl Fn(LogIndex)) {
        let applied_end = self.replica.progress().applied_end;
        let mut offset = self.replica.log().start().base_offset;
        while let Ok(Some(header)) = self.replica.log().frame_for_offset(offset)
            && header.payload_len == 0
            && !header.is_gap()
            && header.index.next() < applied_end
        {
            trim_before(header.index.next());
            offset = header.end_offset();
        }
    }
}

pub(crate) fn fetched(offset: Offset, Runs { runs, end_offset, frames }: Runs) -> FetchedBatches {
    let batches = runs.into_iter().map(|run| match run {
        Run::Payloads(batches) => batches,
        Run::Gap(gap) => batch_of_gap(&gap),
    });
    FetchedBatches {
        batches: batches.collect(),
        entries: frames,
        is_plain: false,
        next_offset: end_offset.unwrap_or(offset),
        aborted: AbortedRanges::default(),
    }
}

fn are_plain(mut batches: &[u8]) -> bool {
    while let Ok((batch, rest)) = BatchView::parse_front(batches) {
        if batch.header().record_count == 0 || batch.header().attributes.is_private() {
            return false;
        }
        batches = rest;
    }
    batches.is_empty()
}

/// Returns the batches of a data frame.
pub(crate) fn batches_of(Frame { header, payload }: Frame) -> Bytes {
    if header.is_gap() { batch_of_gap(&header) } else { payload }
}

/// A gap appears as one batch without records.
fn batch_of_gap(header: &FrameHeader) -> Bytes {
    // The log limits the offsets of a gap, and its term has fitted into the removed batches.
    empty_batch(header.base_offset, header.records, header.term).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Segments with these append times, the last of which is active.
    fn segments(times: &[i64]) -> Vec<SegmentInfo> {
        let segment = |time: &i64| SegmentInfo {
            first_index: LogIndex::ZERO,
            last_index: LogIndex::ZERO,
            base_offset: Offset::ZERO,
            end_offset: Offset::ZERO,
            bytes: 1,
            record_bytes: 1,
            first_append_time: Timestamp::from_millis(*time),
            last_append_time: Timestamp::from_millis(*time),
            max_timestamp: Timestamp::MIN,
            sealed: true,
        };
        times.iter().map(segment).collect()
    }

    #[test]
    fn segment_from_the_future_is_as_old_as_the_next_one() {
        let is_reached = |times: &[i64], now: i64| {
            let (now, before) = (Timestamp::from_millis(now), Timestamp::from_millis(now - 100));
            Expiry { now, before }.is_reached(&segments(times))
        };
        assert!(is_reached(&[10, 20], 111) && !is_reached(&[10, 20], 110));
        // The first segment was written by a leader whose clock was far ahead.
        assert!(!is_reached(&[9_000], 5_000), "its age is unknown until another entry follows");
        assert!(!is_reached(&[9_000, 20], 120) && is_reached(&[9_000, 20], 121));
        assert!(!is_reached(&[9_000, 8_000, 20], 120) && is_reached(&[9_000, 8_000, 20], 121));
        // All clocks were behind when the second segment was written. The first one keeps its time.
        assert!(!is_reached(&[1_000, 5], 1_100) && is_reached(&[1_000, 5], 1_101));
    }
}
