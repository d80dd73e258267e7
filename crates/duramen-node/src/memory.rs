//! Divides the memory of a node among its buffers and caches.
//!
//! The shares are fixed, so no use can wait for memory that another one holds. What they leave is
//! for the state of replicas and features, and for the allocator.

use duramen_env::Scale;
use duramen_log::{JOURNAL_BYTES, LogMemoryLimits};
use duramen_net::MemoryLimits;
use duramen_net::limits::{CLIENT_BYTES_MAX, CLIENT_BYTES_MIN, UNREAD_BYTES};

const MIB: usize = 1 << 20;

/// The memory that a node may use. By default, every share has its full size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    bytes: usize,
    scale: Scale,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(Self::FULL_BYTES)
    }
}

impl MemoryBudget {
    /// The smallest budget. Its shares just hold the largest request.
    pub const BYTES_MIN: usize = 512 * MIB;

    /// The shares grow up to this budget. Further memory is more useful as page cache.
    const FULL_BYTES: usize = 2_048 * MIB;

    /// Creates a budget of at least [`Self::BYTES_MIN`].
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { bytes: bytes.max(Self::BYTES_MIN), scale: Scale::FULL }
    }

    /// Shrinks the shares.
    #[must_use]
    pub const fn at_scale(self, scale: Scale) -> Self {
        Self { scale, ..self }
    }

    /// The size of the whole budget.
    #[must_use]
    pub const fn bytes(self) -> usize {
        self.bytes
    }

    /// Returns a share in whole MiB, given its sizes in the smallest and in the full budget.
    fn share(self, smallest: usize, full: usize) -> usize {
        let extra = self.bytes.min(Self::FULL_BYTES) - Self::BYTES_MIN;
        let growth = (full - smallest) / MIB * extra / (Self::FULL_BYTES - Self::BYTES_MIN) * MIB;
        self.scale.size(smallest + growth)
    }

    /// The memory for the requests and responses of clients.
    #[must_use]
    pub fn clients(self) -> MemoryLimits {
        MemoryLimits {
            node_bytes: self.share(CLIENT_BYTES_MIN, CLIENT_BYTES_MAX),
            unread_bytes: self.share(8 * MIB, UNREAD_BYTES),
            ..MemoryLimits::default()
        }
    }

    /// The memory for records that this node has accepted as a leader, until they are committed and
    /// on its own disk.
    #[must_use]
    pub fn write_bytes(self) -> usize {
        self.share(72 * MIB, 256 * MIB)
    }

    /// The memory of the logs.
    #[must_use]
    pub fn logs(self) -> LogMemoryLimits {
        LogMemoryLimits {
            proposed_bytes: self.write_bytes() as u64,
            received_bytes: self.share(64 * MIB, 192 * MIB) as u64,
            cached_bytes: self.share(32 * MIB, 256 * MIB) as u64,
            // These two grow with the data, so they have no full size.
            index_bytes: self.scale.length(self.bytes as u64 / 64),
            page_table_bytes: self.scale.length(self.bytes as u64 / 64),
        }
    }

    /// The memory for requests that other nodes have not answered.
    #[must_use]
    pub fn link_bytes(self) -> usize {
        self.share(64 * MIB, 128 * MIB)
    }

    /// The size of a new journal, whose frames are also in memory.
    #[must_use]
    pub fn journal_bytes(self) -> u64 {
        JOURNAL_BYTES.min((self.bytes / 32 / MIB * MIB) as u64)
    }

    /// The memory for batches that queues keep for deliveries.
    #[must_use]
    pub fn queue_cache_bytes(self) -> usize {
        self.share(24 * MIB, 160 * MIB)
    }

    /// The memory for calls that wait for the dispatcher of a queue.
    #[must_use]
    pub fn queue_call_bytes(self) -> usize {
        self.share(16 * MIB, 64 * MIB)
    }

    /// The memory for the messages of queues without a topic.
    #[must_use]
    pub fn exclusive_queue_bytes(self) -> usize {
        self.share(24 * MIB, 256 * MIB)
    }

    /// The memory for the keys of a round of compaction.
    #[must_use]
    pub fn compaction_bytes(self) -> usize {
        self.share(16 * MIB, 120 * MIB)
    }

    /// The memory for data that was read from the tier.
    #[must_use]
    pub fn tier_cache_bytes(self) -> u64 {
        self.share(16 * MIB, 72 * MIB) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_a_seventh_for_links_and_state() {
        for mebibytes in [0, 512, 513, 1_000, 1_706, 2_048, 1 << 20] {
            let budget = MemoryBudget::new(mebibytes * MIB);
            let logs = budget.logs();
            let of_features = budget.clients().node_bytes
                + budget.clients().unread_bytes
                + budget.queue_cache_bytes()
                + budget.queue_call_bytes()
                + budget.exclusive_queue_bytes()
                + budget.compaction_bytes();
            let of_storage = logs.proposed_bytes
                + logs.received_bytes
                + logs.cached_bytes
                + logs.index_bytes
                + logs.page_table_bytes
                + budget.journal_bytes()
                + budget.tier_cache_bytes();
            let shares = of_features as u64 + of_storage;
            assert!(shares <= budget.bytes() as u64 / 7 * 6, "{budget:?}");
            let with_links = shares + budget.link_bytes() as u64;
            assert!(with_links <= budget.bytes() as u64 / 12 * 11, "{budget:?}");
        }
    }
}
