//! Where a partition's records will start after the deletions in progress.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_metadata::TierConfig;
use duramen_raft::{ProposeError, RaftGroup};
use duramen_types::Offset;

/// The deletions of one term. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct NextStarts(Arc<Mutex<Starts>>);

#[derive(Debug, Default)]
struct Starts {
    /// The log start after the deletions that are committed, or still may be.
    log: Offset,
    /// The start of the disk, after trims that leave the records in the tier.
    local: Offset,
    /// The start of each [`Announcement`]. Retention and the tier have at most one each.
    announced: Vec<Offset>,
}

impl NextStarts {
    /// Queues examine nothing before this offset.
    pub(super) fn log(&self) -> Offset {
        let starts = lock(&self.0);
        starts.announced.iter().copied().fold(starts.log, Offset::max)
    }

    /// Queues expect the records before this offset only in the tier.
    pub(super) fn local(&self) -> Offset {
        lock(&self.0).local
    }

    pub(super) fn raise_local(&self, start: Offset) {
        let mut starts = lock(&self.0);
        starts.local = starts.local.max(start);
    }

    /// Records a committed deletion, which may still be waiting for the disk. `tier` has the offsets
    /// that stay in the tier.
    pub(crate) fn note_committed(&self, start: Offset, tier: Range<Offset>) {
        let mut starts = lock(&self.0);
        if tier.start < start && start <= tier.end {
            starts.local = starts.local.max(start);
            // An earlier trim may have passed the uploads.
            starts.log = starts.log.max(tier.start);
        } else {
            starts.log = starts.log.max(start);
        }
    }

    pub(super) fn announce(&self, start: Offset) -> Announcement {
        lock(&self.0).announced.push(start);
        Announcement { starts: self.clone(), start, may_commit: false }
    }
}

/// Returns the offsets that a trim leaves in the tier: none if the tier is being switched off.
pub(crate) fn kept_in_tier(group: &RaftGroup, config: Option<TierConfig>) -> Range<Offset> {
    let start = group.progress().borrow().tier_start_offset;
    start..config.map_or(start, |_| group.uploaded_end())
}

/// Hides the records before a planned start from the queues. Dropping it abandons the plan.
#[must_use]
pub(crate) struct Announcement {
    starts: NextStarts,
    start: Offset,
    /// Whether the deletion was proposed, and its outcome is unknown.
    may_commit: bool,
}

impl Announcement {
    /// Runs the commit of the deletion. If its outcome stays unknown, the records stay hidden.
    pub(crate) async fn commit(
        mut self,
        group: &RaftGroup,
        config: Option<TierConfig>,
        committing: impl Future<Output = Result<(), ProposeError>>,
    ) -> Result<(), ProposeError> {
        self.may_commit = true;
        let committed = committing.await;
        self.may_commit = matches!(committed, Err(ProposeError::Unknown));
        committed?;
        // If an upload has come first, the tier keeps the records.
        self.starts.note_committed(self.start, kept_in_tier(group, config));
        Ok(())
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        let mut starts = lock(&self.starts.0);
        if self.may_commit {
            starts.log = starts.log.max(self.start);
        }
        if let Some(at) = starts.announced.iter().position(|it| *it == self.start) {
            starts.announced.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_deletion_leaves_the_others_announced() {
        let starts = NextStarts::default();
        let [low, same, high] = [3, 3, 7].map(|it| starts.announce(Offset::new(it)));
        for (announcement, before) in [(high, 7), (same, 3), (low, 3)] {
            assert_eq!(starts.log().get(), before);
            drop(announcement);
        }
        assert_eq!(starts.log(), Offset::ZERO);
    }

    #[test]
    fn deletion_with_an_unknown_outcome_stays_announced() {
        let starts = NextStarts::default();
        let mut announcement = starts.announce(Offset::new(3));
        announcement.may_commit = true;
        drop(announcement);
        assert_eq!(starts.log().get(), 3);
    }

    #[test]
    fn committed_trim_hides_nothing_that_the_tier_keeps() {
        for (tier_end, log, local) in [(4, 5, 0), (5, 2, 5), (9, 2, 5)] {
            let starts = NextStarts::default();
            starts.note_committed(Offset::new(5), Offset::new(2)..Offset::new(tier_end));
            assert_eq!((starts.log().get(), starts.local().get()), (log, local));
        }
    }
}
