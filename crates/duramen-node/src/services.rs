//! The traits through which a node calls the layer above it.

use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_metadata::Topic;
use duramen_raft::{RaftGroup, StateMachine};
use duramen_types::{NodeId, TopicPartition};

use crate::local_node::open_replica::Attachments;

/// What the layer above runs on a node. The node calls it only through this trait.
pub trait Services: Send + Sync {
    /// Runs the background work. It does not return, and is dropped when the node stops.
    fn run(&self) -> Boxed<'_>;

    /// Prepares a replica that the node is about to open.
    fn prepare_replica(&self, id: TopicPartition, topic: &Topic) -> Box<dyn NewReplica + '_>;

    /// Whether the leadership of a topic's partitions may return from this node to another one.
    fn may_return_leadership(&self, topic: &Topic, to: NodeId) -> bool;

    /// Answers a call that another node has sent with [`crate::forward`].
    fn answer(&self, call: Bytes) -> Boxed<'_, Bytes>;
}

/// A replica that is being opened.
pub trait NewReplica: Send + Sync {
    /// Creates the state machine, if the replica's log has commands instead of records.
    fn machine(&self) -> Option<Box<dyn StateMachine>>;

    /// Creates what is kept for the replica, which is now open.
    fn attach(self: Box<Self>, group: &Arc<RaftGroup>) -> Attachments;
}
