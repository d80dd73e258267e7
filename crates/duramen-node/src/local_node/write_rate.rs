//! Measures how fast a replica is written, for the balancer.

use std::time::Duration;

use duramen_types::Offset;
use tokio::time::Instant;

use crate::limits;

/// A moving average of written bytes per second.
#[derive(Debug, Default)]
pub(crate) struct WriteRate {
    last: Option<(Instant, Offset)>,
    /// The time that the average covers.
    covered: Duration,
    rate: u64,
}

impl WriteRate {
    /// Notes the end of the log and the mean size of its records. Returns the average, if known.
    pub(crate) fn sample(&mut self, now: Instant, end: Offset, record_bytes: u64) -> Option<u64> {
        let (then, before) = *self.last.get_or_insert((now, end));
        let passed = now.saturating_duration_since(then);
        if passed >= limits::WRITE_RATE_INTERVAL {
            let bytes = end.get().saturating_sub(before.get()).saturating_mul(record_bytes);
            let sum = u128::from(self.rate) * self.covered.as_millis() + u128::from(bytes) * 1_000;
            let covered = self.covered + passed;
            self.rate = u64::try_from(sum / covered.as_millis()).unwrap_or(u64::MAX);
            self.covered = covered.min(limits::WRITE_RATE_WINDOW);
            self.last = Some((now, end));
        }
        (!self.covered.is_zero()).then_some(self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_ignores_earlier_records_and_follows_changes_slowly() {
        let (mut rate, start) = (WriteRate::default(), Instant::now());
        let mut at =
            |seconds, end| rate.sample(start + Duration::from_secs(seconds), Offset::new(end), 100);
        assert_eq!(
            [at(0, 5_000), at(600, 11_000), at(700, 11_000)],
            [None, Some(1_000), Some(750)]
        );
    }
}
