//! Detects pauses of the coordinator, during which it could not read heartbeats.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::{COORDINATOR_PAUSE, COORDINATOR_PAUSE_GRACE, COORDINATOR_PAUSES_MAX};

/// Delays the removal of members after a pause. Times are from the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// When the coordinator last ran; `None` while there are no sessions.
    last_run: Option<Duration>,
    /// The end of the grace period after the last pause.
    grace_until: Duration,
    /// The end times of the last [`COORDINATOR_PAUSES_MAX`] pauses.
    resumed: VecDeque<Duration>,
    /// Deadlines up to this time have been postponed too often, and get no further grace.
    overdue: Duration,
}

impl Pauses {
    /// Returns when the coordinator must run again, given the time when the next session is due.
    pub(super) fn next_run(&mut self, now: Duration, due: Option<Duration>) -> Option<Duration> {
        self.observe(now);
        self.last_run = due.and(Some(now));
        let due = due.map(|due| if due <= self.overdue { due } else { due.max(self.grace_until) });
        Some(due?.min(now + COORDINATOR_PAUSE / 2))
    }

    /// Returns the latest deadline for which a member may be removed now.
    pub(super) fn horizon(&mut self, now: Duration) -> Duration {
        self.observe(now);
        if now >= self.grace_until { now } else { self.overdue }
    }

    fn observe(&mut self, now: Duration) {
        let Some(last) = self.last_run else { return };
        self.last_run = Some(now.max(last));
        if now > last + COORDINATOR_PAUSE {
            self.grace_until = now + COORDINATOR_PAUSE_GRACE;
            self.resumed.push_back(now);
            if self.resumed.len() > COORDINATOR_PAUSES_MAX {
                self.overdue = self.resumed.pop_front().unwrap_or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUE: Duration = Duration::from_secs(10);

    /// Returns when a session expires if the coordinator is paused from time zero until `now`.
    fn expiry(mut now: Duration) -> Duration {
        let mut pauses = Pauses::default();
        pauses.next_run(Duration::ZERO, Some(DUE));
        while pauses.horizon(now) < DUE {
            now = pauses.next_run(now, Some(DUE)).unwrap();
        }
        now
    }

    #[test]
    fn members_are_not_removed_directly_after_a_pause() {
        assert_eq!(expiry(Duration::ZERO), DUE);
        assert_eq!(expiry(DUE / 2), DUE);
        assert_eq!(expiry(DUE), DUE + COORDINATOR_PAUSE_GRACE);
        assert_eq!(expiry(DUE * 6), DUE * 6 + COORDINATOR_PAUSE_GRACE);
    }

    #[test]
    fn time_without_sessions_is_not_a_pause() {
        let mut pauses = Pauses::default();
        assert_eq!(pauses.next_run(Duration::ZERO, None), None);
        assert_eq!(pauses.horizon(DUE), DUE);
    }

    #[test]
    fn repeated_pauses_postpone_a_removal_only_three_times() {
        let mut pauses = Pauses::default();
        pauses.next_run(Duration::ZERO, Some(DUE));
        for pause in 1..=3 {
            assert!(pauses.horizon(DUE * pause) < DUE);
        }
        assert_eq!(pauses.next_run(DUE * 4, Some(DUE)), Some(DUE));
        assert_eq!(pauses.horizon(DUE * 4), DUE, "later deadlines still get their grace");
    }
}
