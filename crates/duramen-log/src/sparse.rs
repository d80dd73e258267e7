//! The sparse index of a segment, which provides start positions for finding an index, offset or
//! timestamp.

use duramen_types::{LogIndex, Offset, Term, Timestamp};

use crate::format::index;

/// An entry for one frame in every few kilobytes. Term and payload checksum identify the frame even
/// if it is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SparseEntry {
    /// The frame's log index.
    pub(crate) index: LogIndex,
    /// Its base offset.
    pub(crate) offset: Offset,
    /// The position of the frame in the file, in bytes.
    pub(crate) position: u64,
    /// The largest record timestamp of all earlier frames in the segment.
    pub(crate) max_before: Timestamp,
    /// Its term.
    pub(crate) term: Term,
    /// The length of its payload in bytes.
    pub(crate) payload_len: u32,
    /// The checksum of its payload.
    pub(crate) payload_crc: u32,
}

/// What to search for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The frame with this index.
    Index(LogIndex),
    /// The data frame with this offset.
    Offset(Offset),
    /// The first frame whose largest timestamp is at or after this.
    Time(Timestamp),
}

impl Target {
    /// Whether the target cannot be before this entry. Entries for which this is true precede all
    /// others.
    fn is_at_or_after(self, entry: &SparseEntry) -> bool {
        match self {
            Self::Index(index) => entry.index <= index,
            Self::Offset(offset) => entry.offset <= offset,
            Self::Time(time) => entry.max_before < time,
        }
    }
}

/// Removes at least about half of the entries, where they are densest. The first one stays.
pub(crate) fn halve(entries: &mut Vec<SparseEntry>) {
    let Some(last) = entries.last() else { return };
    let distance = 2 * last.position / entries.len() as u64 + 1;
    // Keeps the first entry of each stretch of this length.
    entries.dedup_by_key(|entry| entry.position / distance);
    entries.shrink_to_fit();
}

/// Like [`seek`], over the encoded entries of an index file.
pub(crate) fn seek_encoded(entries: &[u8], target: Target) -> Option<u64> {
    search(entries.len() / index::ENTRY_BYTES, |at| index::decode_entry(entries, at), target)
}

/// Returns the position at which to start the search. The target cannot be before it. `None` if
/// there are no entries.
pub(crate) fn seek(entries: &[SparseEntry], target: Target) -> Option<u64> {
    search(entries.len(), |at| entries.get(at).copied(), target)
}

/// Finds the position of the last entry at or before the target, or else of the first entry.
fn search(count: usize, get: impl Fn(usize) -> Option<SparseEntry>, target: Target) -> Option<u64> {
    let (mut low, mut high) = (0, count);
    while low < high {
        let middle = low + (high - low) / 2;
        if target.is_at_or_after(&get(middle)?) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    get(low.saturating_sub(1)).map(|entry| entry.position)
}
