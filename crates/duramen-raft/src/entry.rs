//! Converts between log frames and Raft entries, and defines the kinds of frames.
//!
//! | kind                  | payload                                   | records |
//! |-----------------------|-------------------------------------------|---------|
//! | data                  | record batches, back to back              | ≥ 1     |
//! | internal, `BLANK`     | empty: a new leader's first entry         | 0       |
//! | internal, `MEMBERSHIP`| `duramen.internal.v1.Membership`          | 0       |
//! | internal, `COMMAND`   | a command of the group's state machine    | 0       |
//! | internal, `LOG_START` | log index below which to trim, u64 LE     | 0       |
//! | internal, `REJECTED`  | empty: a proposal whose batches did not   | 0       |
//! |                       | continue their producers' sequences       |         |
//! | internal, `LEDGER`    | changes of the ledgers of queues          | 0       |
//! | internal, `RESTORED`  | empty: all earlier producers are unknown  | 0       |
//! | internal, `COMPACT`   | `duramen.internal.v1.CompactionPlan`      | 0       |
//! | internal,             | a step of a transaction that needs no     | 0       |
//! | `TRANSACTION`         | marker                                    |         |
//! | data                  | empty: offsets that a restore skips       | ≥ 1     |
//! | gap                   | empty: entries that compaction has        | any     |
//! |                       | removed; never an entry of Raft           |         |

use bytes::Bytes;
use duramen_log::{Frame, FrameKind};
use duramen_record::empty_batch;
use duramen_types::LogIndex;

use crate::types::{Entry, LogPayload, log_id};
use crate::version::NewerVersion;
use crate::wire::{self, WireError};

pub(crate) const BLANK: u8 = 0;
pub(crate) const MEMBERSHIP: u8 = 1;
pub(crate) const COMMAND: u8 = 2;
pub(crate) const LOG_START: u8 = 3;
pub(crate) const REJECTED: u8 = 4;
pub(crate) const LEDGER: u8 = 5;
pub(crate) const RESTORED: u8 = 6;
pub(crate) const COMPACT: u8 = 7;
pub(crate) const TRANSACTION: u8 = 17;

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
    matches!(kind, FrameKind::Internal(MEMBERSHIP | COMMAND | LOG_START))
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
            COMMAND | LOG_START | REJECTED | LEDGER | RESTORED | COMPACT | TRANSACTION,
        ) => LogPayload::Stored,
        FrameKind::Internal(kind) => return Err(NewerVersion::of_entry(kind).into()),
        FrameKind::Gap { .. } => return Err(WireError::Invalid { part: "frame kind" }),
    };
    let id = log_id(frame.header.term, frame.header.index);
    Ok(Entry { log_id: id, payload, frame: Some(frame) })
}

/// Returns the batches of a data frame. A gap appears as one batch without records.
pub(crate) fn batches_of(Frame { header, payload }: Frame) -> Bytes {
    if !header.is_gap() {
        return payload;
    }
    // The log limits the offsets of a gap, and its term has fitted into the removed batches.
    empty_batch(header.base_offset, header.records, header.term).unwrap_or_default()
}

/// Encodes the payload of a `LOG_START` frame.
pub(crate) fn encode_log_start(index: LogIndex) -> Bytes {
    Bytes::copy_from_slice(&index.get().to_le_bytes())
}

/// Decodes the payload of a `LOG_START` frame.
pub(crate) fn decode_log_start(payload: &[u8]) -> Option<LogIndex> {
    payload.try_into().ok().map(|bytes| LogIndex::new(u64::from_le_bytes(bytes)))
}
