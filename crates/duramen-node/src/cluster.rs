//! This node as a member of its cluster, and the work of the node that leads the metadata.

pub(crate) mod balance;
pub(crate) mod clock;
pub(crate) mod join;
pub(crate) mod locate;
pub(crate) mod ready;
pub(crate) mod replication;
pub mod reports;
pub(crate) mod stopping;
pub(crate) mod voters;
