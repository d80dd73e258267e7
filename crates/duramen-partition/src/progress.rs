//! How far a replica has applied its log, as readers see it.

use std::ops::Range;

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
    /// Offset of the first record kept, on disk or in the tier.
    pub log_start_offset: Offset,
    /// Offset of the first record on this replica's disk.
    pub local_start_offset: Offset,
    /// Offset of the first record in the tier.
    pub tier_start_offset: Offset,
    /// The end of the applied list of the tier.
    pub tier_end_offset: Offset,
}

impl Progress {
    /// The offsets in the tier.
    #[inline]
    #[must_use]
    pub const fn tier(&self) -> Range<Offset> {
        self.tier_start_offset..self.tier_end_offset
    }

    /// The first record on disk or in the tier. Unlike the log start, it may lie before a gap.
    #[must_use]
    pub fn first_stored_offset(&self) -> Offset {
        if self.tier().is_empty() {
            self.log_start_offset
        } else {
            self.log_start_offset.min(self.tier_start_offset)
        }
    }

    /// Whether a record is kept, but only in the tier.
    #[inline]
    #[must_use]
    pub fn is_cold(&self, offset: Offset) -> bool {
        (self.log_start_offset..self.local_start_offset).contains(&offset)
    }

    /// Sets what the disk and the tier hold. The tier counts only if it reaches the local log.
    #[inline]
    pub fn set_stored(&mut self, local_start: Offset, tier: Range<Offset>) {
        debug_assert!(tier.start <= tier.end, "the tier ends before its start: {tier:?}");
        self.log_start_offset =
            if tier.end >= local_start { tier.start.min(local_start) } else { local_start };
        self.local_start_offset = local_start;
        (self.tier_start_offset, self.tier_end_offset) = (tier.start, tier.end);
    }
}
