//! The processing progress of one partition. It has no I/O.
//!
//! Invariant: all returned records below `next` are processed. Records that are unprocessed or wait
//! for an earlier one are at `next` or above. Only `next` may be committed. It never includes
//! records that were fetched but not returned, and of records processed out of order only the
//! contiguous prefix.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use duramen_types::{Offset, Term};
use tokio::time::Instant;

/// The progress of one partition until its position is lost, reset or changed by a seek.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    next: Offset,
    /// The leader epoch of the record before `next`.
    leader_epoch: Term,
    /// Returned records at `next` or above.
    out: BTreeMap<Offset, Out>,
    /// The number of unprocessed records in `out`.
    unprocessed: usize,
    /// Their total size.
    unprocessed_bytes: usize,
    /// The first record that was dropped without being processed. No later record is committed.
    given_up: Option<Offset>,
    /// The last value of `given_up` that was returned as an error.
    reported: Option<Offset>,
    committed: Option<Offset>,
}

#[derive(Clone, Copy, Debug)]
struct Out {
    /// The offset after the record, and after the offsets without records that follow it.
    end: Offset,
    leader_epoch: Term,
    returned_at: Instant,
    bytes: usize,
    done: bool,
}

impl Progress {
    /// Starts at a position.
    pub(super) fn new(position: Offset, leader_epoch: Term, committed: Option<Offset>) -> Self {
        Self { next: position, leader_epoch, committed, ..Self::default() }
    }

    pub(super) fn hand_out(
        &mut self,
        offset: Offset,
        leader_epoch: Term,
        bytes: usize,
        now: Instant,
    ) {
        if let Entry::Vacant(free) = self.out.entry(offset) {
            free.insert(Out {
                end: offset.next(),
                leader_epoch,
                returned_at: now,
                bytes,
                done: false,
            });
            self.unprocessed += 1;
            self.unprocessed_bytes += bytes;
        }
    }

    /// Passes offsets without records, such as the marker of a transaction. They count as processed
    /// together with the record directly before them.
    pub(super) fn skip(&mut self, from: Offset, to: Offset) {
        let end = self.out.values_mut().next_back().map_or(&mut self.next, |last| &mut last.end);
        if *end == from {
            *end = to.max(from);
        }
    }

    /// Marks a record as processed. Returns `false` if it was not pending.
    pub(super) fn done(&mut self, offset: Offset) -> bool {
        let Some(out) = self.out.get_mut(&offset).filter(|out| !out.done) else { return false };
        out.done = true;
        self.unprocessed_bytes -= out.bytes;
        self.unprocessed -= 1;
        if self.given_up.is_some_and(|given_up| offset > given_up) {
            self.out.remove(&offset);
        }
        while let Some(first) = self.out.first_entry() {
            if !first.get().done {
                break;
            }
            self.next = first.get().end;
            self.leader_epoch = first.get().leader_epoch;
            first.remove();
        }
        true
    }

    /// Marks a record as abandoned. Returns `false` if it was not pending.
    pub(super) fn give_up(&mut self, offset: Offset) -> bool {
        if self.out.get(&offset).is_none_or(|out| out.done) {
            return false;
        }
        self.unprocessed_bytes -= self.out.remove(&offset).map_or(0, |out| out.bytes);
        self.unprocessed -= 1;
        let first = self.given_up.map_or(offset, |known| known.min(offset));
        self.given_up = Some(first);
        // Later records can never be committed, so forget those that are processed.
        self.out.retain(|at, out| !out.done || *at < first);
        true
    }

    /// Forgets all records that cannot be committed yet. No record may be returned afterwards.
    pub(super) fn discard_unprocessed(&mut self) {
        self.out.clear();
        self.unprocessed = 0;
        self.unprocessed_bytes = 0;
    }

    /// Returns the first abandoned record, unless an earlier call has returned it.
    pub(super) fn take_abandoned(&mut self) -> Option<Offset> {
        let offset = self.given_up?;
        (self.reported.replace(offset) != Some(offset)).then_some(offset)
    }

    /// The number of returned records that are not processed.
    pub(super) const fn unprocessed(&self) -> usize {
        self.unprocessed
    }

    /// The size of the returned records that are not processed.
    pub(super) const fn unprocessed_bytes(&self) -> usize {
        self.unprocessed_bytes
    }

    /// The number of returned records that are unprocessed or wait for an earlier unprocessed one.
    pub(super) fn held(&self) -> usize {
        self.out.len()
    }

    /// The first returned record that is not processed, and when it was returned.
    pub(super) fn first_unprocessed(&self) -> Option<(Offset, Instant)> {
        self.out.iter().find(|(_, out)| !out.done).map(|(offset, out)| (*offset, out.returned_at))
    }

    /// Returns the offset to commit. It is never below the committed one: only a reset can lower
    /// it.
    pub(super) fn due(&self) -> Option<(Offset, Term)> {
        let is_news = self.committed.is_none_or(|committed| self.next > committed);
        is_news.then_some((self.next, self.leader_epoch))
    }

    /// Returns the offset to commit when all returned records are processed, if some are not yet.
    pub(super) fn returned_end(&self) -> Option<(Offset, Term)> {
        self.out.values().next_back().map(|last| (last.end, last.leader_epoch))
    }

    /// Records that this offset, or a later one, is committed.
    pub(super) fn committed(&mut self, offset: Offset) {
        self.committed = Some(self.committed.map_or(offset, |known| known.max(offset)));
    }

    pub(super) const fn last_committed(&self) -> Option<Offset> {
        self.committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> Offset {
        Offset::new(offset)
    }

    fn due(progress: &Progress) -> Option<u64> {
        progress.due().map(|(offset, _)| offset.get())
    }

    fn started(out: &[u64]) -> Progress {
        let mut progress = Progress::new(at(5), Term::ZERO, Some(at(5)));
        out.iter().for_each(|offset| {
            progress.hand_out(at(*offset), Term::new(*offset), 1, Instant::now())
        });
        progress
    }

    #[test]
    fn only_the_contiguous_prefix_is_committed() {
        let mut progress = started(&[5, 6, 9, 10]);
        assert_eq!(due(&progress), None);
        assert!(progress.done(at(6)) && progress.done(at(9)));
        assert_eq!((due(&progress), progress.unprocessed(), progress.held()), (None, 2, 4));
        assert!(progress.done(at(5)));
        // Offsets 7 and 8 do not exist, as in a compacted topic.
        assert_eq!(progress.due(), Some((at(10), Term::new(9))));
        assert!(!progress.done(at(5)), "twice");
        progress.committed(at(10));
        assert_eq!((due(&progress), progress.held()), (None, 1));
        assert_eq!(progress.first_unprocessed().map(|(offset, _)| offset), Some(at(10)));
    }

    #[test]
    fn offsets_without_records_are_committed_with_the_record_before_them() {
        let mut progress = started(&[5]);
        progress.skip(at(6), at(8));
        assert_eq!(due(&progress), None);
        assert!(progress.done(at(5)));
        progress.skip(at(8), at(9));
        assert_eq!(due(&progress), Some(9));
        progress.hand_out(at(9), Term::ZERO, 1, Instant::now());
        progress.discard_unprocessed();
        progress.skip(at(10), at(11));
        assert_eq!(due(&progress), Some(9));
    }

    #[test]
    fn records_after_an_abandoned_one_are_not_committed() {
        let mut progress = started(&[5, 6, 7, 8]);
        assert!(progress.done(at(7)) && progress.give_up(at(6)) && !progress.give_up(at(6)));
        assert_eq!((progress.unprocessed(), progress.held()), (2, 2));
        assert!(progress.done(at(8)) && progress.done(at(5)));
        assert_eq!((due(&progress), progress.held()), (Some(6), 0));
        progress.hand_out(at(9), Term::ZERO, 1, Instant::now());
        assert!(progress.done(at(9)));
        assert_eq!((due(&progress), progress.held()), (Some(6), 0));
    }

    #[test]
    fn position_below_the_committed_offset_is_not_committed() {
        let mut progress = Progress::new(at(3), Term::ZERO, Some(at(5)));
        assert_eq!(due(&progress), None);
        (3..6).for_each(|offset| progress.hand_out(at(offset), Term::ZERO, 1, Instant::now()));
        assert!((3..5).all(|offset| progress.done(at(offset))));
        assert_eq!(due(&progress), None);
        assert!(progress.done(at(5)));
        assert_eq!(due(&progress), Some(6));
        assert_eq!(due(&Progress::new(at(0), Term::ZERO, None)), Some(0), "the initial position");
    }
}
