//! The kinds of frames. All groups share one table, so that no number is used twice.
//!
//! | kind                  | payload                                   | records |
//! |-----------------------|-------------------------------------------|---------|
//! | data                  | record batches, back to back              | ≥ 1     |
//! | internal, `BLANK`     | empty: a new leader's first entry         | 0       |
//! | internal, `MEMBERSHIP`| `duramen.internal.v1.Membership`          | 0       |
//! | internal, `COMMAND`   | a command of the group's state machine    | 0       |
//! | internal, `LOG_START` | log index below which to trim, u64 LE     | 0       |
//! | internal, `REJECTED`  | empty: a proposal whose batches did not   | 0       |
//! |                       | continue their producers' sequences, or   |         |
//! |                       | that expected another end of the log      |         |
//! | internal, `LEDGER`    | changes of the ledgers of queues          | 0       |
//! | internal, `RESTORED`  | empty: all earlier producers are unknown  | 0       |
//! | internal, `COMPACT`   | `duramen.internal.v1.CompactionPlan`      | 0       |
//! | internal,             | a step of a transaction that needs no     | 0       |
//! | `TRANSACTION`         | marker                                    |         |
//! | internal, `TIER`      | a change of the tier's list of objects    | 0       |
//! | data                  | empty: offsets that a restore skips       | ≥ 1     |
//! | gap                   | empty: entries that compaction has        | any     |
//! |                       | removed; never an entry of Raft           |         |

use bytes::Bytes;
use duramen_types::LogIndex;

/// A new leader's first entry.
pub const BLANK: u8 = 0;
/// The voters and learners.
pub const MEMBERSHIP: u8 = 1;
/// A command of a state machine.
pub const COMMAND: u8 = 2;
/// A new log start.
pub const LOG_START: u8 = 3;
/// A proposal that has no effect.
pub const REJECTED: u8 = 4;
/// Changes of the ledgers.
pub const LEDGER: u8 = 5;
/// The end of a restore.
pub const RESTORED: u8 = 6;
/// A plan of compaction.
pub const COMPACT: u8 = 7;
/// A step of a transaction.
pub const TRANSACTION: u8 = 17;
/// A change of the tier's list.
pub const TIER: u8 = 18;

/// Encodes the payload of a `LOG_START` frame.
#[must_use]
pub fn encode_log_start(index: LogIndex) -> Bytes {
    Bytes::copy_from_slice(&index.get().to_le_bytes())
}

/// Decodes the payload of a `LOG_START` frame.
#[must_use]
pub fn decode_log_start(payload: &[u8]) -> Option<LogIndex> {
    payload.try_into().ok().map(|bytes| LogIndex::new(u64::from_le_bytes(bytes)))
}
