//! The state of a segment file during recovery.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use duramen_env::DiskFile;
use duramen_types::LogIndex;

use crate::error::FrameFault;
use crate::format::index::IndexHead;
use crate::format::segment::{self, SEGMENT_HEAD_BYTES, SegmentHead};
use crate::limits::SCAN_CHUNK_BYTES;
use crate::scan::{BadSpot, ScanOutcome};
use crate::segment::{SegmentFile, Summary};
use crate::segment_id::SegmentId;

/// A segment file during recovery.
pub(super) struct Piece {
    pub(super) first_index: LogIndex,
    pub(super) file: Arc<SegmentFile>,
    pub(super) id: Option<SegmentId>,
    pub(super) summary: Summary,
    pub(super) bad_spots: Vec<BadSpot>,
    pub(super) head_fault: bool,
    /// Whether the scan found a compacted frame.
    pub(super) compacted: bool,
    pub(super) nonzero_end: u64,
    /// Whether there is a later segment or the index marks this one as sealed.
    pub(super) sealed: bool,
    /// Whether a valid index describes the whole segment, so that it was not scanned.
    pub(super) trusted: bool,
    pub(super) damaged: bool,
}

impl Piece {
    /// The end of the data in the file, exclusive.
    pub(super) fn bytes_end(&self) -> u64 {
        self.nonzero_end.max(self.summary.bytes)
    }

    /// Like `bytes_end`, but without the segment's head, for the comparison with the in-flight
    /// limit.
    pub(super) fn frame_bytes(&self) -> u64 {
        self.bytes_end().saturating_sub(SEGMENT_HEAD_BYTES as u64)
    }

    /// The position of the first frame that may not have been synced. `None` if all frames were
    /// synced, or if an invalid frame among them must be kept unchanged.
    pub(super) fn unproven(&self, durable_end: LogIndex) -> Option<u64> {
        if self.summary.end.index <= durable_end {
            return None;
        }
        let known = self.summary.sparse.partition_point(|entry| entry.index <= durable_end);
        let entry = known.checked_sub(1).and_then(|last| self.summary.sparse.get(last));
        let from = match entry {
            Some(entry) if self.summary.base.index < durable_end => entry.position,
            _ => 0,
        };
        let is_sound = self.bad_spots.iter().all(|spot| spot.position < from);
        is_sound.then_some(from)
    }

    /// Creates the state of a segment that is described by its index.
    pub(super) fn trusted(
        first_index: LogIndex,
        file: Arc<SegmentFile>,
        index: &IndexHead,
    ) -> Self {
        Self {
            first_index,
            file,
            id: Some(index.id),
            summary: summary_of(index),
            bad_spots: Vec::new(),
            head_fault: false,
            compacted: false,
            nonzero_end: 0,
            sealed: true,
            trusted: true,
            damaged: false,
        }
    }

    /// Creates the state of a segment that was scanned.
    pub(super) fn scanned(
        first_index: LogIndex,
        file: Arc<SegmentFile>,
        outcome: ScanOutcome,
        sealed: bool,
    ) -> Self {
        Self {
            first_index,
            file,
            id: outcome.id,
            summary: outcome.summary,
            bad_spots: outcome.bad_spots,
            head_fault: outcome.head_fault.is_some(),
            compacted: outcome.compacted,
            nonzero_end: outcome.nonzero_end,
            sealed,
            trusted: false,
            damaged: false,
        }
    }
}

/// Records, in the previous segment, that frames between two segments are missing.
pub(super) fn note_gap(pieces: &mut [Piece], due: LogIndex, found: LogIndex) {
    if found <= due {
        return;
    }
    let open = pieces
        .iter_mut()
        .rev()
        .find_map(|piece| piece.bad_spots.last_mut().filter(|spot| spot.next.is_none()));
    if let Some(spot) = open {
        spot.next = Some(found);
    } else if let Some(piece) = pieces.last_mut() {
        piece.bad_spots.push(missing(due, found, piece.summary.bytes));
    }
}

/// Creates the record of missing frames.
pub(super) fn missing(index: LogIndex, next: LogIndex, position: u64) -> BadSpot {
    let fault = FrameFault::Missing;
    BadSpot { index, next: Some(next), position, fault, is_damage: false }
}

/// Creates a segment's summary from its index.
pub(super) fn summary_of(index: &IndexHead) -> Summary {
    Summary {
        base: index.base,
        end: index.end,
        bytes: index.bytes,
        internal_bytes: index.internal_bytes,
        first_append_time: index.first_append_time,
        max_timestamp: index.max_timestamp,
        terms: index.terms.clone(),
        sparse: Vec::new(),
    }
}

/// Rewrites existing bytes.
pub(super) fn rewrite(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let mut position = range.start;
    let mut buffer = Vec::new();
    while position < range.end {
        let len = usize::try_from(range.end - position).unwrap_or(usize::MAX);
        buffer.resize(len.min(SCAN_CHUNK_BYTES), 0);
        let read = file.read_at(&mut buffer, position)?;
        if read == 0 {
            break;
        }
        file.write_at(buffer.get(..read).unwrap_or_default(), position)?;
        position += read as u64;
    }
    Ok(())
}

/// Reads a segment's head.
pub(super) fn read_head(file: &dyn DiskFile) -> Result<SegmentHead, FrameFault> {
    let mut bytes = [0; SEGMENT_HEAD_BYTES];
    let read = file.read_at(&mut bytes, 0).map_err(|_| FrameFault::Unreadable)?;
    segment::decode(bytes.get(..read).unwrap_or_default())
}
