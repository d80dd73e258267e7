//! Remembers the free disk space of the last day, to predict when the disk will be full.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use duramen_env::panics::lock;

const HOUR: Duration = Duration::from_secs(3_600);

/// Measurements, newest first: the latest one, then one per hour.
#[derive(Debug, Default)]
pub struct FreeSpace(Mutex<VecDeque<(Duration, u64)>>);

impl FreeSpace {
    /// Adds a measurement at a monotonic time.
    pub(crate) fn record(&self, now: Duration, bytes: u64) {
        let mut samples = lock(&self.0);
        samples.pop_front();
        if samples.front().is_none_or(|(at, _)| now >= *at + HOUR) {
            samples.truncate(24);
            samples.push_front((now, bytes));
        }
        samples.push_front((now, bytes));
    }

    /// Returns the latest measurement.
    pub fn bytes(&self) -> Option<u64> {
        lock(&self.0).front().map(|(_, bytes)| *bytes)
    }

    /// Returns the lowest rate since any measurement that is at least an hour old. Neither a
    /// finished import nor a daily cycle therefore counts as growth.
    pub fn loss_per_day(&self) -> u64 {
        let samples = lock(&self.0);
        let Some(&(now, free)) = samples.front() else { return 0 };
        let old = samples.iter().filter(|(at, _)| now >= *at + HOUR);
        let rates = old.map(|&(at, bytes)| bytes.saturating_sub(free) / (now - at).as_secs());
        rates.min().unwrap_or(0).saturating_mul(24 * HOUR.as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_growth_counts() {
        let loss = |minutes: u64, used: fn(u64) -> u64| {
            let space = FreeSpace::default();
            for seconds in (0..=minutes * 60).step_by(60) {
                space.record(Duration::from_secs(seconds), (1 << 40) - used(seconds));
            }
            assert!(lock(&space.0).len() <= 26);
            space.loss_per_day()
        };
        assert_eq!(loss(59, |seconds| 10 * seconds), 0);
        assert_eq!(loss(5_000, |seconds| 10 * seconds), 864_000);
        assert_eq!(loss(200, |seconds| 10 * seconds.min(3_600)), 0);
        assert_eq!(loss(5_000, |seconds| 10 * (seconds % 86_400)), 0);
    }
}
