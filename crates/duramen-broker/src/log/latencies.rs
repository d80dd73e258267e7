//! A histogram of durations that needs no lock.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Buckets between two powers of two. A result is at most an eighth too high.
const PER_DOUBLING: u32 = 8;

/// Counts durations by their microseconds.
#[derive(Debug)]
pub(crate) struct Latencies([AtomicU32; 30 * PER_DOUBLING as usize]);

impl Default for Latencies {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU32::new(0)))
    }
}

impl Latencies {
    pub(crate) fn record(&self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(PER_DOUBLING);
        let shift = micros.ilog2() - PER_DOUBLING.ilog2();
        self.0[(shift * PER_DOUBLING + (micros >> shift) - PER_DOUBLING) as usize]
            .fetch_add(1, Relaxed);
    }

    /// Returns the 99th percentile, if there were durations, and forgets them.
    pub(crate) fn take_p99(&self) -> Option<Duration> {
        let counts: Vec<u64> = self.0.iter().map(|count| count.swap(0, Relaxed).into()).collect();
        let (slower, mut seen) = (counts.iter().sum::<u64>() / 100, 0);
        let bucket = counts.iter().rposition(|count| {
            seen += count;
            seen > slower
        })? as u64;
        let width = u64::from(PER_DOUBLING);
        Some(Duration::from_micros((bucket % width + width + 1) << (bucket / width)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_is_close_and_covers_one_step() {
        let latencies = Latencies::default();
        [Duration::ZERO, Duration::MAX].into_iter().for_each(|it| latencies.record(it));
        (1..=1_000).for_each(|ms| latencies.record(Duration::from_millis(ms)));
        let p99 = latencies.take_p99().unwrap().as_millis();
        assert!((990..=990 * 9 / 8).contains(&p99), "{p99}");
        assert_eq!(latencies.take_p99(), None);
    }
}
