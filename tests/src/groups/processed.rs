//! Tracks which records the consumers of a group have processed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Counts how often each record was processed.
#[derive(Debug, Default)]
pub struct ProcessedRecords {
    pages: Mutex<BTreeMap<u32, Vec<u8>>>,
}

/// Totals over all partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Processed records, including repetitions.
    pub processed: u64,
    /// Processed records without repetitions.
    pub distinct: u64,
}

impl ProcessedRecords {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Vec<u8>>> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A record was processed.
    pub fn note(&self, partition: u32, offset: u64) {
        let mut pages = self.lock();
        let page = pages.entry(partition).or_default();
        let at = usize::try_from(offset).unwrap_or(usize::MAX);
        if page.len() <= at {
            page.resize(at + 1, 0);
        }
        page[at] = page[at].saturating_add(1);
    }

    /// Returns the number of processed records.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for times in self.lock().values().flatten() {
            counts.processed += u64::from(*times);
            counts.distinct += u64::from(*times > 0);
        }
        counts
    }

    /// Returns the number of unprocessed records below these ends, by partition.
    pub fn missing(&self, ends: &BTreeMap<u32, u64>) -> u64 {
        let pages = self.lock();
        let missing = |(partition, end): (&u32, &u64)| {
            let page = pages.get(partition).map_or(&[][..], Vec::as_slice);
            let end = usize::try_from(*end).unwrap_or(usize::MAX);
            let seen = page.iter().take(end).filter(|times| **times > 0).count();
            end.saturating_sub(seen) as u64
        };
        ends.iter().map(missing).sum()
    }
}

/// The records that a consumer has read from each partition since it was assigned.
#[derive(Debug, Default)]
pub(super) struct AssignmentProgress {
    /// The first and the last offset read.
    read: BTreeMap<u32, (u64, u64)>,
}

impl AssignmentProgress {
    /// Notes a record. Returns `false` if it does not follow the previous one.
    pub(super) fn note(&mut self, partition: u32, offset: u64) -> bool {
        let Some((_, last)) = self.read.get_mut(&partition) else {
            self.read.insert(partition, (offset, offset));
            return true;
        };
        let is_later = *last < offset;
        *last = offset;
        is_later
    }

    /// Removes a partition that was revoked or assigned again. Returns the number of records read
    /// from it.
    pub(super) fn forget(&mut self, partition: u32) -> u64 {
        self.read.remove(&partition).map_or(0, |(first, last)| last.saturating_sub(first) + 1)
    }

    /// Returns the number of records read after the committed offsets, over all partitions.
    pub(super) fn beyond(&self, committed: impl Fn(u32) -> u64) -> u64 {
        let beyond = |(partition, (first, last)): (&u32, &(u64, u64))| {
            (last + 1).saturating_sub(committed(*partition).max(*first))
        };
        self.read.iter().map(beyond).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_repeated_records_are_counted() {
        let processed = ProcessedRecords::default();
        for (partition, offset) in [(0, 0), (0, 1), (0, 1), (1, 3)] {
            processed.note(partition, offset);
        }
        assert_eq!(processed.counts(), Counts { processed: 4, distinct: 3 });
        assert_eq!(processed.missing(&BTreeMap::from([(0, 2), (1, 4), (2, 1)])), 4);
    }

    #[test]
    fn records_after_an_assignment_must_be_in_order() {
        let mut tenure = AssignmentProgress::default();
        assert!(tenure.note(0, 5) && tenure.note(0, 6) && !tenure.note(0, 6));
        assert_eq!((tenure.forget(0), tenure.forget(0)), (2, 0));
        assert!(tenure.note(0, 2) && tenure.note(0, 3) && tenure.note(1, 7));
        assert_eq!(tenure.beyond(|_| 0), 3, "earlier records were read by other consumers");
        assert_eq!(tenure.beyond(|_| 3), 2);
    }
}
