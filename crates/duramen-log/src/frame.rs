//! Frames: the entries of the log, with a canonical header and a payload.

use bytes::Bytes;
use duramen_types::{LogIndex, NodeId, Offset, Term, Timestamp};

use crate::boundary::Boundary;
use crate::error::FrameFault;
use crate::format;
use crate::limits::{CANONICAL_HEADER_BYTES, GAP_RECORDS_MAX};

/// The kind of data in a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// Records for clients. The payload consists of one or more record batches.
    Data,
    /// An entry of the consensus layer without records. The log does not interpret the number,
    /// which distinguishes kinds of entries.
    Internal(u8),
    /// Stands for consecutive entries of one term that a rewrite has removed, and for their offsets.
    /// It has no payload. Its append time and chain hash are those of the last entry.
    Gap {
        /// The index after the last entry.
        end: LogIndex,
    },
}

/// A frame that a leader appends. The log sets the remaining header fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewFrame {
    /// The kind of data.
    pub kind: FrameKind,
    /// The leader's term. It must not be lower than that of the previous frame.
    pub term: Term,
    /// The leader.
    pub leader: NodeId,
    /// The log index. It must be the log's end index, and consecutive for further frames.
    pub index: LogIndex,
    /// The number of records in the payload; 0 for an internal frame.
    pub records: u32,
    /// The leader's time. If it is earlier than that of the previous frame, the frame starts a new
    /// segment.
    pub append_time: Timestamp,
    /// The largest record timestamp; [`Timestamp::MIN`] if there is none.
    pub max_timestamp: Timestamp,
    /// The payload, opaque to the log.
    pub payload: Bytes,
}

/// The canonical header, which is the same on every replica and never changes, and the description
/// of a compacted payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The kind of data.
    pub kind: FrameKind,
    /// The term of the leader that created the frame.
    pub term: Term,
    /// The leader that created the frame.
    pub leader: NodeId,
    /// The log index.
    pub index: LogIndex,
    /// The offset of the first record, which is the number of records before it.
    pub base_offset: Offset,
    /// The number of records.
    pub records: u32,
    /// The leader's time when it appended the frame. Never decreases within a segment.
    pub append_time: Timestamp,
    /// The largest record timestamp; [`Timestamp::MIN`] if there is none.
    pub max_timestamp: Timestamp,
    /// Length of the original payload in bytes.
    pub payload_len: u32,
    /// CRC-32 (IEEE) of the original payload.
    pub payload_crc: u32,
    /// The xxh3-64 hash of the previous chain hash and of this header up to this field. Two
    /// replicas with the same index and chain hash have the same history.
    pub chain: u64,
    /// Set if compaction has replaced the payload. The chain hash does not cover this.
    pub compacted: Option<PayloadSum>,
}

/// The length and the checksum of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadSum {
    /// The length in bytes.
    pub len: u32,
    /// CRC-32 (IEEE).
    pub crc: u32,
}

impl FrameHeader {
    /// Describes the payload that the frame has now.
    #[must_use]
    pub fn stored(&self) -> PayloadSum {
        self.compacted.unwrap_or(PayloadSum { len: self.payload_len, crc: self.payload_crc })
    }

    /// Encodes the canonical header, little-endian.
    #[must_use]
    pub fn encode(&self) -> [u8; CANONICAL_HEADER_BYTES] {
        format::frame::encode_canonical(self)
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// [`FrameFault`] if the length is not [`CANONICAL_HEADER_BYTES`] or the kind is unknown.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameFault> {
        let bytes = bytes.try_into().map_err(|_| FrameFault::Short)?;
        format::frame::decode_canonical(bytes)
    }

    /// The offset after the last record.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.base_offset.saturating_add(u64::from(self.records))
    }

    /// The index of the next frame.
    #[must_use]
    pub const fn end_index(&self) -> LogIndex {
        match self.kind {
            FrameKind::Gap { end } => end,
            FrameKind::Data | FrameKind::Internal(_) => self.index.saturating_add(1),
        }
    }

    /// Whether the frame contains records for clients, or is a gap that stands for some.
    #[must_use]
    pub fn is_data(&self) -> bool {
        self.kind == FrameKind::Data || (self.is_gap() && self.records > 0)
    }

    /// Whether the frame stands for removed entries.
    #[must_use]
    pub const fn is_gap(&self) -> bool {
        matches!(self.kind, FrameKind::Gap { .. })
    }

    /// Returns the gap that stands for this frame, unless it has too many records.
    pub(crate) fn to_gap(self) -> Option<Self> {
        (self.records <= GAP_RECORDS_MAX).then_some(Self {
            kind: FrameKind::Gap { end: self.end_index() },
            max_timestamp: Timestamp::MIN,
            payload_len: 0,
            payload_crc: 0,
            compacted: None,
            ..self
        })
    }

    /// Returns one gap for this gap and the next frame, if there can be one.
    pub(crate) fn joined(&self, next: &Self) -> Option<Self> {
        let records = self.records.checked_add(next.records).filter(|it| *it <= GAP_RECORDS_MAX)?;
        let (index, base_offset) = (self.index, self.base_offset);
        (next.is_gap() && next.term == self.term).then_some(Self {
            index,
            base_offset,
            records,
            ..*next
        })
    }

    /// Returns the part of a gap after a boundary within it.
    pub(crate) fn rest_of_gap(&self, from: &Boundary) -> Option<Self> {
        let passed = from.offset.get().checked_sub(self.base_offset.get())?;
        let records = self.records.checked_sub(u32::try_from(passed).ok()?)?;
        let is_within = self.index < from.index && from.index < self.end_index();
        is_within.then_some(Self { index: from.index, base_offset: from.offset, records, ..*self })
    }

    /// The size of the frame in a segment, including padding, in bytes.
    #[must_use]
    pub fn frame_bytes(&self) -> u64 {
        format::frame::frame_bytes(self.stored().len)
    }
}

/// A frame that was read. The payload may be a slice of a mapped segment, which it keeps alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The canonical header.
    pub header: FrameHeader,
    /// The payload. Its checksum was verified.
    pub payload: Bytes,
}

impl Frame {
    /// Checks a payload that has not been read from a segment.
    pub(crate) fn check_payload(&self) -> Result<(), FrameFault> {
        let PayloadSum { len, crc } = self.header.stored();
        if self.payload.len() != len as usize {
            return Err(FrameFault::PayloadLength);
        }
        if crc32fast::hash(&self.payload) == crc {
            Ok(())
        } else {
            Err(FrameFault::PayloadChecksum)
        }
    }
}

/// A frame that can be appended, new or received.
pub(crate) trait HasPayload {
    fn payload(&self) -> &Bytes;
}

impl HasPayload for NewFrame {
    fn payload(&self) -> &Bytes {
        &self.payload
    }
}

impl HasPayload for Frame {
    fn payload(&self) -> &Bytes {
        &self.payload
    }
}
