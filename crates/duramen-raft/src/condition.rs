//! The condition of a node, which its replicas and the other nodes take into account.

use crate::DiskRoom;

/// What limits the work that a node accepts. The default limits nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeCondition {
    pub(crate) room: DiskRoom,
    /// The node is about to stop. It still replicates and votes, but does not want to lead.
    pub(crate) is_stopping: bool,
}
