//! Lets the lingering batches of all partitions leave together, so that they share a write to their
//! node and a sync there.

use std::sync::Mutex;
use std::time::Duration;

use duramen_env::panics::lock;
use tokio::time::Instant;

use super::end_of;
use crate::limits;

/// The time at which the oldest lingering batch of a producer is due.
#[derive(Debug, Default)]
pub(super) struct LingerDeadline(Mutex<Option<Instant>>);

impl LingerDeadline {
    /// Returns how long a batch that was opened at `since` lingers: at most `linger`.
    pub(super) fn linger(&self, since: Instant, linger: Duration) -> Duration {
        let shortest = linger.min(limits::TIMER_DELAY);
        let linger = linger.saturating_sub(limits::TIMER_DELAY).max(shortest);
        let mut next = lock(&self.0);
        match *next {
            Some(next) if next > since => linger.min(next - since),
            _ => {
                *next = Some(end_of(since, linger));
                linger
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_batches_leave_with_the_first() {
        let (deadline, start) = (LingerDeadline::default(), Instant::now());
        let linger = |opened| {
            let since = start + Duration::from_millis(opened);
            deadline.linger(since, Duration::from_millis(5) + limits::TIMER_DELAY).as_millis()
        };
        assert_eq!([1, 2, 5, 0, 1, 6, 8, 1].map(linger), [5, 4, 1, 5, 5, 5, 3, 5]);
    }

    #[test]
    fn linger_allows_for_a_late_timer_unless_nothing_would_be_left() {
        let linger = |micros| {
            let wanted = Duration::from_micros(micros);
            LingerDeadline::default().linger(Instant::now(), wanted).as_micros()
        };
        assert_eq!([0, 300, 1_000, 1_100, 5_000].map(linger), [0, 300, 1_000, 1_000, 4_000]);
    }
}
