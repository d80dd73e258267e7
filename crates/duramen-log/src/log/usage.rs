//! Counts a log's part of the node's memory, and shrinks it while the node has too little.

use std::sync::Arc;

use super::{Log, State};
use crate::limits::{INDEX_ENTRIES_KEPT, TAIL_BYTES_KEPT};
use crate::memory::{Counted, LogMemory};
use crate::sparse::{self, SparseEntry};

/// In which role a replica appends frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
}

/// What one log uses of a [`LogMemory`].
#[derive(Debug)]
pub(super) struct Usage {
    pub(super) memory: Arc<LogMemory>,
    /// The role of the last append. All pending frames are counted for it.
    role: Role,
    pending: Counted,
    cached: Counted,
    index: Counted,
}

impl Usage {
    pub(super) fn new(memory: Arc<LogMemory>) -> Self {
        Self {
            role: Role::Follower,
            pending: memory.received.count(0),
            cached: memory.cached.count(0),
            index: memory.indexes.count(0),
            memory,
        }
    }

    pub(super) fn set_role(&mut self, role: Role) {
        if role != self.role {
            self.role = role;
            self.pending = match role {
                Role::Leader => self.memory.proposed.count(0),
                Role::Follower => self.memory.received.count(0),
            };
        }
    }
}

impl Log {
    /// Makes the log use the memory of a node. Until then, only its options limit it.
    pub fn set_memory(&self, memory: Arc<LogMemory>) {
        let mut state = self.state();
        state.usage = Usage::new(memory);
        state.fit_memory();
    }

    /// The memory that the log shares with others.
    #[must_use]
    pub fn memory(&self) -> Arc<LogMemory> {
        Arc::clone(&self.state().usage.memory)
    }

    /// Whether a leader should let the disk catch up before it appends more: this log has many
    /// unsynced bytes, or it has some while the memory of the node's leaders is almost full.
    #[must_use]
    pub fn is_disk_behind(&self) -> bool {
        let state = self.state();
        let proposed = &state.usage.memory.proposed;
        let is_node_behind = proposed.used() > proposed.limit() / 4 * 3;
        state.unsynced_bytes() > state.options.inflight_bytes_max / 2
            || (is_node_behind && state.pending_bytes() > 0)
    }
}

impl State {
    /// Must follow each change of the frames in memory, or of their durability.
    pub(super) fn fit_memory(&mut self) {
        self.usage.pending.set(self.pending_bytes());
        self.fit_cache();
        self.fit_index();
    }

    pub(super) const fn unsynced_bytes(&self) -> u64 {
        self.appended_bytes.saturating_sub(self.synced_bytes)
    }

    /// The bytes that are durable neither in a segment nor in the journal. Frames in the journal
    /// must not hold back appends, because their segments may not be synced for seconds.
    fn pending_bytes(&self) -> u64 {
        // The counts of bytes include truncated frames.
        if self.durable_end.max(self.journaled.durable_end) >= self.end.index {
            return 0;
        }
        self.appended_bytes.saturating_sub(self.synced_bytes.max(self.journaled.durable_bytes))
    }

    fn fit_cache(&mut self) {
        loop {
            let bytes = self.cache.bytes().saturating_sub(self.unsynced_bytes());
            self.usage.cached.set(bytes);
            let must_shrink = bytes > TAIL_BYTES_KEPT && self.usage.memory.cached.is_exceeded();
            if !must_shrink || !self.cache.evict_oldest(self.durable_end) {
                return;
            }
        }
    }

    fn fit_index(&mut self) {
        // In a damaged segment, readers need the entry after each invalid frame.
        let Some(active) = self.segments.back_mut().filter(|it| !it.sealed && !it.damaged) else {
            self.usage.index.set(0);
            return;
        };
        let entries = &mut active.summary.sparse;
        loop {
            self.usage.index.set((entries.capacity() * size_of::<SparseEntry>()) as u64);
            if entries.len() <= INDEX_ENTRIES_KEPT || !self.usage.memory.indexes.is_exceeded() {
                return;
            }
            sparse::halve(entries);
        }
    }
}
