//! Virtual durations of simulated blocking work. With them, a crash can happen between a write and
//! its sync, and work can complete out of order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::random::{Random, SeededRandom};

/// One in this many syncs is slow.
const LONG_ONE_IN: u64 = 40;

/// The delays of one simulated machine, drawn from a seed. Clones share them.
#[derive(Clone, Debug)]
pub struct SimDelays {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    random: SeededRandom,
    slow_ms: AtomicU64,
    hangs: watch::Sender<bool>,
}

/// The delays before and after one piece of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delay {
    pub(super) before: Duration,
    pub(super) after: Duration,
}

impl SimDelays {
    /// Creates the delays of a healthy disk. Most syncs take up to 5 ms, a few take 50 to 150 ms.
    /// Other work takes up to 2 ms.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let random = SeededRandom::new(seed);
        Self {
            shared: Arc::new(Shared {
                random,
                slow_ms: AtomicU64::new(0),
                hangs: watch::Sender::new(false),
            }),
        }
    }

    /// Makes every sync take up to `ms` milliseconds. 0 restores a healthy disk.
    pub fn set_slow_ms(&self, ms: u64) {
        self.shared.slow_ms.store(ms, Ordering::Relaxed);
    }

    /// Lets no sync end, or releases those that wait.
    pub fn set_hanging(&self, hangs: bool) {
        self.shared.hangs.send_replace(hangs);
    }

    /// Waits while work with this name hangs.
    pub(super) async fn released(&self, name: &str) {
        if is_sync(name) && *self.shared.hangs.borrow() {
            drop(self.shared.hangs.subscribe().wait_for(|hangs| !hangs).await);
        }
    }

    /// Draws the delay for the next piece of work with this name.
    pub(super) fn draw(&self, name: &str) -> Delay {
        let random = &self.shared.random;
        let below = |ms: u64| Duration::from_millis(random.below(ms + 1));
        let slow = self.shared.slow_ms.load(Ordering::Relaxed);
        if !is_sync(name) {
            let after = Duration::ZERO;
            return match random.below(4) {
                0 => Delay { before: below(2), after },
                _ => Delay { before: Duration::ZERO, after },
            };
        }
        let before = match (slow, random.below(LONG_ONE_IN)) {
            (0, 0) => Duration::from_millis(50) + below(100),
            (0, _) => below(5),
            (slow, _) => Duration::from_millis(slow / 4) + below(slow - slow / 4),
        };
        // The caller sometimes learns late that its data is durable.
        let after = if random.below(4) == 0 { below(3) } else { Duration::ZERO };
        Delay { before, after }
    }
}

fn is_sync(name: &str) -> bool {
    name.ends_with("sync")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_same_delays_and_slow_disks_delay_every_sync() {
        let draw = |delays: &SimDelays| (0..50).map(|_| delays.draw("a-sync")).collect::<Vec<_>>();
        assert_eq!(draw(&SimDelays::new(3)), draw(&SimDelays::new(3)));
        let delays = SimDelays::new(3);
        delays.set_slow_ms(4_000);
        assert!(draw(&delays).iter().all(|delay| delay.before >= Duration::from_secs(1)));
        delays.set_slow_ms(0);
        assert!(draw(&delays).iter().all(|delay| delay.before <= Duration::from_millis(150)));
    }
}
