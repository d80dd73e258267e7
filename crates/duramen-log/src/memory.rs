//! The memory that all logs of a node share.
//!
//! A log never waits for this memory. It shrinks its own cache and index, and counts the frames
//! that wait for the disk, so that its caller can refuse further records.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::MAPPINGS_MAX;
use crate::mappings::MappingPool;

/// The sizes of a [`LogMemory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMemoryLimits {
    /// Frames of leaders that are not durable yet.
    pub proposed_bytes: u64,
    /// Frames of followers that are not durable yet.
    pub received_bytes: u64,
    /// The latest frames that are synced in their segments.
    pub cached_bytes: u64,
    /// The sparse indexes of active segments.
    pub index_bytes: u64,
    /// The page tables of mapped segments and index files.
    pub page_table_bytes: u64,
}

/// An amount that the logs of a node use together. By default, it has no limit.
#[derive(Debug)]
pub struct Share {
    used: AtomicU64,
    limit: AtomicU64,
}

impl Default for Share {
    fn default() -> Self {
        Self { used: AtomicU64::new(0), limit: AtomicU64::new(u64::MAX) }
    }
}

impl Share {
    /// The amount in use, which may exceed the limit.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// The amount that may be used.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Whether more than the limit is in use.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.used() > self.limit()
    }

    pub(crate) fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Counts an amount as used until the result is dropped, even beyond the limit.
    #[must_use]
    pub fn count(self: &Arc<Self>, amount: u64) -> Counted {
        self.used.fetch_add(amount, Ordering::Relaxed);
        Counted { share: Arc::clone(self), amount }
    }
}

/// A part of a [`Share`] that is in use.
#[derive(Debug)]
pub struct Counted {
    share: Arc<Share>,
    amount: u64,
}

impl Counted {
    pub(crate) fn set(&mut self, amount: u64) {
        if amount != self.amount {
            self.share.used.fetch_add(amount.wrapping_sub(self.amount), Ordering::Relaxed);
            self.amount = amount;
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The memory of all logs of a node. By default, it has no limits.
#[derive(Debug, Default)]
pub struct LogMemory {
    /// Bytes that leaders have appended and that are not durable yet.
    pub proposed: Arc<Share>,
    /// The same for followers. It is separate, so that neither role can starve the other.
    pub received: Arc<Share>,
    /// Bytes of cached frames that are synced in their segments.
    pub cached: Arc<Share>,
    /// Bytes of the sparse indexes of active segments.
    pub indexes: Arc<Share>,
    pub(crate) mapped_segments: Arc<MappingPool>,
    /// Segments must not displace index files, which are verified whenever they are mapped.
    pub(crate) mapped_indexes: Arc<MappingPool>,
}

impl LogMemory {
    /// Sets the limits. Each log follows them from its next use on.
    pub fn set_limits(&self, limits: LogMemoryLimits) {
        self.proposed.set_limit(limits.proposed_bytes);
        self.received.set_limit(limits.received_bytes);
        self.cached.set_limit(limits.cached_bytes);
        self.indexes.set_limit(limits.index_bytes);
        self.mapped_segments.set_limits(MAPPINGS_MAX / 2, limits.page_table_bytes / 2);
        self.mapped_indexes.set_limits(MAPPINGS_MAX / 2, limits.page_table_bytes / 2);
    }

    /// The number of mapped segments and index files.
    #[must_use]
    pub fn mappings(&self) -> u64 {
        self.mapped_segments.mappings.used() + self.mapped_indexes.mappings.used()
    }

    /// The size of their page tables once all of their pages have been read.
    #[must_use]
    pub fn page_table_bytes(&self) -> u64 {
        self.mapped_segments.page_tables.used() + self.mapped_indexes.page_tables.used()
    }
}
