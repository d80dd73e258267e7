//! Forwards calls to the leaders of partitions, so that simple clients can use any node.

pub(crate) mod execute;
pub(crate) mod format;
mod permissions;
mod records;
pub(crate) mod relay;
pub(crate) mod send;
