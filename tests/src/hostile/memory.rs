//! The memory of nodes over time, without mapped files.

use std::fmt;

use crate::campaign::Figures;
use crate::processes::{Node, Outcome};

/// In the last third of a run, a node may use this many times the memory of the second third. By then
/// its caches are full, so more growth is a leak.
const GROWTH_MAX: f64 = 1.25;

/// Minimum number of samples for judging growth: half an hour's worth.
const LOOKS_MIN: usize = 3_600;

/// Samples of each node's memory, in bytes.
#[derive(Clone, Debug)]
pub(super) struct Memory {
    nodes: Vec<Vec<u64>>,
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.nodes.iter().filter_map(|looks| looks.last());
        let last: Vec<_> = last.map(|bytes| format!("{} MiB", bytes >> 20)).collect();
        f.write_str(&last.join(", "))
    }
}

impl Memory {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes: vec![Vec::new(); nodes] }
    }

    /// Records the memory that the nodes use now.
    pub(super) fn look(&mut self, nodes: &[Node]) -> Outcome {
        for (looks, node) in self.nodes.iter_mut().zip(nodes) {
            looks.push(node.anonymous_bytes()?);
        }
        Ok(())
    }

    /// Returns a finding if a node's memory exceeded `bytes_max` or kept growing.
    pub(super) fn finding(&self, bytes_max: u64) -> Option<String> {
        let peak = self.peak();
        if peak > bytes_max {
            return Some(format!("a node used {} MiB", peak >> 20));
        }
        let growth = self.nodes.iter().filter_map(|looks| growth(looks)).fold(0.0, f64::max);
        (growth > GROWTH_MAX).then(|| format!("a node's memory grew {growth:.2} times"))
    }

    fn peak(&self) -> u64 {
        self.nodes.iter().flatten().copied().max().unwrap_or(0)
    }

    /// Adds the memory of the node that used most at the end.
    pub(super) fn report(&self, figures: &mut Figures) {
        let most = self.nodes.iter().max_by_key(|looks| looks.last());
        let first = most.and_then(|looks| looks.first()).copied().unwrap_or(0);
        let last = most.and_then(|looks| looks.last()).copied().unwrap_or(0);
        figures
            .set("memory_first_mb", first >> 20)
            .set("memory_peak_mb", self.peak() >> 20)
            .set("memory_last_mb", last >> 20);
    }
}

/// Returns the median of the last third relative to that of the second third, unless the run was too
/// short.
fn growth(looks: &[u64]) -> Option<f64> {
    if looks.len() < LOOKS_MIN {
        return None;
    }
    let third = looks.len() / 3;
    let median = |looks: &[u64]| {
        let mut sorted = looks.to_vec();
        sorted.sort_unstable();
        let kib = sorted.get(sorted.len() / 2)? >> 10;
        Some(f64::from(u32::try_from(kib).unwrap_or(u32::MAX)))
    };
    Some(median(&looks[2 * third..])? / median(&looks[third..2 * third])?.max(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_found_in_long_runs_only() {
        let run = |looks: u64, per_look: u64| {
            let bytes = (0..looks).map(|look| (100 << 20) + look * per_look).collect();
            Memory { nodes: vec![vec![1; 10], bytes] }.finding(1 << 30)
        };
        assert_eq!(run(7_200, 0), None);
        assert_eq!(run(3_000, 64 << 10), None);
        assert!(run(7_200, 64 << 10).is_some_and(|found| found.contains("grew")));
        assert!(run(7_200, 1 << 20).is_some_and(|found| found.contains("used")));
    }
}
