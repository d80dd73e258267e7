//! A partition's log as its queues see it. A [`LedgerEntry`] is a log index.

use std::ops::ControlFlow;

use bytes::Bytes;
use duramen_log::{FrameKind, LogError, SegmentInfo};
use duramen_queue::{Carry, Ledgers, Needed, StoredBatches};
use duramen_types::{LedgerEntry, LogIndex, Offset, Timestamp};

use crate::kinds;
use crate::partition::{TrimTarget, batches_of};
use crate::progress::Progress;
use crate::replicated_log::{Partition, ReplicatedLog};
use crate::transactions::{before, hide_aborted};

/// Bytes of records that a queue reads at a time. A larger entry is read alone.
const READ_BYTES: u64 = 64 << 10;

/// Entries after a record that are searched for the history of its message.
const HISTORY_ENTRIES: u64 = 500_000;

/// Bytes of segments whose open messages are copied for one trim. The copies need disk space before
/// the trim frees any.
const CARRIED_SEGMENT_BYTES: u64 = 64 << 20;

/// A trim of a partition with queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueTrim {
    /// The new log start.
    pub target: TrimTarget,
    /// What each queue must do first.
    pub carry: Carry,
}

/// What a partition keeps for its queues beyond its retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// Bytes of segments that are kept for open messages and records that are not examined.
    pub bytes: u64,
    /// Whether the disks have room for copies. Otherwise, open messages are kept without a limit.
    pub may_copy: bool,
    /// The backlog before this offset holds no segment, because the tier has it.
    pub backlog_from: Offset,
    /// The same for open messages.
    pub open_from: Offset,
}

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Reads the ledgers after the last appended entry. Appends wait meanwhile.
    pub fn with_ledgers<T>(&self, read: impl FnOnce(&Ledgers) -> T) -> T {
        self.replica.with_state(|state| read(&state.ledgers))
    }

    /// Reads stable batches, starting with the entry that contains an offset. Markers and aborted
    /// batches are empty. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_for_queue(&self, offset: Offset) -> Result<Vec<StoredBatches>, LogError> {
        loop {
            let known_from = self.aborted_known_from();
            let Progress { applied_end: below, last_stable_offset, .. } = self.replica.progress();
            let frames =
                unless_trimmed(self.replica.log().read_at_offset(offset, below, READ_BYTES, None))?;
            let start = frames.first().map_or(offset, |frame| frame.header.base_offset);
            let end = frames.last().map_or(offset, |frame| frame.header.end_offset());
            let aborted = self.read_aborted(start..end.min(last_stable_offset))?;
            let stored = frames.into_iter().map(|frame| {
                let append_time = frame.header.append_time;
                let mut batches = before(batches_of(frame), last_stable_offset);
                if self.has_transactions() {
                    batches = hide_aborted(batches, &aborted);
                }
                StoredBatches { append_time, batches }
            });
            if self.aborted_known_from() == known_from {
                return Ok(stored.collect());
            }
        }
    }

    /// Reads the append time of a record. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_append_time(&self, offset: Offset) -> Result<Option<Timestamp>, LogError> {
        let header = unless_trimmed(self.replica.log().frame_for_offset(offset))?;
        Ok(header.map(|header| header.append_time))
    }

    /// Reads the payload of a ledger entry. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_ledger_entry(&self, entry: LedgerEntry) -> Result<Option<Bytes>, LogError> {
        let index = LogIndex::new(entry.get());
        let mut frames =
            unless_trimmed(self.replica.log().read(index, index.saturating_add(1), 0))?;
        Ok(frames.pop().filter(|frame| !frame.header.is_gap()).map(|frame| frame.payload))
    }

    /// Passes a limited number of the committed ledger entries after a record to `visit`, with
    /// their append times. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_ledger_entries(
        &self,
        after: Offset,
        mut visit: impl FnMut(&[u8], Timestamp) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let log = self.replica.log();
        let progress = self.replica.progress();
        if after >= progress.high_watermark {
            return Ok(());
        }
        let record = unless_trimmed(log.frame_for_offset(after))?;
        let mut next = record.map_or_else(|| log.start().first_index, |header| header.index);
        let end = progress.applied_end.min(next.saturating_add(HISTORY_ENTRIES));
        loop {
            let headers = unless_trimmed(log.read_headers(next, end, 1_024))?;
            let Some(last) = headers.last() else { return Ok(()) };
            next = last.end_index();
            for header in headers.iter().filter(|it| it.kind == FrameKind::Internal(kinds::LEDGER))
            {
                let payload = self.read_ledger_entry(LedgerEntry::new(header.index.get()))?;
                if visit(&payload.unwrap_or_default(), header.append_time).is_break() {
                    return Ok(());
                }
            }
        }
    }

    /// Reads the first offset that remains after a trim up to an index. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_start_offset(&self, target: LogIndex) -> Result<Option<Offset>, LogError> {
        unless_trimmed(self.replica.log().log_start_at(target).map(|start| Some(start.base_offset)))
    }

    /// Shortens a trim for the sake of queues. Returns `None` if no segment can be trimmed.
    #[must_use]
    pub fn limit_trim(&self, target: TrimTarget, hold: Hold) -> Option<QueueTrim> {
        let log_start = self.replica.log().start().base_offset.max(hold.open_from);
        let stable = self.replica.progress().last_stable_offset;
        let (needed, open) = self.with_ledgers(|it| (it.needed(log_start), it.open_messages()));
        let mut segments = self.replica.log().segments();
        // A queue can neither examine nor copy the records of an open transaction.
        segments.retain(|segment| needed.record.is_none() || segment.end_offset <= stable);
        let backlog = needed.backlog.map(|first| first.max(hold.backlog_from));
        let record = backlog.into_iter().chain(needed.open_record).min();
        let trim = limit_trim(&segments, target, Needed { record, backlog, ..needed }, hold)?;
        debug_assert!(trim.target.index <= target.index, "a trim passes the retention");
        debug_assert!(
            needed.output.is_none_or(|entry| entry >= trim.carry.start_entry),
            "a trim deletes an unsent output"
        );
        debug_assert!(
            needed.record.is_none() || trim.carry.start_offset <= stable,
            "a trim deletes records that queues cannot examine yet"
        );
        // Each trim writes all ledgers twice, so it must free something in return.
        (trim.target.bytes >= 8 * open as u64).then_some(trim)
    }
}

fn limit_trim(
    segments: &[SegmentInfo],
    target: TrimTarget,
    needed: Needed,
    hold: Hold,
) -> Option<QueueTrim> {
    // Earlier copies are only copied again if that frees at least as much as it writes.
    let copied_bytes = needed.attachment_bytes.saturating_mul(2);
    let (mut trim, mut bytes, mut carried_bytes) = (None, 0, 0);
    let due = || segments.iter().take_while(|segment| segment.last_index < target.index);
    let mut held_record_bytes: u64 = due().map(|segment| segment.record_bytes).sum();
    for segment in due() {
        let index = segment.last_index.next();
        let (start_offset, start_entry) = (segment.end_offset, LedgerEntry::new(index.get()));
        let is_before = |entry: Option<LedgerEntry>| entry.is_some_and(|entry| entry < start_entry);
        let has_records = needed.record.is_some_and(|first| first < start_offset);
        let is_needed = is_before(needed.attachment) || has_records;
        let has_messages = has_records || start_entry > needed.states_until;
        let hold_bytes = copied_bytes.saturating_add(if has_messages { hold.bytes } else { 0 });
        let may_carry = target.bytes.saturating_sub(bytes) > hold_bytes
            && carried_bytes < CARRIED_SEGMENT_BYTES;
        let is_open = is_before(needed.attachment)
            || needed.open_record.is_some_and(|first| first < start_offset);
        if is_before(needed.output) || (is_open && !hold.may_copy) || (is_needed && !may_carry) {
            break;
        }
        // The backlog is not copied, so only records may push it out.
        let has_backlog = needed.backlog.is_some_and(|first| first < start_offset);
        if has_backlog && held_record_bytes <= hold.bytes {
            break;
        }
        held_record_bytes -= segment.record_bytes;
        bytes += segment.bytes;
        carried_bytes += if is_open { segment.bytes } else { 0 };
        let carry = Carry { start_offset, start_entry, from: Offset::ZERO };
        trim = Some(QueueTrim { target: TrimTarget { index, bytes }, carry });
    }
    trim
}

/// Returns an empty result for a part of the log that does not exist.
pub(crate) fn unless_trimmed<T: Default>(read: Result<T, LogError>) -> Result<T, LogError> {
    match read {
        Err(LogError::OutOfRange { .. } | LogError::OffsetOutOfRange { .. }) => Ok(T::default()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = CARRIED_SEGMENT_BYTES / 2;

    /// Returns how many segments are trimmed if retention allows five of six. Each has 10 entries
    /// and 100 records.
    fn trimmed(needed: Needed, bytes: u64) -> u64 {
        trimmed_with(needed, Hold { bytes, may_copy: true, ..Hold::default() })
    }

    fn trimmed_with(needed: Needed, hold: Hold) -> u64 {
        let segments = [0, 1, 2, 3, 4, 5].map(|number| SegmentInfo {
            first_index: LogIndex::new(10 * number),
            last_index: LogIndex::new(10 * number + 9),
            base_offset: Offset::new(100 * number),
            end_offset: Offset::new(100 * number + 100),
            bytes: BYTES,
            record_bytes: BYTES / 2,
            first_append_time: Timestamp::EPOCH,
            last_append_time: Timestamp::EPOCH,
            max_timestamp: Timestamp::EPOCH,
            sealed: true,
        });
        let target = |count| TrimTarget { index: LogIndex::new(10 * count), bytes: BYTES * count };
        let Some(trim) = limit_trim(&segments, target(5), needed, hold) else { return 0 };
        let count = trim.target.bytes / BYTES;
        let (start_offset, start_entry) = (Offset::new(100 * count), LedgerEntry::new(10 * count));
        let carry = Carry { start_offset, start_entry, from: Offset::ZERO };
        assert_eq!(trim, QueueTrim { target: target(count), carry });
        count
    }

    fn record(offset: u64) -> Needed {
        let record = Some(Offset::new(offset));
        Needed { record, open_record: record, ..Needed::default() }
    }

    #[test]
    fn trim_stops_before_the_first_needed_record() {
        assert_eq!(trimmed(Needed::default(), u64::MAX), 5);
        assert_eq!([99, 100, 499, 600].map(|first| trimmed(record(first), u64::MAX)), [0, 1, 4, 5]);
    }

    #[test]
    fn segments_beyond_the_hold_are_carried_a_few_at_a_time() {
        assert_eq!([4 * BYTES, 4 * BYTES - 1, 0].map(|hold| trimmed(record(100), hold)), [1, 2, 3]);
    }

    #[test]
    fn only_records_push_the_backlog_out() {
        let needed = Needed { open_record: None, backlog: Some(Offset::new(100)), ..record(100) };
        assert_eq!([2 * BYTES, 2 * BYTES - 1, 0].map(|hold| trimmed(needed, hold)), [1, 2, 5]);
    }

    #[test]
    fn copies_are_carried_again_only_if_that_frees_space() {
        let attachment = Some(LedgerEntry::new(39));
        let copies = |attachment_bytes| Needed { attachment, attachment_bytes, ..record(600) };
        assert_eq!([BYTES, BYTES - 1, 1].map(|bytes| trimmed(copies(bytes), 0)), [3, 4, 5]);
    }

    #[test]
    fn unsent_outputs_are_never_trimmed() {
        let output = |entry| Needed { output: Some(LedgerEntry::new(entry)), ..Needed::default() };
        assert_eq!([9, 10, 50].map(|entry| trimmed(output(entry), 0)), [0, 1, 5]);
    }

    #[test]
    fn full_disk_keeps_open_messages_but_not_the_backlog_beyond_the_hold() {
        let hold = Hold { bytes: BYTES, may_copy: false, ..Hold::default() };
        assert_eq!(trimmed_with(record(100), hold), 1);
        assert_eq!(trimmed_with(Needed { open_record: None, ..record(100) }, hold), 4);
    }

    #[test]
    fn states_of_sessions_are_carried_despite_an_unlimited_hold() {
        let states = Needed {
            attachment: Some(LedgerEntry::new(5)),
            attachment_bytes: 1,
            states_until: LedgerEntry::new(15),
            ..record(600)
        };
        assert_eq!(trimmed(states, u64::MAX), 1);
    }
}
