//! How far a replica has applied its log, as readers see it.

use duramen_types::{LogIndex, Offset, Term};

/// The progress of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// One past the last index applied.
    pub applied_end: LogIndex,
    /// End offset of the last applied entry.
    pub high_watermark: Offset,
    /// The first offset of the oldest transaction without a committed marker, or else the high
    /// watermark. It is never below the log start.
    pub last_stable_offset: Offset,
    /// Term of the last applied entry. A leader may serve once this is its own term: then it has
    /// applied everything that earlier leaders committed.
    pub leader_term: Term,
    /// Offset of the first record kept.
    pub log_start_offset: Offset,
}
