//! Delays the small entries of a busy node, so that more requests share one. Proposed entries cannot
//! be combined.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;
use duramen_env::Scale;
use duramen_env::rare::Rare;

/// Shared by all partitions of a node.
#[derive(Debug)]
pub(super) struct Pace {
    /// An entry in flight holds a permit if it could get one.
    entries: Arc<Semaphore>,
    turns: Semaphore,
}

impl Pace {
    pub(super) fn new(scale: Scale) -> Self {
        Self {
            entries: Arc::new(Semaphore::new(scale.count(limits::BUSY_NODE_ENTRIES))),
            turns: Semaphore::new(scale.count(limits::BUSY_NODE_TURNS)),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.entries.available_permits() == 0 || self.turns.available_permits() == 0
    }

    /// Counts an entry as in flight until the permit is dropped.
    pub(super) fn count_entry(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.entries).try_acquire_owned().ok()
    }

    /// Lets a few callers pass each time that the thread has run its other tasks. So they wait only
    /// for the processor, and never for a slow disk or link.
    pub(super) async fn wait_for_turn(&self) {
        Rare::NodeIsBusy.reach();
        let _turn = self.turns.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// Holds a permit while an entry is in flight, but not for one that is stuck without a majority.
pub(super) async fn holding<T>(
    permit: Option<OwnedSemaphorePermit>,
    entry: impl Future<Output = T>,
) -> T {
    let mut entry = std::pin::pin!(entry);
    if let Some(_permit) = permit
        && let Ok(outcome) = tokio::time::timeout(limits::BUSY_ENTRY_TIME, &mut entry).await
    {
        return outcome;
    }
    entry.await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stuck_entry_does_not_keep_the_node_busy() {
        let entries = Arc::new(Semaphore::new(1));
        let permit = Arc::clone(&entries).try_acquire_owned().ok();
        let stuck = async {
            let before = entries.available_permits();
            tokio::time::sleep(limits::BUSY_ENTRY_TIME * 2).await;
            (before, entries.available_permits())
        };
        assert_eq!(holding(permit, stuck).await, (0, 1));
    }

    #[tokio::test]
    async fn turns_pass_a_few_at_a_time_even_if_no_entry_commits() {
        let pace = Pace::new(Scale::FULL);
        let stuck: Vec<_> = std::iter::from_fn(|| pace.count_entry()).collect();
        let turns = limits::BUSY_NODE_TURNS;
        let mut waiting: Vec<_> = (0..3 * turns).map(|_| Box::pin(pace.wait_for_turn())).collect();
        for left in [3, 2, 1, 0] {
            waiting.retain_mut(|turn| turn.now_or_never().is_none());
            assert_eq!(waiting.len(), left * turns);
            tokio::task::yield_now().await;
        }
        assert!(pace.is_busy());
        drop(stuck);
        assert!(!pace.is_busy());
    }
}
