//! Feature levels: the commands, log entries and files that all nodes of a cluster support.

use std::fmt;

/// A version of Duramen's formats.
///
/// Each node supports all levels up to the newest one of its version. The cluster's level is stored
/// in its metadata. A node must not write commands, log entries or files of a higher level, because
/// nodes with an earlier version could not read them.
///
/// | level | allows |
/// |---|---|
/// | 0 | Everything that the first release reads. A node or a cluster without a level is at 0. |
/// | 1 | Kafka's consumer groups, added partitions, deleted records, removed nodes. |
/// | 2 | Queues, and calls that a node forwards to a leader. |
/// | 3 | Users, API keys, ACLs and quotas. |
/// | 4 | Balancing, preferred leaders, external addresses, restored partitions, recovery. |
/// | 5 | Compacted topics and transactions. |
/// | 6 | Labels, the history of nodes, and commits with outputs. |
/// | 7 | Removed entries, the journal, owners of dead letters, names with colons, any Avro default. |
/// | 8 | Kafka's other topic settings, large batches, follower reads, registry modes, kept offsets. |
/// | 9 | The topology of AMQP, queues in memory, and priorities, lengths and consumers of queues. |
/// | 10 | Series of a key, unlimited deliveries, labels of the cluster, and Pub/Sub's projects, push and schemas. |
///
/// A new cluster has the newest level that all its founders support. Only `duramen cluster
/// finalize` raises the level of an existing cluster. The level never falls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// The level of the first release, which has no feature levels.
    pub const BASE: Self = Self(0);
    /// The level that adds Kafka's consumer groups.
    pub const ONE: Self = Self(1);
    /// The level that adds queues.
    pub const TWO: Self = Self(2);
    /// The level that adds users and permissions.
    pub const THREE: Self = Self(3);
    /// The level that adds balancing, restoring and recovery.
    pub const FOUR: Self = Self(4);
    /// The level that adds compacted topics and transactions.
    pub const FIVE: Self = Self(5);
    /// The level that adds labels, the history of nodes, and commits with outputs.
    pub const SIX: Self = Self(6);
    /// The level at which compaction removes whole entries. Nodes that support it also let beats
    /// replace the heartbeats of busy groups.
    pub const SEVEN: Self = Self(7);
    /// The level that adds Kafka's remaining topic settings, reads from followers, modes of the
    /// schema registry, and batches above 16 MiB.
    pub const EIGHT: Self = Self(8);

    /// The level that adds the topology of AMQP, queues in memory, and further settings and calls of
    /// queues.
    pub const NINE: Self = Self(9);
    /// The level that adds series of a key, labels of the cluster, and projects, push and schemas of Pub/Sub.
    pub const TEN: Self = Self(10);
    /// The level from which nodes pass on all gRPC calls.
    pub const ELEVEN: Self = Self(11);
    /// The level that adds sessions, deferred messages and Service Bus.
    pub const TWELVE: Self = Self(12);
    /// The level that adds tiered storage.
    pub const THIRTEEN: Self = Self(13);
    /// The level at which queues deliver from the tier without copies, and restores use the tier.
    pub const FOURTEEN: Self = Self(14);
    /// The newest level that this version supports.
    pub const NEWEST: Self = Self::FOURTEEN;

    /// Creates a level from another node or a file. It may be higher than [`Self::NEWEST`].
    #[must_use]
    pub const fn new(raw: u32) -> Self {
        Self(raw)
    }

    /// The level as a number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
