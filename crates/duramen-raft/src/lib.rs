//! openraft bound to the segment log: log storage, state machines, and many groups over one
//! network. The only crate that names openraft.
//!
//! - [`RaftHost`] holds all groups of a node; [`RaftGroup`] is one replica of one of them.
//! - A partition's Raft log *is* its data: there is no second write.
//! - A replica acknowledges an entry once the entry and everything before it are on its disk. An
//!   entry is committed once a majority has acknowledged it.
//!
//! Three rules are essential for safety, and each has a test: a leader does not resume its old term
//! after a restart; the applied and committed indexes never exceed the durable log end; an append
//! stream ends itself when responses stop.

mod append;
mod checkpoint;
mod checkpoints;
mod compaction;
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
mod host;
pub mod kinds;
mod ledgers;
mod level;
pub mod limits;
mod liveness;
mod log_transfer;
mod machine;
mod membership;
pub mod metrics;
mod network;
mod partition;
mod producers;
mod progress;
mod proposal;
mod registry;
mod replica;
mod runtime;
mod seam;
mod snapshot;
mod state;
mod state_machine;
mod state_transfer;
mod store;
mod ticker;
mod time;
mod tracker;
mod transactions;
#[cfg(test)]
mod trials;
mod types;
mod version;
mod wire;

pub use append::{NewEntry, Tracking};
pub use compaction::{
    Compacted, CompactionError, CompactionPlan, CompactionRound, CompactionRules, ReplayStart,
    StepDone,
};
pub use disk_room::{DiskRoom, keep_spare, release_spare};
pub use fail_stop::FailStop;
pub use group::{GroupStatus, ProposeError, Proposed, RaftGroup, check_entry_bytes};
pub use hard_state::{HardStateError, SavedVote, VoteStore};
pub use host::{
    GroupOpenError, GroupSpec, HostError, LogEnd, OfflineReplica, RaftHost, SeenChanges,
    read_journal,
};
pub use ledgers::{Hold, QueueTrim};
pub use level::ClusterLevel;
pub use membership::{ChangeError, GroupMembers, ReplicaLag, TransferError};
pub use network::service::PeerHandler;
pub use network::{Loss, NodeIdentity};
pub use partition::{Checksums, Expiry, FetchedBatches, TrimTarget};
pub use producers::{BatchId, Check};
pub use progress::Progress;
pub use proposal::{BatchSummary, Batches, ProducerRun, Proposal, Restored};
pub use runtime::seed_elections;
pub use seam::{Partition, ReplicatedLog};
pub use state::{FrameError, PartitionState};
pub use state_machine::{RestoreError, StateImage, StateMachine};
pub use time::{ClockState, Clocks, ClusterTime};
pub use transactions::ProducerState;
pub use types::{Applied, GroupId};
