//! Checks that all kinds of calls keep succeeding while a minority of the nodes is sick.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use super::world::World;

/// A node needs up to 10 s to step aside, and a client may then wait for two more timeouts.
const STALL_MAX: Duration = Duration::from_secs(20);

/// When each kind of call last succeeded.
#[derive(Default)]
pub(super) struct Progress {
    last: RefCell<BTreeMap<String, Duration>>,
    /// Whether a sickness has lasted so long that every kind must have succeeded.
    is_due: Cell<bool>,
}

impl Progress {
    /// Fails if a kind of call has its first success too late.
    pub(super) fn advance(&self, calls: &str, now: Duration) -> Result<(), String> {
        let earlier = self.last.borrow_mut().insert(calls.to_owned(), now);
        if earlier.is_none() && self.is_due.get() {
            return Err(format!(
                "progress: no {calls} succeeded in the first {STALL_MAX:?} of a sickness"
            ));
        }
        Ok(())
    }

    /// Returns the kinds of calls that have not succeeded since a time.
    pub(super) fn stalled_since(&self, time: Duration) -> Vec<String> {
        let all = self.last.borrow();
        all.iter().filter(|(_, last)| **last < time).map(|(calls, _)| calls.clone()).collect()
    }
}

/// Must be called regularly.
pub(super) fn check(world: &World) {
    let Some(sickness) = world.plan.sickness else { return };
    if sickness.may_hit_majority || world.sick_for() < Some(STALL_MAX) {
        return;
    }
    world.progress.is_due.set(true);
    let stalled = world.progress.stalled_since(world.now() - STALL_MAX);
    if !stalled.is_empty() {
        let fault = sickness.episode.kind.name();
        world.violated(format!(
            "progress: {fault} of one node has stalled {stalled:?} for {STALL_MAX:?}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_first_success_counts_as_a_stall() {
        let progress = Progress::default();
        progress.advance("writes", Duration::ZERO).unwrap();
        progress.is_due.set(true);
        progress.advance("writes", STALL_MAX).unwrap();
        assert!(progress.advance("reads", STALL_MAX).unwrap_err().contains("no reads"));
    }
}
