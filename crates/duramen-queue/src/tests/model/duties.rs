//! What a queue must have done by the time that it rests. A lost wake-up fails these checks.

use super::*;

/// How late a queue may notice an expired lease, or copy a dead letter.
const SLACK_MS: u64 = 50;

impl Model {
    pub(super) fn check_duties(&self) {
        for (offset, message) in &self.open {
            match message.state {
                State::Leased(Lease { end, .. }) => {
                    assert!(self.now < end + SLACK_MS, "the lease of {offset} must expire");
                }
                State::Dead { at, needs_copy: true, .. } => {
                    assert!(self.now < at + SLACK_MS, "{offset} must be copied");
                }
                State::Dead { at, .. } => self.check_retention(*offset, self.now - at),
                State::Ready | State::Waiting(_) | State::Deferred => {}
            }
        }
        assert!(self.sessions.locks.values().all(|it| self.now < it.end), "a lock must expire");
        for waiter in self.waiters.values() {
            assert!(self.now < waiter.deadline, "{waiter:?} needs a reply");
            assert!(waiter.lock.as_ref().is_none_or(|lock| self.holds(lock)));
            self.assert_served(waiter);
        }
        if self.rules.is("expired", "bury") {
            self.assert_none_due();
            self.assert_oldest_lives();
            if self.deliverable().is_empty() {
                self.assert_examined();
            }
        }
        if self.forward_from.is_some() {
            self.assert_none_due();
            self.assert_examined();
            assert_eq!(self.outgoing(), NONE, "ready messages must be forwarded");
        }
        if self.rules.has_length() {
            self.assert_none_due();
            self.assert_examined();
            if !self.rules.is("overflow", "reject") {
                let upcoming = self.upcoming();
                assert_eq!(self.exceeded(upcoming.get(self.credit()..).unwrap_or_default()), None);
            }
        }
    }

    fn check_retention(&self, offset: u64, age: u64) {
        if let Some(kept) = self.rules.millis("dead.retention") {
            assert!(age <= kept, "the dead letter {offset} must be dropped");
        } else if age > driver::MONTH_MS && self.rules.is("dead.retention", "unlimited") {
            self.effect("dead.retention");
        }
    }

    pub(super) fn assert_examined(&self) {
        assert_eq!(self.frontier, self.log_end(), "the backlog must be examined");
    }

    pub(super) fn assert_none_due(&self) {
        assert_eq!(self.find(|it| self.is_due(it)), NONE, "due messages must become ready");
    }

    pub(super) fn assert_oldest_lives(&self) {
        if let Some(&oldest) = self.deliverable().first() {
            assert!(!self.is_expired(oldest), "the oldest message, {oldest}, must expire");
        }
    }
}
