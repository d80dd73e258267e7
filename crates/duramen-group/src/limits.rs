//! Limits of groups and the reasons for them.

/// Groups per shard. With sixteen shards, this is enough for every application of a cluster.
pub const GROUPS_MAX: usize = 100_000;

/// Members per group. Each change of a group requires a computation over all members.
pub const GROUP_MEMBERS_MAX: usize = 2_000;

/// Members of all groups of a shard. Each has a session and a stream at the coordinator.
pub const SHARD_MEMBERS_MAX: usize = 200_000;

/// Topics that a group reads.
pub const GROUP_TOPICS_MAX: usize = 10_000;

/// Partitions that a group reads. A target assignment with all of them fits into one log entry.
pub const GROUP_PARTITIONS_MAX: usize = 100_000;

/// Committed offsets per group.
pub const GROUP_OFFSETS_MAX: usize = 100_000;

/// Committed offsets of all groups of a shard, about two hundred megabytes.
pub const SHARD_OFFSETS_MAX: usize = 2_000_000;

/// Number of partitions that the groups of a shard read, including their topics and holders. The
/// coordinator rejects larger resolutions and targets before they are proposed. Applying a command
/// does not check this limit, because commands of earlier versions must have the same result.
pub const SHARD_PARTITIONS_MAX: usize = 4_000_000;

/// Size of the names and topics in one resolution of subscriptions, in bytes. The coordinator sends
/// the rest in further commands. This is a fraction of the largest log entry.
pub const RESOLUTION_BYTES_MAX: usize = 4 << 20;

/// Size of all text in a shard's groups, in bytes: names, ids, subscriptions, metadata of offsets.
pub const SHARD_TEXT_BYTES_MAX: usize = 256 << 20;

/// Length of the name of a group, member or instance in bytes, same as for topics.
pub const NAME_BYTES_MAX: usize = 249;

/// Length of a rack or client name in bytes.
pub const LABEL_BYTES_MAX: usize = 255;

/// Topic names per subscription. Patterns can match more topics.
pub const SUBSCRIBED_NAMES_MAX: usize = 1_000;

/// Topic names in all subscriptions of a group, counted for each member. Every change of the group
/// requires a comparison of all of them with the metadata. As with [`SHARD_PARTITIONS_MAX`], the
/// coordinator rejects requests before they are proposed.
pub const GROUP_NAMES_MAX: usize = 200_000;

/// Length of a pattern in bytes. The compiled pattern can be several times larger.
pub const PATTERN_BYTES_MAX: usize = 1_000;

/// Length of the metadata string of a committed offset in bytes, same as Kafka's default.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;

/// Shortest session timeout in milliseconds. With a shorter one, a brief network interruption would
/// look like a crash.
pub const SESSION_MS_MIN: u32 = 1_000;

/// Longest session timeout in milliseconds. After a crash, the member's partitions are not read for
/// this time.
pub const SESSION_MS_MAX: u32 = 30 * 60 * 1_000;

/// Longest revocation timeout in milliseconds.
pub const REVOCATION_MS_MAX: u32 = 60 * 60 * 1_000;

/// How long a new member of a classic group may take to join with the id that it was given. Clients
/// do this at once.
pub(crate) const INVITATION_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Visiting this many partitions, offsets or names takes a few milliseconds at most. Larger work
/// runs on a copy of the state.
pub(crate) const SMALL_WORK_ITEMS: usize = 10_000;

/// Pairs of a member and a class of topics that the uniform assignor considers completely, about
/// 30 MiB. With more, it considers a sample of each pattern's members.
pub(crate) const ASSIGN_EDGES_MAX: usize = 400_000;

/// Steps of the search for an optimal assignment, a fraction of a second. After that, the uniform
/// assignor only moves partitions directly between two members.
pub(crate) const ASSIGN_STEPS_MAX: usize = 20_000_000;

/// A partition is reported as stalled if a record has waited this many milliseconds without any
/// commit. Kafka's clients commit every five seconds by default.
pub(crate) const STALLED_AFTER_MS: u64 = 30_000;
