//! The options with which a broker is started.

use std::time::Duration;

use duramen_group::Assignor;
use duramen_node::NodeOptions;

/// The options of a broker.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The options of the node itself.
    pub node: NodeOptions,
    /// The options of consumer groups.
    pub groups: GroupOptions,
    /// Bytes per second that compaction reads; 0 pauses it on this node.
    pub compaction_bytes_per_second: u64,
}

/// The options of the consumer groups that a node coordinates.
#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    /// How long the first rebalance of an empty group of Kafka clients waits for more members.
    pub initial_delay: Duration,
    /// A group without members and commits is deleted after this time; [`Duration::MAX`] for never.
    pub retention: Duration,
    /// Number of consumer group shards if this node creates them; `None` for the default.
    pub shards: Option<u32>,
    /// Computes the assignments of the groups that this node coordinates.
    pub assignor: &'static dyn Assignor,
}
