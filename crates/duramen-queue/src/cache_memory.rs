//! The memory that the dispatchers of a node share for their opened batches.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Memory that a partition may use even if the others have almost filled the cache.
const RESERVED_BYTES: usize = 1 << 20;

/// Counts the cached batches of all partitions of a node. By default, it has no limit.
#[derive(Debug)]
pub struct CacheMemory {
    pub(crate) used: AtomicUsize,
    bytes_max: usize,
}

impl Default for CacheMemory {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl CacheMemory {
    /// Creates a cache of this size.
    #[must_use]
    pub const fn new(bytes_max: usize) -> Self {
        Self { used: AtomicUsize::new(0), bytes_max }
    }

    /// Whether a partition that holds this many bytes must discard some. The last fifth of the cache
    /// is for partitions that hold little.
    pub(crate) fn must_shrink(&self, bytes: usize) -> bool {
        let most = if bytes > RESERVED_BYTES { self.bytes_max / 5 * 4 } else { self.bytes_max };
        self.used.load(Ordering::Relaxed) > most
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_partitions_shrink_last() {
        let cache = CacheMemory::new(100 << 20);
        for (used, expected) in [(80, [false, false]), (81, [false, true]), (101, [true, true])] {
            cache.used.store(used << 20, Ordering::Relaxed);
            assert_eq!([1, 2 << 20].map(|bytes| cache.must_shrink(bytes)), expected);
        }
    }
}
