//! Announces that this node is about to stop, and tells which other nodes are.

use duramen_types::NodeId;

use super::RaftHost;

impl RaftHost {
    /// From now on, this node campaigns last, and other nodes transfer no leadership to it.
    /// A transfer that is already in flight completes, because its leader cannot cancel it.
    pub fn announce_stop(&self) {
        self.condition.send_modify(|condition| condition.is_stopping = true);
    }

    /// Whether a node can be reached and has announced its stop.
    #[must_use]
    pub fn is_stopping(&self, node: NodeId) -> bool {
        if node == self.local.node {
            self.condition.borrow().is_stopping
        } else {
            self.links.is_stopping(node)
        }
    }
}
