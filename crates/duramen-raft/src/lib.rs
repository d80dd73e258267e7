//! openraft bound to the segment log: log storage, state machines, and many groups over one
//! network. The only crate that names openraft.
//!
//! - [`RaftHost`] holds all groups of a node; [`RaftGroup`] is one replica of one of them.
//! - A partition's Raft log *is* its data. [`duramen_partition`] knows
//!   what the entries mean, and describes how a replica calls it.
//! - A replica acknowledges an entry once the entry and everything before it are on its disk. An
//!   entry is committed once a majority has acknowledged it.
//!
//! Three rules are essential for safety, and each has a test: a leader does not resume its old term
//! after a restart; the saved state never exceeds the durable log end; a link
//! fails its requests when responses stop.

mod checkpoint;
mod checkpoints;
mod condition;
mod config;
mod disk_room;
mod elections;
mod entry;
mod fail_stop;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod group;
mod group_commit;
mod hard_state;
mod health;
mod host;
mod level;
pub mod limits;
mod liveness;
mod log_transfer;
mod machine;
mod membership;
pub mod metrics;
mod network;
mod registry;
mod replica;
mod runtime;
mod snapshot;
mod state_machine;
mod state_transfer;
mod store;
mod ticker;
mod tracker;
#[cfg(test)]
mod trials;
mod types;
mod version;
mod waiters;
mod wire;

pub use condition::Sickness;
pub use disk_room::{DiskRoom, keep_spare, release_spare};
pub use duramen_partition::{
    BatchId, BatchSummary, Batches, Check, Checksums, ClockState, Clocks, ClusterTime,
    CompactionError, CompactionPlan, CompactionRound, CompactionRules, Expiry, FetchedBatches,
    Hold, ProducerState, Progress, Proposal, QueueTrim, ReplayStart, Restored, StepDone,
    TrimTarget, tier,
};
pub use fail_stop::{FailStop, with_causes};
pub use group::{GroupStatus, ProposeError, Proposed, RaftGroup, check_entry_bytes};
pub use hard_state::{HardStateError, SavedVote, VoteStore};
pub use health::Copying;
pub use host::{
    FirstEntry, GroupOpenError, GroupSpec, HostError, LogEnd, OfflineReplica, RaftHost,
    SeenChanges, read_journal, read_state_machine,
};
pub use level::ClusterLevel;
pub use membership::{ChangeError, GroupMembers, ReplicaLag, TransferError};
pub use network::service::PeerHandler;
pub use network::{Loss, NodeIdentity};
pub use runtime::seed_elections;
pub use state_machine::{RestoreError, StateImage, StateMachine};
pub use types::{Applied, GroupId};

/// The log filter for openraft. It logs an error for each call that meets a closed group; only its
/// core reports why a group has failed.
pub const LIBRARY_LOG_FILTER: &str = "openraft=off,openraft::core::raft_core=error";
