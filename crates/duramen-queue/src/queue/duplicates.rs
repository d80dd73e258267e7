//! The message ids of the duplicate window. The result depends only on the log, so a new leader
//! reads the window again and makes the same decisions.

use std::collections::{BTreeMap, VecDeque};

use duramen_types::{Offset, Timestamp};
use xxhash_rust::xxh3::xxh3_128;

use crate::format::StoredRecord;
use crate::{headers, limits};

#[derive(Debug)]
pub(super) struct Duplicates {
    window_ms: i64,
    restored_until: Option<Timestamp>,
    /// The first record that was not read yet.
    pub(super) next: Offset,
    /// The latest offset of each hashed id, and the record's own timestamp if it was restored.
    latest: BTreeMap<u128, (Offset, Option<Timestamp>)>,
    /// The records with an id, oldest first.
    records: VecDeque<(Offset, Timestamp, u128)>,
}

impl Duplicates {
    pub(super) const fn new(
        window_ms: i64,
        restored_until: Option<Timestamp>,
        next: Offset,
    ) -> Self {
        Self { window_ms, restored_until, next, latest: BTreeMap::new(), records: VecDeque::new() }
    }

    /// Adds a record. Returns whether its id occurred within the window.
    pub(super) fn insert(&mut self, stored: &StoredRecord) -> bool {
        let offset = stored.record.offset;
        let first_time = stored.append_time.saturating_add_millis(-self.window_ms);
        let first_offset = offset.saturating_sub(limits::DUPLICATE_RECORDS_MAX);
        while let Some((old, _, id)) =
            self.records.pop_front_if(|(old, time, _)| *old < first_offset || *time < first_time)
        {
            if self.latest.get(&id).is_some_and(|(latest, _)| *latest == old) {
                self.latest.remove(&id);
            }
        }
        let id = stored.record.header(headers::MESSAGE_ID).filter(|id| !id.is_empty());
        let Some(id) = id.map(|id| xxh3_128(id)) else { return false };
        self.records.push_back((offset, stored.append_time, id));
        // A restore appends records of all ages at once, so only their timestamps show the distance.
        let is_restored = Some(stored.append_time) <= self.restored_until;
        let timestamp = stored.record.timestamp;
        let is_near = |earlier: Timestamp| {
            earlier.as_millis().abs_diff(timestamp.as_millis()) <= self.window_ms.unsigned_abs()
        };
        let earlier = self.latest.insert(id, (offset, is_restored.then_some(timestamp)));
        earlier.is_some_and(|(_, restored)| restored.is_none_or(is_near))
    }
}
