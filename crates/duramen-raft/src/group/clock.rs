//! The election timeout of a replica.

use std::sync::atomic::{AtomicU64, Ordering};

use duramen_env::Random;
use tokio::time::Instant;

use crate::limits;

/// When the replica last heard from a leader and when it will start an election, in milliseconds
/// since `base`.
#[derive(Debug)]
pub(super) struct GroupClock {
    base: Instant,
    pub(super) heard_ms: AtomicU64,
    /// Like `heard_ms`, but not updated by elections or votes of this replica.
    pub(super) led_ms: AtomicU64,
    pub(super) timeout_ms: AtomicU64,
    pub(super) beat_ms: AtomicU64,
    /// The last term whose leader wanted to transfer its leadership.
    pub(super) handed_over_term: AtomicU64,
}

impl GroupClock {
    pub(super) fn new() -> Self {
        Self {
            base: Instant::now(),
            heard_ms: AtomicU64::new(0),
            led_ms: AtomicU64::new(0),
            timeout_ms: AtomicU64::new(0),
            beat_ms: AtomicU64::new(0),
            handed_over_term: AtomicU64::new(0),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.at_ms(Instant::now())
    }

    pub(super) fn at_ms(&self, now: Instant) -> u64 {
        let since = now.saturating_duration_since(self.base);
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Chooses a new random election timeout.
    pub(super) fn draw_timeout(&self, random: &dyn Random) {
        let min = limits::ELECTION_TIMEOUT_MIN.as_millis();
        let span = limits::ELECTION_TIMEOUT_MAX.as_millis() - min;
        let draw = random.below(u64::try_from(span).unwrap_or(0));
        let timeout = u64::try_from(min).unwrap_or(0) + draw;
        self.timeout_ms.store(timeout, Ordering::Relaxed);
    }

    /// Extends the election timeout by a few random ticks, so that the same replica is not always
    /// last when many are waiting.
    pub(super) fn postpone(&self, random: &dyn Random) {
        let some = u64::try_from(limits::TICK.as_millis() * 4).unwrap_or(u64::MAX);
        self.timeout_ms.fetch_add(1 + random.below(some), Ordering::Relaxed);
    }
}
