//! Converts between log frames and Raft entries.

use duramen_log::{Frame, FrameKind};
pub(crate) use duramen_partition::kinds::{
    BLANK, COMMAND, COMPACT, LEDGER, LOG_START, MEMBERSHIP, REJECTED, RESTORED, TIER, TRANSACTION,
};
use duramen_types::LogIndex;

use crate::types::{Entry, LogPayload, log_id};
use crate::version::NewerVersion;
use crate::wire::{self, WireError};

/// Encodes a frame kind for messages between nodes: 0 is data or a gap, other values are internal
/// kinds plus one.
pub(crate) fn kind_to_wire(kind: FrameKind) -> u32 {
    match kind {
        FrameKind::Data | FrameKind::Gap { .. } => 0,
        FrameKind::Internal(kind) => u32::from(kind) + 1,
    }
}

/// The inverse of [`kind_to_wire`].
pub(crate) fn kind_from_wire(kind: u32, gap_end: Option<u64>) -> Option<FrameKind> {
    match (kind.checked_sub(1), gap_end) {
        (None, None) => Some(FrameKind::Data),
        (None, Some(end)) => Some(FrameKind::Gap { end: LogIndex::new(end) }),
        (Some(kind), None) => u8::try_from(kind).ok().map(FrameKind::Internal),
        (Some(_), Some(_)) => None,
    }
}

/// Whether applying a frame requires its payload and not only its header.
pub(crate) fn apply_needs_payload(kind: FrameKind) -> bool {
    matches!(kind, FrameKind::Internal(MEMBERSHIP | COMMAND | LOG_START | TIER))
}

/// Converts a frame to an entry.
pub(crate) fn from_frame(frame: Frame) -> Result<Entry, WireError> {
    let payload = match frame.header.kind {
        FrameKind::Internal(BLANK) => LogPayload::Blank,
        FrameKind::Internal(MEMBERSHIP) => {
            LogPayload::Membership(wire::decode_membership(&frame.payload)?)
        }
        FrameKind::Data
        | FrameKind::Internal(
            COMMAND | LOG_START | REJECTED | LEDGER | RESTORED | COMPACT | TRANSACTION | TIER,
        ) => LogPayload::Stored,
        FrameKind::Internal(kind) => return Err(NewerVersion::of_entry(kind).into()),
        FrameKind::Gap { .. } => return Err(WireError::Invalid { part: "frame kind" }),
    };
    let id = log_id(frame.header.term, frame.header.index);
    Ok(Entry { log_id: id, payload, frame: Some(frame) })
}
