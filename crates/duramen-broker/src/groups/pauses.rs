//! Detects pauses of the coordinator, during which it could not read heartbeats.

use std::time::Duration;

use crate::limits::{COORDINATOR_PAUSE, COORDINATOR_PAUSE_GRACE};

/// Delays the removal of members after a pause. Times are from the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// When the coordinator last ran; `None` while there are no sessions.
    last_run: Option<Duration>,
    /// No member is removed before this time.
    grace_until: Duration,
}

impl Pauses {
    /// Returns when the coordinator must run again, given the time when the next session is due.
    pub(super) fn next_run(&mut self, now: Duration, due: Option<Duration>) -> Option<Duration> {
        self.observe(now);
        self.last_run = due.and(Some(now));
        Some(due?.max(self.grace_until).min(now + COORDINATOR_PAUSE / 2))
    }

    /// Whether members may be removed now.
    pub(super) fn may_expire(&mut self, now: Duration) -> bool {
        self.observe(now);
        now >= self.grace_until
    }

    fn observe(&mut self, now: Duration) {
        if self.last_run.replace(now).is_some_and(|last| now > last + COORDINATOR_PAUSE) {
            self.grace_until = now + COORDINATOR_PAUSE_GRACE;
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
        while !pauses.may_expire(now) || now < DUE {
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
        assert!(pauses.may_expire(DUE));
    }
}
