//! Duramen's numbers and ids: one newtype for each kind, with arithmetic only.
//!
//! Every number that crosses a crate boundary has its own type, so that a [`LogIndex`] cannot be
//! passed where an [`Offset`] is expected. This crate does no I/O and depends on no other crate of
//! the workspace.

#[cfg(feature = "durations")]
mod duration;
mod error_kind;
mod id;
pub mod label;
mod level;
mod name_kind;
mod number;
mod plural;
pub mod reset;
#[cfg(feature = "durations")]
mod size;
#[cfg(feature = "durations")]
pub mod time;
mod timestamp;

#[cfg(feature = "durations")]
pub use duration::{describe_duration, explain_duration, parse_duration, parse_stored_duration};
pub use error_kind::ErrorKind;
pub use id::{ClusterId, TopicId, TopicPartition};
pub use level::FeatureLevel;
pub use name_kind::NameKind;
pub use number::{
    LedgerEntry, LedgerId, LogIndex, MetadataIndex, NodeId, Offset, PartitionId, ProducerEpoch,
    ProducerId, QueueId, ReplicaId, Sequence, Term,
};
pub use plural::plural;
#[cfg(feature = "durations")]
pub use size::parse_size;
pub use timestamp::Timestamp;
