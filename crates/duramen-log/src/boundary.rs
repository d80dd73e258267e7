//! The summary of the log before a position, which the next frame must continue.

use bytes::Bytes;
use duramen_types::{LogIndex, Offset, Term, Timestamp};

use crate::error::FrameFault;
use crate::format::frame::{chain_after, check_gap};
use crate::frame::{FrameHeader, FrameKind, NewFrame};

/// The summary of all frames before a log index.
///
/// Invariant: if two replicas have equal boundaries, they have equal histories, except for a
/// collision of the 64-bit chain hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Boundary {
    /// The index of the next frame.
    pub(crate) index: LogIndex,
    /// The base offset of the next frame.
    pub(crate) offset: Offset,
    /// The term of the previous frame, if there is one.
    pub(crate) term: Option<Term>,
    /// The chain hash of the previous frame; 0 at the origin.
    pub(crate) chain: u64,
    /// The append time of the previous frame.
    pub(crate) append_time: Timestamp,
}

impl Boundary {
    /// The boundary before the first frame of a new log.
    pub(crate) const ORIGIN: Self = Self {
        index: LogIndex::ZERO,
        offset: Offset::ZERO,
        term: None,
        chain: 0,
        append_time: Timestamp::MIN,
    };

    /// Returns the boundary after a frame, without checking the frame's header.
    pub(crate) fn after(header: &FrameHeader) -> Self {
        Self {
            index: header.end_index(),
            offset: header.end_offset(),
            term: Some(header.term),
            chain: header.chain,
            append_time: header.append_time,
        }
    }

    /// Creates the header of a new frame at this boundary.
    pub(crate) fn stamp(&self, new: &NewFrame, payload_crc: u32) -> FrameHeader {
        let mut header = FrameHeader {
            kind: new.kind,
            term: new.term,
            leader: new.leader,
            index: new.index,
            base_offset: self.offset,
            records: new.records,
            append_time: new.append_time,
            max_timestamp: new.max_timestamp,
            payload_len: payload_len(&new.payload),
            payload_crc,
            chain: 0,
            compacted: None,
        };
        header.chain = chain_after(self.chain, &header);
        header
    }

    /// Checks that a frame continues the log at this boundary. Returns the boundary after the
    /// frame. The chain hash of a gap cannot be checked, but the next frame depends on it.
    pub(crate) fn follow(&self, header: &FrameHeader) -> Result<Self, FrameFault> {
        if header.index != self.index {
            return Err(FrameFault::Index { found: header.index, expected: self.index });
        }
        if header.base_offset != self.offset
            || header.base_offset.checked_add(u64::from(header.records)).is_none()
        {
            return Err(FrameFault::Offset { found: header.base_offset, expected: self.offset });
        }
        self.check_order(header)?;
        if header.is_gap() {
            check_gap(header)?;
        } else if self.knows_chain() && header.chain != chain_after(self.chain, header) {
            return Err(FrameFault::Chain);
        }
        Ok(Self::after(header))
    }

    /// The frame before the first segment is unknown if that segment's head was lost. The head that
    /// recovery writes then has neither its term nor its chain hash.
    fn knows_chain(&self) -> bool {
        self.term.is_some() || self.chain != 0 || self.index == LogIndex::ZERO
    }

    /// Checks the rules that also apply to new frames: terms never decrease, and internal frames
    /// contain no records.
    pub(crate) fn check_order(&self, header: &FrameHeader) -> Result<(), FrameFault> {
        if self.term.is_some_and(|term| header.term < term) {
            return Err(FrameFault::Term { found: header.term });
        }
        if matches!(header.kind, FrameKind::Internal(_)) && header.records != 0 {
            return Err(FrameFault::InternalRecords);
        }
        Ok(())
    }
}

/// Returns the length as stored in the header. The caller has checked the limit.
fn payload_len(payload: &Bytes) -> u32 {
    u32::try_from(payload.len()).unwrap_or(u32::MAX)
}
