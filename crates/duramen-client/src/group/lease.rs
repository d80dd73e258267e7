//! The time until which a member can rely on its session.
//!
//! The coordinator extends the session when it *receives* a heartbeat. The member only knows when
//! it *sent* one that was answered. Therefore `until <= sent + session` never exceeds the
//! coordinator's deadline, however long the response was delayed.
//!
//! The monotonic clock stops while the machine is suspended, and the wall clock can be set back.
//! The lease therefore expires as soon as either clock reaches its end.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::Clock;
use duramen_types::Timestamp;
use tokio::time::Instant;

use crate::limits;

/// The lease of one member.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    clock: Arc<dyn Clock>,
    until: Option<Moment>,
    sent: VecDeque<(u64, Moment)>,
    sequence: u64,
}

/// A point in time on both clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    monotonic: Instant,
    wall: Timestamp,
}

impl Lease {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, until: None, sent: VecDeque::new(), sequence: 0 }
    }

    /// Combines `now` with the current wall time.
    pub(super) fn moment(&self, now: Instant) -> Moment {
        Moment { monotonic: now, wall: self.clock.now() }
    }

    /// Whether records may be returned.
    pub(super) fn is_sure(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until.monotonic && self.clock.now() < until.wall)
    }

    /// Extends the lease after a request sent at `sent` was confirmed.
    pub(super) fn confirm(&mut self, sent: Moment, session: Duration, unsure: Duration) {
        let length = session.saturating_sub(unsure);
        let monotonic = sent.monotonic + length;
        if self.until.is_none_or(|known| known.monotonic <= monotonic) {
            let millis = i64::try_from(length.as_millis()).unwrap_or(i64::MAX);
            self.until = Some(Moment { monotonic, wall: sent.wall.saturating_add_millis(millis) });
        }
    }

    /// Records a sent heartbeat. Returns its sequence number.
    pub(super) fn sent(&mut self, now: Instant) -> u64 {
        self.sequence += 1;
        if self.sent.len() >= limits::HEARTBEATS_MAX {
            self.sent.pop_front();
        }
        let sent = self.moment(now);
        self.sent.push_back((self.sequence, sent));
        self.sequence
    }

    /// Handles the response to a heartbeat. Returns `false` if no such heartbeat was pending.
    pub(super) fn answered(&mut self, sequence: u64, session: Duration, unsure: Duration) -> bool {
        let Some(place) = self.sent.iter().position(|(sent, _)| *sent == sequence) else {
            return false;
        };
        let Some((_, sent)) = self.sent.get(place).copied() else { return false };
        self.sent.drain(..=place);
        self.confirm(sent, session, unsure);
        true
    }

    /// When the oldest unanswered heartbeat was sent.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.sent.front().map(|(_, sent)| sent.monotonic)
    }

    /// Forgets the heartbeats of an ended stream.
    pub(super) fn forget_sent(&mut self) {
        self.sent.clear();
    }

    /// Ends the lease when the membership ends.
    pub(super) fn end(&mut self) {
        self.until = None;
        self.sent.clear();
    }
}

#[cfg(test)]
mod tests {
    use duramen_env::SimClock;

    use super::*;

    const SESSION: Duration = Duration::from_secs(10);

    #[test]
    fn lease_starts_when_the_heartbeat_is_sent() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut lease = Lease::new(Arc::new(SimClock::new(Timestamp::EPOCH)));
        assert!(!lease.is_sure(start));
        let first = lease.sent(at(0));
        let second = lease.sent(at(3));
        assert_eq!(lease.waiting_since(), Some(at(0)));
        // The response arrives after 9 s, so the lease is valid for one more second.
        assert!(lease.answered(first, SESSION, Duration::ZERO));
        assert!(lease.is_sure(at(9)) && !lease.is_sure(at(10)));
        assert!(lease.answered(second, SESSION, Duration::from_secs(2)));
        assert!(lease.is_sure(at(10)) && !lease.is_sure(at(11)));
        assert!(!lease.answered(second, SESSION, Duration::ZERO), "repeated");
        assert_eq!(lease.waiting_since(), None);
    }

    #[test]
    fn late_response_to_an_older_heartbeat_does_not_shorten_the_lease() {
        let start = Instant::now();
        let mut lease = Lease::new(Arc::new(SimClock::new(Timestamp::EPOCH)));
        lease.confirm(lease.moment(start + SESSION), SESSION, Duration::ZERO);
        lease.confirm(lease.moment(start), SESSION, Duration::ZERO);
        assert!(lease.is_sure(start + SESSION));
        lease.end();
        assert!(!lease.is_sure(start));
    }
}
