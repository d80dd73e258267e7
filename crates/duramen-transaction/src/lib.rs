//! Transactions: two-phase commit as pure state machines, without I/O, clock or randomness.
//!
//! The [`Coordinator`] of a transactional id gives each transaction a number and stores its
//! participants and its verdict. A participant is a partition ([`PartitionTransactions`]) or a
//! shard of consumer groups ([`StagedOffsets`]).
//!
//! ```text
//! coordinator  Idle ──Add──▶ Open ──End, Abort, Init──▶ Ending ──Finish──▶ Idle
//!                             │ number                    │ verdict   ▲ all have stored it
//!                             ▼                           ▼           │
//! participant               Begin ──▶ writes ──────────▶ End ─────────┘
//! ```
//!
//! Invariants:
//! - A participant accepts writes only between `Begin` and `End`.
//! - A participant begins only transactions that list it, so it always receives their verdict.
//! - A verdict is stored before it is sent, and never changes.
//! - `Begin` and `End` name the number. A late or repeated one has no effect on other transactions.

mod coordinator;
mod error;
pub mod format;
pub mod limits;
mod offsets;
mod participant;
mod partition;
#[cfg(test)]
mod tests;
mod transaction;

pub use coordinator::{Action, Coordinator, Ongoing, Reply, Session};
pub use error::TransactionError;
pub use offsets::{StagedOffset, StagedOffsets};
pub use partition::{AbortedRange, AbortedRanges, PartitionTransactions};
pub use transaction::{Producer, Step, Transaction, TransactionalId, Verdict};
