//! Forwards calls to the leaders of partitions, so that simple clients can use any node.

pub(crate) mod format;
pub(crate) mod send;
pub(crate) mod values;
