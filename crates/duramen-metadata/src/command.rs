//! The commands in the metadata log. Each entry contains one command with all of its random values.

use duramen_auth::Change;
use duramen_types::{
    ClusterId, FeatureLevel, NodeId, Offset, PartitionId, QueueId, ReplicaId, Timestamp, TopicId,
    TopicPartition,
};

use crate::config::Settings;
use crate::lifetime::{LifetimeChange, LifetimeStep};
use crate::queue::QueueChange;
use crate::topic::{Node, Partition, Replica, Topic};

/// A change to the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the cluster's id, once. All other commands require it.
    FormCluster {
        /// The cluster's id.
        cluster: ClusterId,
        /// The initial feature level of the cluster. All founders support it.
        level: FeatureLevel,
    },
    /// Adds a node, or changes its addresses or its incarnation.
    RegisterNode(Node),
    /// Creates a topic.
    CreateTopic(NewTopic),
    /// Changes a topic's settings.
    AlterTopic(TopicChange),
    /// Adds partitions to a topic.
    AddPartitions(NewPartitions),
    /// Deletes the records of a partition before an offset.
    DeleteRecords {
        /// The partition.
        partition: TopicPartition,
        /// The first record to keep. A lower offset than before has no effect.
        first_offset: Offset,
    },
    /// Deletes a topic.
    DeleteTopic {
        /// The topic's name.
        name: String,
        /// The topic's id, so that a new topic with the same name is not deleted.
        topic: TopicId,
    },
    /// Records permanently that logs and Raft groups were created.
    MarkFormed(Vec<FormedMark>),
    /// Starts to change the replicas of a partition.
    ReplaceReplicas(ReplaceReplicas),
    /// Advances a replacement by one step.
    AdvanceReplacement(AdvanceReplacement),
    /// Allocates a block of producer ids.
    AllocateProducers {
        /// The size of the block.
        count: u64,
    },
    /// Raises the cluster's feature level; see [`crate::plan_finalize`].
    FinalizeLevel {
        /// The new level. Every node supports it.
        level: FeatureLevel,
    },
    /// Removes a node from the cluster, in two steps.
    RemoveNode(RemoveNode),
    /// Cancels the removal of a node.
    KeepNode(NodeId),
    /// Like [`Command::ReplaceReplicas`], for a change that the cluster may also cancel by itself.
    ReplaceAutomatically(ReplaceReplicas),
    /// Pauses the balancer, or resumes it.
    PauseBalance(bool),
    /// Sets a label of the cluster: its key and its value.
    SetLabel(String, String),
    /// Creates a queue.
    CreateQueue(QueueChange),
    /// Changes the topics and settings of a queue.
    AlterQueue(QueueChange),
    /// Deletes a queue, if it exists. Its topics remain.
    DeleteQueue {
        /// The queue's name.
        name: String,
        /// The queue's id, so that a new queue with the same name is not deleted.
        id: QueueId,
    },
    /// Changes users, API keys, ACLs or quotas.
    ChangeAccess(Change),
    /// Makes the replicas on these nodes the preferred leaders of their partitions. Entries after
    /// [`PREFERRED_LEADERS_MAX`](crate::PREFERRED_LEADERS_MAX), for unknown replicas and for
    /// unformed partitions are skipped; [`Outcome::MarksSet`](crate::Outcome::MarksSet) counts them.
    PreferLeaders(Vec<(TopicPartition, NodeId)>),
    /// Changes the virtual hosts, exchanges or bindings of AMQP.
    ChangeTopology(duramen_topology::Change),
    /// Records the use of a queue, or deletes it with its topics.
    ChangeLifetime(LifetimeChange),
}

impl Command {
    /// Whether the command may delete a topic.
    #[must_use]
    pub const fn deletes_topics(&self) -> bool {
        match self {
            Self::DeleteTopic { .. } => true,
            Self::ChangeLifetime(LifetimeChange {
                step: LifetimeStep::Delete { topics, .. },
                ..
            }) => !topics.is_empty(),
            _ => false,
        }
    }

    /// Whether the command may change nodes, topics or replicas.
    #[must_use]
    pub const fn changes_layout(&self) -> bool {
        match self {
            Self::ChangeLifetime(_) => self.deletes_topics(),
            Self::MarkFormed(marks) => !marks.is_empty(),
            Self::AllocateProducers { .. }
            | Self::CreateQueue(_)
            | Self::AlterQueue(_)
            | Self::DeleteQueue { .. }
            | Self::ChangeAccess(_)
            | Self::SetLabel(..)
            | Self::ChangeTopology(_) => false,
            _ => true,
        }
    }

    /// Returns the feature level that the cluster must have before the command may be proposed. New
    /// commands return the level of their version here.
    #[must_use]
    pub fn needs(&self) -> FeatureLevel {
        match self {
            Self::ChangeLifetime(_) => FeatureLevel::FOURTEEN,
            Self::ChangeTopology(change) if change.needs_level_fourteen() => FeatureLevel::FOURTEEN,
            Self::SetLabel(..) => FeatureLevel::TEN,
            Self::ChangeTopology(_) | Self::CreateQueue(QueueChange { holder: Some(_), .. }) => {
                FeatureLevel::NINE
            }
            Self::KeepNode(_)
            | Self::ReplaceAutomatically(_)
            | Self::PauseBalance(_)
            | Self::PreferLeaders(_) => FeatureLevel::FOUR,
            Self::RegisterNode(node) if !node.external.is_empty() => FeatureLevel::FOUR,
            Self::AddPartitions(new) if new.has_time() => FeatureLevel::FOUR,
            Self::ChangeAccess(Change::AddAcls(acls))
                if acls.iter().any(|acl| acl.user.contains(':')) =>
            {
                FeatureLevel::SEVEN
            }
            Self::ChangeAccess(_) => FeatureLevel::THREE,
            Self::CreateQueue(change) | Self::AlterQueue(change) if change.author.is_some() => {
                FeatureLevel::SEVEN
            }
            Self::CreateQueue(_) | Self::AlterQueue(_) | Self::DeleteQueue { .. } => {
                FeatureLevel::TWO
            }
            Self::AlterTopic(TopicChange { replication_factor: Some(_), .. })
            | Self::RemoveNode(_)
            | Self::AddPartitions(_)
            | Self::DeleteRecords { .. } => FeatureLevel::ONE,
            Self::ReplaceReplicas(replace) if !replace.is_one_by_one() => FeatureLevel::ONE,
            Self::FormCluster { .. }
            | Self::RegisterNode(_)
            | Self::CreateTopic(_)
            | Self::DeleteTopic { .. }
            | Self::MarkFormed(_)
            | Self::AdvanceReplacement(_)
            | Self::AllocateProducers { .. }
            | Self::AlterTopic(_)
            | Self::ReplaceReplicas(_)
            | Self::FinalizeLevel { .. } => FeatureLevel::BASE,
        }
    }
}

/// A new topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTopic {
    /// The topic's name.
    pub name: String,
    /// The topic's id, which was never used before.
    pub id: TopicId,
    /// Replicas of each partition.
    pub replication_factor: u32,
    /// The partitions and their replicas, none of which is formed yet.
    pub partitions: Vec<Partition>,
    /// The explicit settings.
    pub settings: Settings,
    /// The creation time.
    pub created_at: Timestamp,
}

impl From<NewTopic> for Topic {
    fn from(new: NewTopic) -> Self {
        Self {
            name: new.name,
            id: new.id,
            replication_factor: new.replication_factor,
            partitions: new.partitions,
            settings: new.settings,
            created_at: new.created_at,
        }
    }
}

/// A change of a topic's settings and of its number of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicChange {
    /// The topic's name.
    pub name: String,
    /// The topic's id, so that a new topic with the same name is not changed.
    pub topic: TopicId,
    /// Keys and their new values.
    pub set: Settings,
    /// Keys to reset to their default. A key that is also in `set` is set.
    pub unset: Vec<String>,
    /// The new number of replicas per partition; `None` keeps it. Replicas are added and removed in
    /// the background; see [`crate::plan_replication`].
    pub replication_factor: Option<u32>,
}

/// New partitions of an existing topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPartitions {
    /// The topic's name.
    pub name: String,
    /// The topic's id, so that a new topic with the same name is not changed.
    pub topic: TopicId,
    /// The number of the first new partition, which is the topic's current number of partitions.
    pub first: PartitionId,
    /// The partitions and their replicas, none of which is formed yet.
    pub partitions: Vec<Partition>,
}

impl NewPartitions {
    /// Records when the partitions are added, which needs feature level 4.
    pub fn set_time(&mut self, now: Timestamp) {
        self.partitions.iter_mut().for_each(|partition| partition.added_at = Some(now));
    }

    const fn has_time(&self) -> bool {
        matches!(self.partitions.as_slice(), [Partition { added_at: Some(_), .. }, ..])
    }
}

/// Records the creation of a log or a Raft group. It is committed after the creation is durable and
/// before the first use: for a log, before the replica's first vote; for a Raft group, after its
/// first leader has committed the first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormedMark {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The replica whose log was created; `None` for the partition's Raft group.
    pub replica: Option<ReplicaId>,
}

/// Starts a [`Replacement`](crate::Replacement). The nodes of the new replicas create them as
/// learners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceReplicas {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The replicas that leave.
    pub old: Vec<ReplicaId>,
    /// The replicas that join. Their ids were never used before.
    pub new: Vec<Replica>,
    /// The new replica of an earlier replacement that this one supersedes. The command is rejected
    /// if that is not the current one.
    pub instead_of: Option<ReplicaId>,
}

impl ReplaceReplicas {
    /// Whether exactly one replica replaces another. Feature level 0 supports no other change.
    const fn is_one_by_one(&self) -> bool {
        self.old.len() == 1 && self.new.len() == 1
    }
}

/// Removes a node. The first step excludes it from new replicas, and the cluster moves its replicas
/// to other nodes. The last step unregisters the node, whose incarnation can never return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoveNode {
    /// The node.
    pub node: NodeId,
    /// Its incarnation, so that a later node with the same id is not removed.
    pub incarnation: ReplicaId,
    /// Whether this is the last step.
    pub is_last: bool,
}

/// A step of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdvanceReplacement {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The first old replica; zero if there is none.
    pub old: ReplicaId,
    /// The first new replica; zero if there is none.
    pub new: ReplicaId,
    /// The step to execute.
    pub step: ReplacementStep,
}

/// A step of a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacementStep {
    /// The new replicas have caught up. The voters are about to change, so the replacement can no
    /// longer be cancelled.
    Promote,
    /// The change of the voters is committed. The new replicas replace the old ones, whose files
    /// are deleted.
    Finish,
    /// Cancels the replacement. The new replicas never voted.
    Cancel,
}
