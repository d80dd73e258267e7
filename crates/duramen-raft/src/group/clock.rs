//! When a replica last heard from a leader.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use duramen_env::Random;
use tokio::time::Instant;

use crate::limits;

/// Times are kept in milliseconds since `base`.
#[derive(Debug)]
pub(super) struct GroupClock {
    base: Instant,
    /// The last request of a leader; 0 if there was none.
    led_ms: AtomicU64,
    /// When to campaign if the election under way fails; 0 if a leader was heard since.
    retry_ms: AtomicU64,
    /// The start of its last campaign; 0 if there was none.
    campaigned_ms: AtomicU64,
    /// The last term whose leader wanted to transfer its leadership.
    pub(super) handed_over_term: AtomicU64,
    /// The last term in which this replica has resigned.
    pub(super) resigned_term: AtomicU64,
}

impl GroupClock {
    pub(super) fn new() -> Self {
        Self {
            base: Instant::now(),
            led_ms: AtomicU64::new(0),
            retry_ms: AtomicU64::new(0),
            campaigned_ms: AtomicU64::new(0),
            handed_over_term: AtomicU64::new(0),
            resigned_term: AtomicU64::new(0),
        }
    }

    /// Rounds up, so that a lease never ends early.
    fn ms(&self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.base).as_millis();
        u64::try_from(since + 1).unwrap_or(u64::MAX)
    }

    fn instant(&self, ms: &AtomicU64) -> Option<Instant> {
        let ms = ms.load(Ordering::Relaxed);
        (ms > 0).then(|| self.base + Duration::from_millis(ms))
    }

    pub(super) const fn opened(&self) -> Instant {
        self.base
    }

    pub(super) fn note_leader(&self) {
        self.led_ms.store(self.ms(Instant::now()), Ordering::Relaxed);
        self.retry_ms.store(0, Ordering::Relaxed);
    }

    pub(super) fn led(&self) -> Option<Instant> {
        self.instant(&self.led_ms)
    }

    /// Gives an election a random time, so that two candidates do not meet again.
    pub(super) fn note_election(&self, random: &dyn Random) {
        let span = (limits::ELECTION_TIMEOUT_MAX - limits::ELECTION_TIMEOUT_MIN).as_millis();
        let draw = random.below(u64::try_from(span).unwrap_or(0));
        let earliest = self.ms(Instant::now() + limits::ELECTION_TIMEOUT_MIN);
        self.retry_ms.store(earliest + draw, Ordering::Relaxed);
    }

    pub(super) fn note_campaign(&self) {
        self.campaigned_ms.store(self.ms(Instant::now()), Ordering::Relaxed);
    }

    pub(super) fn campaigned(&self) -> Option<Instant> {
        self.instant(&self.campaigned_ms)
    }

    pub(super) fn retry(&self) -> Option<Instant> {
        self.instant(&self.retry_ms)
    }
}
