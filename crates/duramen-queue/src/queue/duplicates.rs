//! The message ids of the duplicate window. The result depends only on the log and the ledger's
//! marks, so a new leader reads the window again and makes the same decisions.

use std::collections::{BTreeMap, VecDeque};

use duramen_types::{FeatureLevel, Offset, Timestamp};
use xxhash_rust::xxh3::xxh3_128;

use super::messages::Messages;
use crate::duplicate_marks::DuplicateMarks;
use crate::format::{LedgerChange, MarkBlock, StoredRecord};
use crate::policy::{Policy, WindowStart};
use crate::round::Round;
use crate::{headers, limits};

#[derive(Debug)]
pub(super) struct Duplicates {
    window_ms: i64,
    window_start: WindowStart,
    restored_until: Option<Timestamp>,
    /// The first record that was not read yet.
    pub(super) next: Offset,
    /// For each hashed id, the record that starts its window: the offset, and the record's own
    /// timestamp if it was restored.
    starts: BTreeMap<u128, (Offset, Option<Timestamp>)>,
    /// The records with an id, oldest first.
    records: VecDeque<(Offset, Timestamp, u128)>,
    /// The marks that the ledger does not have yet.
    new_marks: DuplicateMarks,
}

impl Duplicates {
    pub(super) fn new(window_ms: i64, policy: &Policy, next: Offset) -> Self {
        Self {
            window_ms,
            window_start: policy.window_start,
            restored_until: policy.restored_until,
            next,
            starts: BTreeMap::new(),
            records: VecDeque::new(),
            new_marks: DuplicateMarks::default(),
        }
    }

    /// Adds the record at the frontier. Returns whether it is a duplicate.
    pub(super) fn insert(&mut self, stored: &StoredRecord) -> bool {
        let Some(id) = self.slide_to(stored) else { return false };
        let is_near = |earlier: Timestamp| {
            let distance = earlier.as_millis().abs_diff(stored.record.timestamp.as_millis());
            distance <= self.window_ms.unsigned_abs()
        };
        let start = self.starts.get(&id);
        let is_duplicate = start.is_some_and(|(_, restored)| restored.is_none_or(is_near));
        if is_duplicate && self.window_start == WindowStart::Accepted {
            self.new_marks.add(MarkBlock::of(stored.record.offset));
        } else {
            self.start_window(id, stored);
        }
        is_duplicate
    }

    /// Adds a record before the frontier. Without a mark, it may have been delivered.
    pub(super) fn insert_examined(&mut self, stored: &StoredRecord, marks: &DuplicateMarks) {
        if let Some(id) = self.slide_to(stored)
            && !marks.contains(stored.record.offset)
        {
            self.start_window(id, stored);
        }
    }

    /// Makes a record the newest of the window. Returns its hashed id, if it has one.
    fn slide_to(&mut self, stored: &StoredRecord) -> Option<u128> {
        let offset = stored.record.offset;
        let first_time = stored.append_time.saturating_add_millis(-self.window_ms);
        let first_offset = offset.saturating_sub(limits::DUPLICATE_RECORDS_MAX);
        while let Some((old, _, id)) =
            self.records.pop_front_if(|(old, time, _)| *old < first_offset || *time < first_time)
        {
            if self.starts.get(&id).is_some_and(|(start, _)| *start == old) {
                self.starts.remove(&id);
            }
        }
        let id = xxh3_128(stored.record.header(headers::MESSAGE_ID).filter(|id| !id.is_empty())?);
        self.records.push_back((offset, stored.append_time, id));
        Some(id)
    }

    fn start_window(&mut self, id: u128, stored: &StoredRecord) {
        // A restore appends records of all ages at once, so only their timestamps show the distance.
        let is_restored = Some(stored.append_time) <= self.restored_until;
        let timestamp = is_restored.then_some(stored.record.timestamp);
        self.starts.insert(id, (stored.record.offset, timestamp));
    }
}

impl Messages {
    /// Updates the ledger's marks after records were examined.
    pub(super) fn advance_duplicate_window(&mut self, round: &mut Round<'_>) {
        let frontier = self.ledger.frontier;
        let oldest = self.index.duplicates.as_ref().and_then(|it| it.records.front());
        let first = oldest.map_or(frontier, |(offset, ..)| *offset);
        if self.ledger.marks.has_block_before(first) {
            self.write(round, LedgerChange::Unmark(first));
        }
        let Some(duplicates) = &mut self.index.duplicates else { return };
        duplicates.next = frontier;
        let new_marks = std::mem::take(&mut duplicates.new_marks);
        for block in new_marks.blocks() {
            if round.open_messages < limits::ROOM_FOR_MARKS
                && round.partition.level() >= FeatureLevel::FOURTEEN
            {
                self.write(round, LedgerChange::Mark(block));
            }
        }
    }
}
