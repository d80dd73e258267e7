//! Errors of planning and decoding.

use duramen_types::{FeatureLevel, NodeId, PartitionId, TopicId};

use crate::config::{ConfigKey, InertKey};
use crate::limits::{NAME_BYTES_MAX, PARTITIONS_MAX, RESERVED_PREFIX};

/// Why a request cannot be turned into a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The cluster has no id yet.
    #[error("the cluster has not been formed yet")]
    NotFormed,
    /// The name is not allowed.
    #[error(
        "topic name {name:?} is not allowed: 1 to {NAME_BYTES_MAX} of the characters \
         A-Z a-z 0-9 . _ -, not \".\" or \"..\""
    )]
    InvalidName {
        /// The name.
        name: Box<str>,
    },
    /// The name is reserved.
    #[error("topic name {name:?} is not allowed: {RESERVED_PREFIX} is reserved")]
    ReservedName {
        /// The name.
        name: Box<str>,
    },
    /// The name is in use.
    #[error("topic {name:?} already exists")]
    TopicExists {
        /// The name.
        name: Box<str>,
        /// The id of the existing topic.
        topic: TopicId,
    },
    /// The topic does not exist.
    #[error("topic {name:?} does not exist")]
    UnknownTopic {
        /// The name.
        name: Box<str>,
    },
    /// The topic with this name has a different id.
    #[error("topic {name:?} was deleted and created again with id {current}")]
    TopicReplaced {
        /// The name.
        name: Box<str>,
        /// The id of the current topic.
        current: TopicId,
    },
    /// Too many partitions.
    #[error("a topic can have at most {PARTITIONS_MAX} partitions, not {asked}")]
    TooManyPartitions {
        /// The requested number.
        asked: u32,
    },
    /// The topic already has this many partitions. Partitions cannot be removed.
    #[error("the topic already has {present} partitions, so {asked} is not an increase")]
    PartitionsExist {
        /// The requested number.
        asked: u32,
        /// The topic's number of partitions.
        present: u32,
    },
    /// The client has chosen invalid nodes for a partition.
    #[error("invalid nodes for partition {partition}: {reason}")]
    Nodes {
        /// The partition.
        partition: PartitionId,
        /// The reason.
        reason: &'static str,
    },
    /// There are fewer nodes than requested replicas.
    #[error("{asked} replicas require {asked} nodes, but there are only {nodes}")]
    NotEnoughNodes {
        /// The requested number.
        asked: u32,
        /// The number of registered nodes.
        nodes: usize,
    },
    /// An internal topic would have fewer replicas than it needs.
    #[error("internal topics of this cluster have at least {least} replicas, not {asked}")]
    TooFewReplicas {
        /// The requested number.
        asked: u32,
        /// The smallest number that is allowed.
        least: u32,
    },
    /// The request needs a feature that some nodes may not have.
    #[error(
        "this needs feature level {needed} and the cluster is at {level}: upgrade all nodes, then \
         run `duramen cluster finalize`"
    )]
    LevelTooLow {
        /// The level that the request needs.
        needed: FeatureLevel,
        /// The cluster's level.
        level: FeatureLevel,
    },
    /// A node would have more replicas than its process may open files for.
    #[error(
        "node {node} would hold {replicas} replicas, including those for consumer groups, and can \
         open files for {replicas_max}: raise its limit of open files (ulimit -n, or LimitNOFILE \
         of its service) and restart it, add nodes, or ask for fewer partitions"
    )]
    NodeFull {
        /// The node.
        node: NodeId,
        /// The number of replicas that it would have.
        replicas: u64,
        /// The largest number of replicas that it can have.
        replicas_max: u64,
    },
    /// A key or value of the configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// Why a setting is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The key does not exist.
    #[error("unknown configuration key {key:?}{}", did_you_mean(*.nearest))]
    UnknownKey {
        /// The given key.
        key: Box<str>,
        /// The most similar key.
        nearest: Option<ConfigKey>,
    },
    /// The value cannot be parsed or is out of range.
    #[error("invalid value {value:?} of {key}: expected {}", .key.expected())]
    BadValue {
        /// The key.
        key: ConfigKey,
        /// The given value.
        value: Box<str>,
    },
    /// The value of a setting without an effect is invalid.
    #[error("invalid value {value:?} for {}: expected {}", .key.name, .key.expected())]
    BadInertValue {
        /// The setting.
        key: &'static InertKey,
        /// The given value.
        value: Box<str>,
    },
    /// The labels exceed [`label::BYTES_MAX`](duramen_types::label::BYTES_MAX).
    #[error("a topic may have {} bytes of labels", duramen_types::label::BYTES_MAX)]
    LabelsTooLarge,
    /// The node has no object store.
    #[error("remote.storage.enable needs an object store: start every node with --tier URL")]
    NoTier,
    /// Objects are never compacted.
    #[error("a topic cannot have both remote.storage.enable=true and cleanup.policy=compact")]
    TieredAndCompacted,
    /// The local retention exceeds the total retention.
    #[error("local.{total} is larger than {total}, which covers both tiers")]
    LocalAboveTotal {
        /// The key of the total retention.
        total: ConfigKey,
    },
    /// The tier would be switched off without the consent to delete its records.
    #[error(
        "switching remote.storage.enable off deletes the records in the object store: also set \
         remote.log.delete.on.disable=true, or pause uploads with remote.log.copy.disable=true"
    )]
    TierInUse,
    /// Records would have to be compacted before they may be.
    #[error("min.compaction.lag.ms {lag_ms_min} is larger than max.compaction.lag.ms {lag_ms_max}")]
    CompactionLags {
        /// The resulting value of `min.compaction.lag.ms`.
        lag_ms_min: u64,
        /// The resulting value of `max.compaction.lag.ms`.
        lag_ms_max: u64,
    },
}

fn did_you_mean(nearest: Option<ConfigKey>) -> String {
    nearest.map(|key| format!(", did you mean {key}?")).unwrap_or_default()
}

/// Why a command, outcome or snapshot cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a valid message.
    #[error("could not decode the metadata message")]
    Malformed(#[from] prost::DecodeError),
    /// Written by a newer version of Duramen.
    #[error("written by a newer version of Duramen, in format version {found}")]
    UnknownVersion {
        /// The version.
        found: u32,
    },
    /// A command, outcome or code of a newer version of Duramen.
    #[error("written by a newer version of Duramen: {what} is unknown")]
    Unknown {
        /// The unknown item.
        what: &'static str,
    },
    /// A field is missing or has an invalid value.
    #[error("{field} is missing or out of range")]
    Field {
        /// The field.
        field: &'static str,
    },
}
