//! How a replica asks the ticker for a visit.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;

use crate::types::GroupId;

/// What has happened since the last visit. Each mark includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Mark {
    /// The ticker must look again.
    Check = 3,
    /// The vote, the log or its applied part has changed.
    Changed = 4,
    /// There was work for a client.
    Used = 5,
}

const HIBERNATING: u8 = 0;
/// The replica is idle, but waits for its campaign, a member or its next write.
const WAITING: u8 = 1;
const UNMARKED: u8 = 2;

/// The groups of a node that were opened, closed or woken since the last tick.
#[derive(Debug, Default)]
pub(crate) struct WakeList(Mutex<Vec<GroupId>>);

impl WakeList {
    pub(crate) fn add(&self, group: GroupId) {
        lock(&self.0).push(group);
    }

    pub(crate) fn take(&self) -> Vec<GroupId> {
        std::mem::take(&mut lock(&self.0))
    }
}

/// Whether a replica hibernates, and what has happened to it.
#[derive(Debug)]
pub(crate) struct Attention {
    group: GroupId,
    state: AtomicU8,
    woken: Arc<WakeList>,
}

impl Attention {
    pub(super) const fn new(group: GroupId, woken: Arc<WakeList>) -> Self {
        Self { group, state: AtomicU8::new(Mark::Changed as u8), woken }
    }

    /// Wakes the replica.
    pub(crate) fn mark(&self, mark: Mark) {
        if self.state.fetch_max(mark as u8, Ordering::AcqRel) < UNMARKED {
            self.woken.add(self.group);
        }
    }

    /// Starts a visit. Returns the highest mark since the last one.
    pub(crate) fn take(&self) -> Option<Mark> {
        let state = self.state.swap(UNMARKED, Ordering::AcqRel);
        [Mark::Check, Mark::Changed, Mark::Used].into_iter().find(|mark| *mark as u8 == state)
    }

    /// Ends the regular visits, unless there was a mark during this one. Returns whether they end.
    pub(crate) fn rest(&self, hibernates: bool) -> bool {
        let state = if hibernates { HIBERNATING } else { WAITING };
        let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
        self.state.compare_exchange(UNMARKED, state, success, failure).is_ok()
    }

    pub(crate) fn hibernates(&self) -> bool {
        self.state.load(Ordering::Acquire) == HIBERNATING
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_during_a_visit_is_not_lost_and_a_replica_is_listed_once() {
        let woken = Arc::new(WakeList::default());
        let attention = Attention::new(GroupId::Metadata, Arc::clone(&woken));
        assert_eq!(attention.take(), Some(Mark::Changed));
        attention.mark(Mark::Check);
        assert!(!attention.rest(true));
        assert_eq!(attention.take(), Some(Mark::Check));
        assert!(attention.rest(true) && woken.take().is_empty());
        attention.mark(Mark::Used);
        attention.mark(Mark::Check);
        assert_eq!(woken.take(), [GroupId::Metadata]);
        assert_eq!((attention.take(), attention.take()), (Some(Mark::Used), None));
    }
}
