//! Delays the small entries of a busy node, so that they share a *round* of replication: one
//! message to each follower, and one sync on each replica. A round costs about the same whatever it
//! carries.

use std::sync::{Arc, Mutex};

use duramen_env::Scale;
use duramen_env::panics::lock;
use duramen_env::rare::Rare;
use duramen_raft::RaftGroup;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::limits;

/// Shared by all partitions of a node.
#[derive(Debug)]
pub(crate) struct Pace {
    /// An entry in flight holds a permit if it could get one.
    entries: Arc<Semaphore>,
    turns: Semaphore,
    /// When a turn has last taken long, because other tasks were waiting for the processor.
    slow_turn_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub(crate) fn new(scale: Scale) -> Self {
        Self {
            entries: Arc::new(Semaphore::new(scale.count(limits::BUSY_NODE_ENTRIES))),
            turns: Semaphore::new(scale.count(limits::BUSY_NODE_TURNS)),
            slow_turn_at: Mutex::default(),
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.entries.available_permits() == 0
            || self.turns.available_permits() == 0
            || lock(&self.slow_turn_at).is_some_and(|at| at.elapsed() < limits::BUSY_AFTER_TURN)
    }

    /// Counts an entry as in flight until the permit is dropped.
    pub(crate) fn count_entry(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.entries).try_acquire_owned().ok()
    }

    /// Waits before a small entry is proposed. On a busy node, all callers wait for the group's
    /// round in flight, and then continue together. An idle node does not wait.
    pub(crate) async fn wait_for_round(&self, group: &RaftGroup) {
        let end = group.log_end();
        let mut progress = group.progress();
        let is_in_flight = progress.borrow().applied_end < end;
        if self.is_busy() {
            Rare::NodeIsBusy.reach();
            if is_in_flight {
                let applied = progress.wait_for(|now| now.applied_end >= end);
                drop(timeout(limits::BUSY_ENTRY_TIME, applied).await);
            }
        } else if !is_in_flight {
            return;
        }
        self.wait_for_turn().await;
    }

    /// Lets a few callers pass each time that the thread has run its other tasks. So they wait only
    /// for the processor, and never for a slow disk or link.
    async fn wait_for_turn(&self) {
        let began = Instant::now();
        let _turn = self.turns.acquire().await;
        tokio::task::yield_now().await;
        if began.elapsed() >= limits::SLOW_TURN {
            *lock(&self.slow_turn_at) = Some(Instant::now());
        }
    }
}

/// Holds a permit while an entry is in flight, but not for one that is stuck without a majority.
pub(crate) async fn holding<T>(
    permit: Option<OwnedSemaphorePermit>,
    entry: impl Future<Output = T>,
) -> T {
    let mut entry = std::pin::pin!(entry);
    if let Some(_permit) = permit
        && let Ok(outcome) = timeout(limits::BUSY_ENTRY_TIME, &mut entry).await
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

    #[tokio::test(start_paused = true)]
    async fn node_is_busy_for_a_while_after_a_slow_turn() {
        let pace = Pace::new(Scale::FULL);
        pace.wait_for_turn().await;
        assert!(!pace.is_busy());
        let mut turn = Box::pin(pace.wait_for_turn());
        assert!((&mut turn).now_or_never().is_none());
        tokio::time::advance(limits::SLOW_TURN).await;
        turn.await;
        assert!(pace.is_busy());
        tokio::time::advance(limits::BUSY_AFTER_TURN).await;
        assert!(!pace.is_busy());
    }

    #[tokio::test(start_paused = true)]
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
