//! A node of a cluster: its identity, its copy of the metadata, its replicas, and its part in the
//! cluster's membership and leadership.
//!
//! The node does not know what its replicas store. The layer above gives it [`Services`], and gets
//! a [`LocalNode`].

mod background;
mod bootstrap;
mod cluster;
mod error;
mod files;
mod identity;
mod leadership;
mod lifecycle;
pub mod limits;
mod local_node;
mod memory;
mod metadata;
pub mod metrics;
mod options;
mod peer_calls;
mod quarantine;
mod replicas;
mod services;
mod transport;

pub use bootstrap::identify;
pub use cluster::reports;
pub use error::{NodeError, with_causes};
pub use identity::{Founder, Identity, IdentityError, Phase, RECOVERY_MARKER, is_recovering};
pub use leadership::bounds;
pub use leadership::successors::is_caught_up;
pub use leadership::transfer::{ask_to_lead, hand_over, lead};
pub use lifecycle::{Lifecycle, NotServing, StartServices};
pub use local_node::failed_wait::FailedWait;
pub use local_node::free_space::FreeSpace;
pub use local_node::open_replica::{Attachments, OpenReplica};
pub use local_node::refresh::{catch_up, find_fresh, try_catch_up, wait_formed};
pub use local_node::replicas::LocalReplicas;
pub use local_node::scan::{Scan, Scanned};
pub use local_node::{
    LocalNode, RESTORED_SEGMENT_BYTES, is_restored_through_tier, metadata_log, partition_log,
};
pub use memory::MemoryBudget;
pub use metadata::{MetadataCopy, MetadataError, MetadataWriter, RecentChange};
pub use options::{NodeOptions, SecurityOptions};
pub use services::{NewReplica, Services};
pub use transport::{Unanswered, choose_node, forward, note_leader};
