//! Watches the syncs of a node, including those that have not ended.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::Clock;
use duramen_env::panics::lock;

use crate::limits;

/// Enough for a stable median.
const KEPT: usize = 32;

/// The running and the latest syncs of logs, the journal and the votes.
pub(crate) struct SyncWatch {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_number: u64,
    /// The start of each running sync, oldest first.
    running: BTreeMap<u64, Duration>,
    /// The end and the duration of the latest syncs, newest first.
    ended: VecDeque<(Duration, Duration)>,
}

/// A sync, which ends when this is dropped.
pub(crate) struct RunningSync {
    watch: Arc<SyncWatch>,
    number: u64,
}

impl SyncWatch {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, state: Mutex::default() })
    }

    pub(crate) fn begin(self: &Arc<Self>) -> RunningSync {
        let mut state = lock(&self.state);
        let number = state.next_number;
        state.next_number += 1;
        state.running.insert(number, self.clock.monotonic());
        RunningSync { watch: Arc::clone(self), number }
    }

    /// The age of the oldest running sync.
    pub(crate) fn oldest(&self) -> Duration {
        let started = lock(&self.state).running.values().next().copied();
        started.map_or(Duration::ZERO, |at| self.clock.monotonic().saturating_sub(at))
    }

    /// The median of the recent syncs, if there were any.
    pub(super) fn usual(&self) -> Option<Duration> {
        let since = self.clock.monotonic().saturating_sub(limits::HEALTH_MEMORY);
        let state = lock(&self.state);
        let recent = state.ended.iter().take_while(|(end, _)| *end >= since);
        let mut times: Vec<_> = recent.map(|(_, took)| *took).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }
}

impl Drop for RunningSync {
    fn drop(&mut self) {
        let now = self.watch.clock.monotonic();
        let mut state = lock(&self.watch.state);
        if let Some(started) = state.running.remove(&self.number) {
            state.ended.push_front((now, now.saturating_sub(started)));
            state.ended.truncate(KEPT);
        }
    }
}
