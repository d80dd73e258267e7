//! Series of samples in bounded memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::access::serving_node::ServingNode;
use crate::limits::{HISTORY_SERIES_MAX, HISTORY_STEP_MS, HISTORY_STEPS};

/// Samples with their steps, oldest first. Steps without a sample are left out.
pub type Samples<const N: usize> = Vec<(u64, [f32; N])>;

/// The samples of consecutive steps, newest first. A gap is NaN.
#[derive(Debug, Default)]
pub(crate) struct Series<const N: usize> {
    newest: u64,
    values: VecDeque<[f32; N]>,
}

impl<const N: usize> Series<N> {
    pub(crate) fn record(&mut self, step: u64, sample: [f32; N]) {
        let steps = |count: u64| usize::try_from(count).unwrap_or(usize::MAX);
        if step <= self.newest {
            // The clock was set back.
            let repeated = steps(self.newest - step).saturating_add(1);
            self.values.drain(..repeated.min(self.values.len()));
        }
        let gap = steps(step.saturating_sub(self.newest).saturating_sub(1));
        let gap = if self.values.is_empty() { 0 } else { gap.min(HISTORY_STEPS) };
        self.values.reserve_exact(HISTORY_STEPS - self.values.len());
        for value in std::iter::repeat_n([f32::NAN; N], gap).chain([sample]) {
            self.values.truncate(HISTORY_STEPS - 1);
            self.values.push_front(value);
        }
        self.newest = step;
    }

    pub(crate) fn samples(&self) -> Samples<N> {
        let all = (0..=self.newest).rev().zip(self.values.iter().copied());
        let mut known: Vec<_> = all.filter(|(_, it)| !it.iter().all(|it| it.is_nan())).collect();
        known.reverse();
        known
    }
}

/// The series of topics or of groups.
#[derive(Debug)]
pub(crate) struct Table<K, const N: usize = 2> {
    step: u64,
    series: BTreeMap<K, Series<N>>,
}

impl<K, const N: usize> Default for Table<K, N> {
    fn default() -> Self {
        Self { step: 0, series: BTreeMap::new() }
    }
}

impl<K: Ord, const N: usize> Table<K, N> {
    /// Records the samples of a step. If there are too many series, those with the highest first
    /// value are kept, then those that exist already, and last those without a new sample.
    pub(crate) fn record(&mut self, step: u64, samples: impl Iterator<Item = (K, [f32; N])>) {
        let mut earlier = std::mem::take(&mut self.series);
        let mut ranked: Vec<_> =
            samples.map(|(key, sample)| (earlier.remove(&key), key, sample)).collect();
        ranked.sort_by(|a, b| b.2[0].total_cmp(&a.2[0]).then(b.0.is_some().cmp(&a.0.is_some())));
        let current = ranked.into_iter().map(|(series, key, sample)| {
            let mut series = series.unwrap_or_default();
            series.record(step, sample);
            (key, series)
        });
        earlier.retain(|_, series| series.newest.abs_diff(step) < HISTORY_STEPS as u64);
        (self.step, self.series) =
            (step, current.chain(earlier).take(HISTORY_SERIES_MAX).collect());
    }

    pub(crate) fn samples(&self, key: &K) -> Samples<N> {
        self.series.get(key).map(Series::samples).unwrap_or_default()
    }

    /// Returns the sample of the last recorded step.
    pub(crate) fn current(&self, key: &K) -> Option<[f32; N]> {
        self.series.get(key).filter(|it| it.newest == self.step)?.values.front().copied()
    }
}

pub(crate) const STEP_MS: u64 = HISTORY_STEP_MS as u64;

pub(crate) fn now_ms(local: &ServingNode) -> u64 {
    u64::try_from(local.host.time().now().as_millis()).unwrap_or(0)
}

/// Waits until the next step begins, and returns it.
pub(crate) async fn next_step(local: &ServingNode) -> u64 {
    let now = now_ms(local);
    // The last wait may have ended just before its step.
    let step = (now + STEP_MS / 10) / STEP_MS + 1;
    tokio::time::sleep(Duration::from_millis(step * STEP_MS - now)).await;
    step
}

#[expect(clippy::cast_precision_loss, reason = "seven digits are enough for a chart")]
pub(crate) const fn float(number: u64) -> f32 {
    number as f32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_keeps_one_hour_with_its_gaps() {
        let mut series = Series::default();
        let steps = |series: &Series<1>| series.samples().iter().map(|it| it.0).collect::<Vec<_>>();
        [5, 6, 9].into_iter().for_each(|step| series.record(step, [1.0]));
        assert_eq!(steps(&series), [5, 6, 9]);
        series.record(8, [1.0]);
        assert_eq!(steps(&series), [5, 6, 8]);
        (10..1_000).for_each(|step| series.record(step, [1.0]));
        assert_eq!(steps(&series), (640..1_000).collect::<Vec<_>>());
        assert_eq!(series.values.capacity(), HISTORY_STEPS);
        series.record(u64::MAX, [1.0]);
        series.record(3, [1.0]);
        assert_eq!(steps(&series), [3]);
    }

    #[test]
    fn full_history_keeps_the_groups_with_the_most_lag() {
        let (mut table, most) = (Table::default(), HISTORY_SERIES_MAX);
        table.record(1, (1..=most).map(|key| (key, [0.0; 2])));
        table.record(2, (0..=most).map(|key| (key, [0.0; 2])));
        assert_eq!((table.samples(&0).len(), table.samples(&most).len()), (0, 2));
        table.record(3, [(0, [7.0; 2])].into_iter());
        assert_eq!((table.current(&0), table.current(&1)), (Some([7.0; 2]), None));
        assert_eq!((table.series.len(), table.samples(&1).len()), (most, 2));
        table.record(3 + HISTORY_STEPS as u64, std::iter::empty());
        assert!(table.series.is_empty());
    }
}
