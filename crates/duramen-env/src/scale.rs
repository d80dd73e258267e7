//! Shrinks the thresholds and budgets of a node, so that a small test takes the paths of a large
//! cluster.

use std::num::NonZeroUsize;

/// The divisors of a node's limits. Limits of one kind shrink together, so their ratios still hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scale {
    /// Divides numbers of replicas, elections, entries and files.
    pub counts: NonZeroUsize,
    /// Divides the sizes of windows, buffers and caches.
    pub bytes: NonZeroUsize,
}

impl Scale {
    /// The scale of a real node.
    pub const FULL: Self = Self { counts: NonZeroUsize::MIN, bytes: NonZeroUsize::MIN };

    /// Returns a limit on a number of things, rounded up.
    #[must_use]
    pub const fn count(self, full: usize) -> usize {
        full.div_ceil(self.counts.get())
    }

    /// Returns a limit on memory, rounded up.
    #[must_use]
    pub const fn size(self, full: usize) -> usize {
        full.div_ceil(self.bytes.get())
    }

    /// Returns a limit on stored bytes, rounded up.
    #[must_use]
    pub const fn length(self, full: u64) -> u64 {
        full.div_ceil(self.bytes.get() as u64)
    }
}

impl Default for Scale {
    fn default() -> Self {
        Self::FULL
    }
}
