//! Checks that all kinds of calls keep succeeding while a minority of the nodes is sick.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use super::world::World;

/// A node needs up to 10 s to step aside, and a client may then wait for two more timeouts.
const STALL_MAX: Duration = Duration::from_secs(20);

/// When each kind of call last succeeded.
#[derive(Default)]
pub(super) struct Progress(RefCell<BTreeMap<String, Duration>>);

impl Progress {
    pub(super) fn advance(&self, calls: &str, now: Duration) {
        self.0.borrow_mut().insert(calls.to_owned(), now);
    }

    /// Returns the kinds of calls that have not succeeded since a time.
    pub(super) fn stalled_since(&self, time: Duration) -> Vec<String> {
        let all = self.0.borrow();
        all.iter().filter(|(_, last)| **last < time).map(|(calls, _)| calls.clone()).collect()
    }
}

/// Must be called regularly.
pub(super) fn check(world: &World) {
    let Some(sickness) = world.plan.sickness else { return };
    if sickness.is_epidemic || world.sick_for() < Some(STALL_MAX) {
        return;
    }
    let stalled = world.progress.stalled_since(world.now() - STALL_MAX);
    if !stalled.is_empty() {
        let fault = sickness.episode.kind.name();
        world.violated(format!(
            "progress: {fault} of one node has stalled {stalled:?} for {STALL_MAX:?}"
        ));
    }
}
