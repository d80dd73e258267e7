//! Finds the leaders of partitions, and moves leaderships.

pub mod bounds;
pub(crate) mod preferred;
pub(crate) mod successors;
pub(crate) mod transfer;
