//! Limits the number and the size of a node's mappings. Linux allows a process only 65,530 of them,
//! and cannot reclaim their page tables.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_env::panics::lock;

use crate::checked::Checked;
use crate::limits::{PAGE_TABLE_BYTES, PAGE_TABLE_SPAN_BYTES};
use crate::memory::{Counted, Share};

/// Keeps mappings between their uses, and releases the oldest ones to make room. A mapping counts
/// until its last slice is dropped, so slow readers cannot exceed the limits.
#[derive(Debug, Default)]
pub(crate) struct MappingPool {
    pub(crate) mappings: Arc<Share>,
    pub(crate) page_tables: Arc<Share>,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    by_age: BTreeMap<u64, Mapping>,
    next_key: u64,
}

/// Mapped bytes with their verified ranges.
#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    pub(crate) bytes: Bytes,
    pub(crate) checked: Arc<Checked>,
}

impl MappingPool {
    pub(crate) fn set_limits(&self, mappings: u64, page_table_bytes: u64) {
        self.mappings.set_limit(mappings);
        self.page_tables.set_limit(page_table_bytes);
    }

    /// Adds a new mapping. Returns `None` if it is too large, or if readers hold all the room.
    pub(crate) fn keep(self: &Arc<Self>, bytes: Bytes) -> Option<PooledMapping> {
        let table_bytes = (bytes.len() as u64).div_ceil(PAGE_TABLE_SPAN_BYTES) * PAGE_TABLE_BYTES;
        let others_max = self.page_tables.limit().checked_sub(table_bytes)?;
        let mut kept = lock(&self.kept);
        while self.mappings.used() >= self.mappings.limit() || self.page_tables.used() > others_max
        {
            let oldest = kept.by_age.pop_first()?;
            // Unmapping takes time, in which other readers need the lock.
            drop(kept);
            drop(oldest);
            kept = lock(&self.kept);
        }
        let counted = [self.mappings.count(1), self.page_tables.count(table_bytes)];
        let bytes = Bytes::from_owner(CountedBytes { bytes, _counted: counted });
        let key = kept.next_key;
        kept.next_key += 1;
        kept.by_age.insert(key, Mapping { bytes, checked: Arc::default() });
        Some(PooledMapping { pool: Arc::clone(self), key })
    }
}

/// Refers to a mapping in a pool, and releases it when it is dropped.
#[derive(Debug)]
pub(crate) struct PooledMapping {
    pool: Arc<MappingPool>,
    key: u64,
}

impl PooledMapping {
    /// Returns the mapping, unless the pool has released it.
    pub(crate) fn get(&self) -> Option<Mapping> {
        lock(&self.pool.kept).by_age.get(&self.key).cloned()
    }
}

impl Drop for PooledMapping {
    fn drop(&mut self) {
        // The binding delays the unmapping until the lock is released.
        let _mapping = lock(&self.pool.kept).by_age.remove(&self.key);
    }
}

struct CountedBytes {
    bytes: Bytes,
    _counted: [Counted; 2],
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
