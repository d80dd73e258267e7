//! The node as the broker's calls see it: with the guard that authorizes them.

mod partitions;
mod permissions;

pub(crate) use self::partitions::{ResolvedPartition, shown};

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use duramen_node::LocalNode;

use super::authorize::Guard;

/// A node that belongs to a running cluster, and the guard of its clients' calls.
#[derive(Debug)]
pub(crate) struct ServingNode {
    pub(super) node: Arc<LocalNode>,
    pub(crate) guard: Arc<Guard>,
    /// The highest index of the metadata for which this node has waited for all others.
    pub(crate) awaited_index: AtomicU64,
}

impl Deref for ServingNode {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.node
    }
}
