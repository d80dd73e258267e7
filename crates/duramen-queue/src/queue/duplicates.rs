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
    /// The first record that was not read yet.
    pub(super) next: Offset,
    /// The latest offset of each hashed id.
    latest: BTreeMap<u128, Offset>,
    /// The records with an id, oldest first.
    records: VecDeque<(Offset, Timestamp, u128)>,
}

impl Duplicates {
    pub(super) const fn new(window_ms: i64, next: Offset) -> Self {
        Self { window_ms, next, latest: BTreeMap::new(), records: VecDeque::new() }
    }

    /// Adds a record. Returns whether its id occurred within the window.
    pub(super) fn insert(&mut self, stored: &StoredRecord) -> bool {
        let offset = stored.record.offset;
        let first_time = stored.append_time.saturating_add_millis(-self.window_ms);
        let first_offset = offset.saturating_sub(limits::DUPLICATE_RECORDS_MAX);
        while let Some((old, _, id)) =
            self.records.pop_front_if(|(old, time, _)| *old < first_offset || *time < first_time)
        {
            if self.latest.get(&id) == Some(&old) {
                self.latest.remove(&id);
            }
        }
        let id = stored.record.header(headers::MESSAGE_ID).filter(|id| !id.is_empty());
        let Some(id) = id.map(|id| xxh3_128(id)) else { return false };
        self.records.push_back((offset, stored.append_time, id));
        self.latest.insert(id, offset).is_some()
    }
}
