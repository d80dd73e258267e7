//! The objects in the metadata: nodes, topics, partitions and their replicas.

use std::collections::BTreeSet;

use duramen_types::{NodeId, Offset, PartitionId, ReplicaId, Timestamp, TopicId};

use crate::config::{CompactionConfig, Settings, TierConfig, TopicConfig};
use crate::limits::{GROUPS_TOPIC, RESERVED_PREFIX};

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The node's number, which the operator chose.
    pub id: NodeId,
    /// The incarnation of its data directory, which is also its id in the metadata group.
    pub incarnation: ReplicaId,
    /// The address (`HOST:PORT`) for clients.
    pub client_address: String,
    /// The address (`HOST:PORT`) for other nodes.
    pub peer_address: String,
    /// The address (`HOST:PORT`) for metrics and health checks; empty if disabled.
    pub http_address: String,
    /// The address (`HOST:PORT`) for Kafka clients; empty if disabled.
    pub kafka_address: String,
    /// The addresses for clients in another network.
    pub external: ExternalAddresses,
    /// The node's rack, for spreading replicas; empty if unknown.
    pub rack: String,
    /// The node's version of Duramen.
    pub version: String,
    /// The largest number of replicas that the node can have, because of its limit for open files;
    /// 0 if unknown.
    pub replicas_max: u64,
}

/// The addresses (`HOST:PORT`) of a node's external listeners. That of a disabled one is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalAddresses {
    /// The address for clients.
    pub client: String,
    /// The address for Kafka clients.
    pub kafka: String,
}

impl ExternalAddresses {
    pub(crate) const fn is_empty(&self) -> bool {
        self.client.is_empty() && self.kafka.is_empty()
    }
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The node that stores the replica.
    pub node: NodeId,
    /// The replica's incarnation, which is also its id in the partition's Raft group.
    pub id: ReplicaId,
    /// Whether its log was created. If the log is missing afterwards, the replica is lost and must
    /// not be re-created.
    pub formed: bool,
}

/// A change of a partition's replicas: the `old` ones leave and the `new` ones join.
///
/// | reason | `old` | `new` |
/// |---|---|---|
/// | repair of a lost replica, move to another node | one | one |
/// | more replicas per partition | none | one or more |
/// | fewer replicas per partition | one or more | none |
///
/// ```text
///  learners ──Promote──▶ promoting ──Finish──▶ the new replicas replace the old ones
///     │
///     └──Cancel──▶ removed; also after another replacement of the same replica
/// ```
/// Before `promoting`, the new replicas are at most learners in the Raft group, so the replacement
/// can be cancelled. After that, the change of voters is final. Ids are never reused, so a leader
/// with outdated metadata cannot revert a later change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The replicas that leave.
    pub old: Vec<ReplicaId>,
    /// The replicas that join.
    pub new: Vec<Replica>,
    /// Whether the new replicas may be voters in the partition's Raft group.
    pub promoting: bool,
    /// Whether the cluster has planned it by itself, and may cancel it.
    pub automatic: bool,
}

impl Replacement {
    /// The first old and the first new replica, which identify the replacement. The id is zero if
    /// there is none.
    #[must_use]
    pub fn key(&self) -> (ReplicaId, ReplicaId) {
        let old = self.old.first().copied().unwrap_or(ReplicaId::ZERO);
        (old, self.new.first().map_or(ReplicaId::ZERO, |new| new.id))
    }

    /// Whether a replica is one of the new ones.
    #[must_use]
    pub fn adds(&self, replica: ReplicaId) -> bool {
        self.new.iter().any(|new| new.id == replica)
    }

    /// Whether the change fits a partition with these replicas: the old ones exist, the new ones do
    /// not, and the result has replicas, at most one per node.
    pub(crate) fn is_valid_for(&self, replicas: &[Replica]) -> bool {
        let old: BTreeSet<_> = self.old.iter().copied().collect();
        let new: BTreeSet<_> = self.new.iter().map(|new| new.id).collect();
        let held: BTreeSet<_> = replicas.iter().map(|held| held.id).collect();
        let stays = replicas.iter().filter(|held| !old.contains(&held.id));
        let nodes: Vec<_> = stays.chain(&self.new).map(|replica| replica.node).collect();
        let are_different = old.len() == self.old.len()
            && new.len() == self.new.len()
            && nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len();
        let is_change = !old.is_empty() || !new.is_empty();
        is_change
            && are_different
            && !nodes.is_empty()
            && old.is_subset(&held)
            && new.is_disjoint(&held)
    }
}

/// A partition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// The replicas, at most one per node. The first one is the preferred leader.
    pub replicas: Vec<Replica>,
    /// Whether the partition's Raft group was initialized. It must never be initialized again.
    pub formed: bool,
    /// The current change of its replicas, if any.
    pub replacement: Option<Replacement>,
    /// The first record that clients may read. Earlier ones were deleted by a client, and their
    /// segments are removed later.
    pub first_offset: Offset,
    /// When it was added to its topic; `None` if it was created with the topic, or below feature
    /// level 4.
    pub added_at: Option<Timestamp>,
}

impl Partition {
    /// Returns the replica on a node.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the replica that a node should serve. If a replica is being replaced on the same
    /// node, this is the new one.
    #[must_use]
    pub fn served_on(&self, node: NodeId) -> Option<&Replica> {
        self.joining().find(|new| new.node == node).or_else(|| self.replica_on(node))
    }

    /// The new replicas of a replacement.
    fn joining(&self) -> impl Iterator<Item = &Replica> {
        self.replacement.iter().flat_map(|replacement| &replacement.new)
    }

    /// All replicas, followed by the new ones of a replacement.
    pub fn members(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().chain(self.joining())
    }

    /// Returns a replica by its id, including the new ones of a replacement.
    #[must_use]
    pub fn member(&self, id: ReplicaId) -> Option<&Replica> {
        self.members().find(|replica| replica.id == id)
    }

    /// The ids of the replicas.
    #[must_use]
    pub fn replica_ids(&self) -> BTreeSet<ReplicaId> {
        self.replicas.iter().map(|replica| replica.id).collect()
    }

    /// The replicas after the current replacement, if any. New ones take the places of old ones,
    /// because the first replica is the preferred leader.
    pub(crate) fn next_replicas(&self) -> Vec<Replica> {
        let Some(now) = &self.replacement else { return self.replicas.clone() };
        let mut new = now.new.iter();
        let places = self
            .replicas
            .iter()
            .filter_map(|held| if now.old.contains(&held.id) { new.next() } else { Some(held) });
        let mut replicas: Vec<Replica> = places.copied().collect();
        replicas.extend(new);
        replicas
    }

    /// The ids of the replicas after the current replacement, if any.
    #[must_use]
    pub fn next_replica_ids(&self) -> BTreeSet<ReplicaId> {
        let old = self.replacement.as_ref().map_or(&[][..], |now| &now.old);
        self.members().map(|replica| replica.id).filter(|id| !old.contains(id)).collect()
    }
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// The topic's id. A topic that is re-created with the same name has a new id.
    pub id: TopicId,
    /// The requested number of replicas per partition.
    pub replication_factor: u32,
    /// Its partitions; the index is the [`PartitionId`].
    pub partitions: Vec<Partition>,
    /// The explicit settings. All others have default values.
    pub settings: Settings,
    /// When it was created.
    pub created_at: Timestamp,
}

impl Topic {
    /// Whether the partitions are shards of consumer groups and contain no records.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.name == GROUPS_TOPIC
    }

    /// Whether the cluster itself owns the topic. Clients cannot change it, and the number of its
    /// replicas follows the number of nodes.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.name.starts_with(RESERVED_PREFIX)
    }

    /// The effective configuration.
    #[must_use]
    pub fn config(&self) -> TopicConfig {
        TopicConfig::of(&self.settings)
    }

    /// The settings of compaction, if the topic is compacted.
    #[must_use]
    pub fn compaction(&self) -> Option<CompactionConfig> {
        CompactionConfig::of(&self.settings)
    }

    /// The settings of the tier, if the topic is tiered.
    #[must_use]
    pub fn tier(&self) -> Option<TierConfig> {
        TierConfig::of(&self.settings)
    }

    /// Returns a partition.
    #[must_use]
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions.get(usize::try_from(id.get()).ok()?)
    }

    /// The partitions with their ids.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        (0..).map(PartitionId::new).zip(&self.partitions)
    }
}
