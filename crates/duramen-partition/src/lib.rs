//! What the entries of a partition mean: producers, transactions, the ledgers of queues, retention,
//! compaction and time. This crate does not know how entries are replicated.
//!
//! A replica owns the log, a [`PartitionState`] and the lock around that state. It uses this crate
//! as follows:
//!
//! | when the replica | it calls |
//! |---|---|
//! | leads, and gets a [`Proposal`] | [`Partition::entry_for`], and appends the [`NewEntry`] |
//! | has appended an entry | [`PartitionState::appended`] or [`PartitionState::appended_runs`] |
//! | has applied entries | [`PartitionState::advance`], and publishes its [`Progress`] |
//! | saves its state | [`PartitionState::to_wire`] |
//! | starts, or truncates its log | [`PartitionState::from_wire`], and passes the later frames again |
//! | serves a reader, or plans a deletion | the other methods of [`Partition`] |
//!
//! In the other direction, a [`Partition`] sees only the trait [`ReplicatedLog`].
//!
//! The state depends only on the appended frames and on how far they are committed, so every replica
//! derives the same one.

mod append;
mod compaction;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod kinds;
mod ledgers;
pub mod limits;
mod partition;
mod producers;
mod progress;
mod proposal;
mod replicated_log;
mod state;
pub mod tier;
mod time;
mod transactions;

// These appear in the methods of `Partition`.
pub use duramen_queue::{Ledgers, StoredBatches};
pub use duramen_transaction::{AbortedRanges, PartitionTransactions};

pub use self::append::{NewEntry, Tracking};
pub use self::compaction::{
    Compacted, CompactionError, CompactionPlan, CompactionRound, CompactionRules, ReplayStart,
    StepDone,
};
pub use self::ledgers::{Hold, QueueTrim};
pub use self::partition::{Checksums, Expiry, FetchedBatches, TrimTarget};
pub use self::producers::{BatchId, Check};
pub use self::progress::Progress;
pub use self::proposal::{BatchSummary, Batches, ProducerRun, Proposal, Restored};
pub use self::replicated_log::{Partition, ReplicatedLog};
pub use self::state::{FrameError, PartitionState};
pub use self::time::{ClockState, Clocks, ClusterTime};
pub use self::transactions::ProducerState;
