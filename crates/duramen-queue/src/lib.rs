//! Queues: shares the records of a partition among workers as messages that are leased, retried,
//! delayed and dead-lettered. This crate has no clock and does no I/O of its own.
//!
//! - [`Ledgers`] is the replicated state: the open messages of each queue, and the outputs that are
//!   not sent yet. Every replica derives it from the ledger entries in the partition's log.
//! - [`Dispatcher`] exists only on the leader and makes all decisions. Each of its rounds returns
//!   one ledger entry, and the replies that may be sent after that entry is committed.
//!
//! ```text
//! not examined ─┬─ filtered, duplicate or expired ────────▶ ended
//!               ├─ delayed ───────────────────────────────▶ waiting ─── due ──▶ ready
//!               └─ otherwise ─────────────────────────────▶ ready
//! ready ────────┬─ delivered ─────────────────────────────▶ leased    deliveries + 1
//!               └─ forwarded ─────────────────────────────▶ ended
//! leased ───────┬─ done ──────────────────────────────────▶ ended
//!               ├─ released ──────────────────────────────▶ ready
//!               ├─ retry, or the lease expires ───────────▶ waiting   failures + 1
//!               ├─ deferred ──────────────────────────────▶ deferred ─ recalled ▶ leased
//!               └─ rejected, or too many failures ────────▶ dead
//! dead ─────────┬─ redriven ──────────────────────────────▶ ready     failures = 0
//!               └─ dropped ───────────────────────────────▶ ended
//! ```

mod backup;
mod cache_memory;
mod call;
mod dispatcher;
mod duplicate_marks;
mod error;
mod filter;
mod format;
pub mod headers;
mod history;
pub mod keys;
mod ledger;
mod ledgers;
pub mod limits;
mod memory;
mod offset_map;
mod outbox;
mod partition;
mod policy;
mod polled_backlog;
mod private;
mod queue;
mod records;
mod report;
mod round;
mod routes;
mod routing;
mod sender;
mod session_call;
mod sessions;
pub mod spelling;
#[cfg(test)]
mod tests;

pub use backup::{ExportSource, ExportedPage, ImportTarget, PageError, PageOutline};
pub use cache_memory::CacheMemory;
pub use call::{
    Call, Carry, Commit, Delivery, DeliveryId, Demand, Extras, Fate, NewState, Outcome, Output,
    Passed, Peek, Reply, Series, Settled, Settlement, Standing, Take, Taken, Ticket, WorkerReply,
};
pub use dispatcher::{Decisions, Definitions, Dispatcher};
pub use error::{DecodeError, QueueError, ReadError};
pub use filter::Filter;
pub use format::{DeadCause, End, Job, JobAction, JobState, Resend, Rule, Selection};
pub use history::{Event, History};
pub use ledger::Totals;
pub use ledgers::{Ledgers, Needed};
pub use memory::MemoryQueue;
pub use partition::{Admission, Destination, Now, Partition, Sponsor, StoredBatches};
pub use policy::{DELIVERY_SETTINGS, NODE_SETTINGS, Policy, SETTINGS, Setting, Start};
pub use report::{Counted, Explanation, Length, Page, Peeked, Reason, Status, Summary};
pub use routes::{Candidate, Hop, Routes, Selected, Transfer};
pub use sender::{SendOutcome, Sending};
pub use session_call::{
    Accept, Granted, SessionAction, SessionCall, SessionLock, SessionReply, Step,
};
