//! The outcomes of commands, which are the same on every node.

use duramen_auth::AccessError;
use duramen_topology::TopologyError;
use duramen_types::{
    ClusterId, FeatureLevel, NodeId, PartitionId, ProducerId, QueueId, ReplicaId, TopicId,
};

use crate::limits::{LABELS_BYTES_MAX, QUEUE_TOPICS_MAX, QUEUES_MAX};

/// The outcome of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The cluster has this id, now or by an earlier attempt.
    ClusterFormed {
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// The node is registered.
    NodeRegistered {
        /// The previous incarnation if it was different. It is now retired.
        previous: Option<ReplicaId>,
    },
    /// The topic exists, now or by an earlier attempt.
    TopicCreated {
        /// The topic's id.
        topic: TopicId,
    },
    /// The settings are changed.
    TopicAltered {
        /// The topic's id.
        topic: TopicId,
    },
    /// The topic is deleted, now or by an earlier attempt.
    TopicDeleted {
        /// The topic's id.
        topic: TopicId,
    },
    /// The marks or the preferred leaders are set.
    MarksSet {
        /// The number of skipped entries, for example because their topics were deleted.
        unknown: u32,
    },
    /// The replacement is in the requested state, now or by an earlier attempt.
    ReplacementSet {
        /// The first new replica, or the first old one if there is none.
        replica: ReplicaId,
    },
    /// `count` producer ids from `first` on are allocated to the caller.
    ProducersAllocated {
        /// The first id.
        first: ProducerId,
        /// The number of ids.
        count: u64,
    },
    /// The cluster has this feature level, now or by an earlier attempt.
    LevelFinalized {
        /// The level.
        level: FeatureLevel,
    },
    /// The step of a node's removal is done, now or by an earlier attempt.
    NodeRemoved {
        /// The node.
        node: NodeId,
    },
    /// The queue is created, changed or deleted, now or by an earlier attempt.
    QueueChanged {
        /// The queue's id.
        queue: QueueId,
    },
    /// The users, API keys, ACLs or quotas are changed, now or by an earlier attempt.
    AccessChanged,
    /// The balancer is paused or resumed, or a label of the cluster was set.
    ClusterChanged,
    /// The topology is changed, now or by an earlier attempt.
    TopologyChanged,
    /// Nothing was changed.
    Refused(Refusal),
}

/// Why a command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The cluster has no id yet.
    #[error("the cluster has not been formed yet")]
    NotFormed,
    /// The cluster has a different id.
    #[error("the cluster was already formed with id {cluster}")]
    AlreadyFormed {
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// A node id or incarnation is zero.
    #[error("node ids and incarnations start at 1")]
    InvalidNode,
    /// Another node has the same incarnation, probably because its data directory was copied.
    #[error("node {node} has the same incarnation; its data directory may have been copied")]
    IncarnationInUse {
        /// The other node.
        node: NodeId,
    },
    /// The incarnation was replaced by a later one.
    #[error("a later incarnation has replaced this one; the data directory is outdated")]
    IncarnationRetired,
    /// The name is in use.
    #[error("the topic already exists")]
    TopicExists {
        /// The id of the existing topic.
        topic: TopicId,
    },
    /// The id belongs or belonged to another topic.
    #[error("the topic id was used before")]
    TopicIdUsed,
    /// The topic does not exist.
    #[error("the topic does not exist")]
    UnknownTopic,
    /// The topic with this name has a different id.
    #[error("the topic was deleted and created again with id {current}")]
    TopicReplaced {
        /// The id of the current topic.
        current: TopicId,
    },
    /// A replica is placed on a node that does not exist.
    #[error("node {node} does not exist")]
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// A partition has no replicas, or several with the same node or id; or the number of
    /// partitions is invalid.
    #[error("invalid placement of partition {partition}")]
    BadPlacement {
        /// The partition.
        partition: PartitionId,
    },
    /// There are not enough producer ids left.
    #[error("not enough producer ids are left")]
    ProducersExhausted,
    /// The old replica does not exist: its topic was deleted, or it was already replaced.
    #[error("the partition has no replica {replica}")]
    UnknownReplica {
        /// The replica.
        replica: ReplicaId,
    },
    /// Another replica of the partition is being replaced.
    #[error("another replica of the partition is already being replaced by replica {replica}")]
    ReplacementUnderWay {
        /// The new replica of that replacement.
        replica: ReplicaId,
    },
    /// The new replica's id was used before, or its node already has a replica of the partition.
    #[error("the id of the new replica was used before, or its node already has a replica")]
    BadReplacement,
    /// The replacement does not exist; it may have been cancelled or superseded.
    #[error("the replacement does not exist")]
    NoReplacement,
    /// The new replica may already vote, so the replacement cannot be cancelled.
    #[error("the new replica may already vote, so the replacement cannot be cancelled")]
    ReplacementPromoting,
    /// All other nodes are being removed already.
    #[error("the last node of a cluster cannot be removed")]
    LastNode,
    /// The node still has replicas, or a topic needs it for its number of replicas.
    #[error("node {node} still has replicas")]
    NodeInUse {
        /// The node.
        node: NodeId,
    },
    /// The name is in use.
    #[error("the queue already exists")]
    QueueExists,
    /// The queue does not exist.
    #[error("the queue does not exist")]
    UnknownQueue,
    /// There would be too many queues, or too many topics in one.
    #[error(
        "a cluster has at most {QUEUES_MAX} queues of at most {QUEUE_TOPICS_MAX} topics each, and a queue with sessions reads one topic"
    )]
    QueueLimit,
    /// The labels of a topic, of a queue or of the cluster would be too large.
    #[error(
        "labels may have {} bytes per topic or queue, and {LABELS_BYTES_MAX} in a cluster; from feature \
         level 14, a queue's rules may have {} more",
        duramen_types::label::BYTES_MAX,
        duramen_types::label::RULES_BYTES_MAX
    )]
    LabelLimit,
    /// A change of users, API keys, ACLs or quotas is invalid.
    #[error(transparent)]
    Access(AccessError),
    /// A change of the topology is invalid.
    #[error(transparent)]
    Topology(#[from] TopologyError),
}
