//! The log of one replica on disk: append, sync, read, recover, trim, truncate and rewrite.
//!
//! A log is a directory of segment files that contain consecutive *frames*, one for each entry. The
//! caller defines the contents of an entry: this crate does not depend on Raft, Kafka or gRPC. All
//! functions are synchronous. Those that may access the disk are documented as such, so that the
//! caller can run them on a separate thread.
//!
//! ```text
//! log start <= replay start <= committed end <= log end
//! log start <= replay start <= durable end   <= log end        (ends are exclusive)
//! ```
//!
//! - A frame is readable as soon as it is appended, and durable after [`Log::sync`] returns. Until
//!   then, it may exist only in memory, where readers find it.
//! - A [`Journal`] makes small appends of many logs durable with one sync. Their frames reach the
//!   segments with the next sync of each log.
//! - Committed frames are never truncated. A [`Rewrite`] may replace their payloads, but never their
//!   canonical headers.
//! - The caller's state at the *replay start* summarizes all earlier entries. So a rewrite may
//!   replace these frames with *gaps*, each of which stands for a run of entries. A log with gaps is
//!   copied by an [`Import`], and not by appends.
//! - Damage at or below the durable index is corruption. It is reported and never truncated. Damage
//!   above it is a torn write, which is truncated when the log is opened.
//! - Only sealed, completely committed segments are mapped. Everything else is read from memory or
//!   with `pread`. Mappings are never used for writing.
//! - After the first failed write or sync, the log is poisoned until it is reopened. A full disk is
//!   an exception: the next sync retries the write.
//!
//! `docs/internals/format/log.md` describes the formats. Only the `format` modules access fields
//! by position.

mod boundary;
mod checked;
mod error;
mod format;
mod frame;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod journal;
mod limits;
mod log;
mod mappings;
mod memory;
mod meta;
#[cfg(any(test, feature = "model"))]
pub mod model;
mod options;
mod recovery;
mod report;
mod scan;
mod segment;
mod segment_id;
mod segment_writer;
mod sparse;
mod start;
mod tail;
#[cfg(test)]
mod tests;
mod verify;
mod window;

pub use error::{FrameFault, LogError, OpenError};
pub use frame::{Frame, FrameHeader, FrameKind, NewFrame, PayloadSum};
pub use journal::{Added, Batch, Committed, Journal, JournalContent, JournalError, JournalOwner};
pub use limits::{CANONICAL_HEADER_BYTES, FRAME_OVERHEAD_BYTES, JOURNAL_BYTES, STATE_BYTES_MAX};
pub use log::{Fate, Import, Log, Rewrite, Run, Runs};
pub use memory::{Counted, LogMemory, LogMemoryLimits, Share};
pub use options::{LogIdentity, LogOptions};
pub use report::{DamagedRange, Recovery, TornTail};
pub use segment::SegmentInfo;
pub use start::LogStart;
pub use verify::{
    FrameSight, Problem, ProblemClass, VerifyError, VerifyReport, dump_file, verify_dir,
};
