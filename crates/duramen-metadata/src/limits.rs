//! Limits and defaults of the metadata, with their reasons.

/// Maximum number of partitions per topic. A command that contains all of them fits into one frame
/// between nodes.
pub const PARTITIONS_MAX: u32 = 10_000;

/// Maximum length of a topic's name in bytes. With a partition number and a separator, it is a
/// valid file name.
pub const NAME_BYTES_MAX: usize = 249;

/// Prefix of internal topics.
pub const RESERVED_PREFIX: &str = "__duramen";

/// The topic that contains the shards of consumer groups.
pub const GROUPS_TOPIC: &str = "__duramen_groups";

/// The topic with the records of the schema registry.
pub const SCHEMAS_TOPIC: &str = "__duramen_schemas";

/// Number of shards for consumer groups. One Raft group per consumer group does not scale (NATS
/// failed at 3,000), but a fixed number has the same cost as sixteen partitions.
pub const GROUP_SHARDS: u32 = 16;

/// Maximum number of remembered deleted topics, so that nodes that were down can remove them.
pub const DELETED_TOPICS_MAX: usize = 10_000;

/// Maximum number of remembered replaced replicas, so that nodes that were down can remove their
/// files.
pub const REMOVED_REPLICAS_MAX: usize = 10_000;

/// Maximum number of remembered replaced incarnations of nodes, so that none of them can return.
pub const RETIRED_INCARNATIONS_MAX: usize = 10_000;

/// Partitions whose replicas a cluster changes by itself at the same time: enough to copy many
/// small ones in little time, and few enough that copying large ones does not slow down clients.
pub const REPLACEMENTS_MAX: usize = 4;

/// Maximum number of partitions whose preferred leader one command changes. It is then about 30 kB.
pub const PREFERRED_LEADERS_MAX: usize = 1_000;

/// Replacements under way at which the balancer starts no more. Its rate limit holds back large
/// partitions, so this may be more than [`REPLACEMENTS_MAX`].
pub(crate) const BALANCE_MOVES_MAX: usize = 8;

/// Distance of a node from the mean, in percent, above which the balancer starts.
pub(crate) const BALANCE_START_PERCENT: i128 = 10;

/// Distance at which it stops. It is smaller, so that a small change does not start it again.
pub(crate) const BALANCE_STOP_PERCENT: i128 = 5;

/// Distance from the mean, in bytes, that is never worth a move.
pub(crate) const BALANCE_SLACK_BYTES: i128 = 16 << 20;

/// The same in written bytes per second.
pub(crate) const BALANCE_SLACK_RATE: i128 = 1 << 20;

/// Default replication factor, if there are enough nodes.
pub const REPLICATION_FACTOR_DEFAULT: u32 = 3;

/// The end of valid producer ids, because Kafka clients use signed integers.
pub(crate) const PRODUCER_ID_END: u64 = i64::MAX as u64;

/// Length of a stored setting without an effect, in bytes. Kafka's tool for moving partitions lists
/// all partitions of a topic in such a setting.
pub(crate) const INERT_VALUE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of queues. All of them may read the same partition.
pub const QUEUES_MAX: usize = 20_000;

/// Maximum number of topics that one queue reads.
pub const QUEUE_TOPICS_MAX: usize = 256;

/// Maximum weight of a queue's topic.
pub const WEIGHT_MAX: u32 = 100;

/// Size of all labels in a cluster. Every node keeps them in memory, and every snapshot has them.
pub const LABELS_BYTES_MAX: usize = 64 << 20;
