//! Histograms that count nothing.
//!
//! openraft has seventeen histograms per group, which need 34 KiB even if the feature that displays
//! them is disabled. In addition, the original package creates 26 MB of tables for the first
//! histogram. Duramen has its own metrics and disables this feature. This package has the same
//! names and replaces the original one through `[patch.crates-io]`. If a later version of openraft
//! uses more of them, it does not compile.

use std::fmt;
use std::marker::PhantomData;

/// Ignores all values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    slots: PhantomData<T>,
}

impl<T> Histogram<T> {
    /// Creates an empty histogram. It stays empty.
    #[must_use]
    pub const fn new() -> Self {
        Self { slots: PhantomData }
    }

    /// Ignores a value.
    pub const fn record(&mut self, _value: u64) {}

    /// Ignores a value that occurred several times.
    pub const fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the percentiles of an empty histogram.
    #[must_use]
    pub const fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: 0,
            p0_1: 0,
            p1: 0,
            p5: 0,
            p10: 0,
            p50: 0,
            p90: 0,
            p99: 0,
            p99_9: 0,
        }
    }
}

/// Percentiles of an empty histogram; all are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PercentileStats {
    /// Number of values.
    pub samples: u64,
    /// The 0.1th percentile.
    pub p0_1: u64,
    /// The 1st percentile.
    pub p1: u64,
    /// The 5th percentile.
    pub p5: u64,
    /// The 10th percentile.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// A chart of histograms; always empty.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }

    /// Ignores a histogram.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}
