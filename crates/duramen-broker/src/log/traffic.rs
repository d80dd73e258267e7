//! Counts the traffic of clients in one replica.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Totals since the replica was opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Records that were accepted for appending.
    pub produced_records: u64,
    /// The size of their batches.
    pub produced_bytes: u64,
    /// The size of the batches that fetches returned.
    pub read_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    produced_records: AtomicU64,
    produced_bytes: AtomicU64,
    read_bytes: AtomicU64,
}

impl TrafficCounters {
    pub(crate) fn add_produced(&self, records: u32, bytes: usize) {
        self.produced_records.fetch_add(records.into(), Relaxed);
        self.produced_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn add_read(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn get(&self) -> Traffic {
        Traffic {
            produced_records: self.produced_records.load(Relaxed),
            produced_bytes: self.produced_bytes.load(Relaxed),
            read_bytes: self.read_bytes.load(Relaxed),
        }
    }
}
