//! Counts the rare branches that a simulation reaches. Without the feature `sim`, nothing is counted.

use std::sync::atomic::{AtomicU64, Ordering};

/// Defines the variants and their list together, so that no branch is missing in the list.
macro_rules! branches {
    ($(#[$doc:meta] $name:ident,)*) => {
        /// A branch that needs a large cluster, or a fault at the right moment.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rare {
            $(#[$doc] $name,)*
        }

        impl Rare {
            /// All branches.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

branches! {
    /// The pool closes a file to stay within its limit.
    PoolClosesFile,
    /// A leader finds that many replicas of its node are awake.
    NodeIsCrowded,
    /// A small entry waits because many are in flight.
    NodeIsBusy,
    /// Another thread writes the journal's next batch.
    JournalIsHandedOver,
    /// An election waits for others to end.
    ElectionWaits,
    /// Periodic work visits only some of the replicas.
    ScanTakesShare,
    /// A sender waits for room on a link.
    WindowIsFull,
    /// A leader asks a follower whether it needs old entries.
    EntriesAreOffered,
    /// A stream ends because it delays a trim.
    FollowerIsLeftBehind,
    /// A snapshot sends its state in parts.
    StateIsSentInParts,
    /// A snapshot sends the records of a compacted partition.
    SnapshotCarriesRecords,
    /// A start completes a trim that a crash has interrupted.
    TrimIsResumed,
    /// A node finds itself sick.
    NodeStepsAside,
    /// A replica with an exhausted disk trims without its leader.
    ReplicaTrimsAlone,
    /// Retention corrects an append time that is in the future.
    AppendTimeIsCorrected,
    /// The total retention reaches records that are not uploaded.
    RetentionPassesUploads,
    /// A node hands its tiered partitions over because its store fails.
    StoreIsGivenUp,
    /// A cold fetch ends where a restore has dropped the marker of an abort.
    AbortLacksMarker,
    /// A restore starts after objects that are gone.
    RestoreSkipsObjects,
    /// A cluster is finalized at a higher feature level.
    LevelIsRaised,
}

static COUNTS: [AtomicU64; Rare::ALL.len()] = [const { AtomicU64::new(0) }; Rare::ALL.len()];

impl Rare {
    /// Records that the branch is taken.
    #[inline]
    pub fn reach(self) {
        if cfg!(feature = "sim") {
            COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns how often this process has taken the branch.
    #[must_use]
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }
}
