//! The state of the metadata group and the execution of its commands.

mod labels;
mod lifetime;
mod partitions;
mod query;
mod queues;
mod recover;
mod replace;
mod streams;
mod topology;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use duramen_auth::{Access, Change};
use duramen_topology::Topology;
use duramen_types::label::{POSITION_IDS_PENDING, POSITION_IDS_UNTIL};
use duramen_types::{
    ClusterId, FeatureLevel, MetadataIndex, NodeId, Offset, PartitionId, ProducerId, ReplicaId,
    TopicId, label,
};

use crate::command::{Command, FormedMark, NewTopic, TopicChange};
use crate::config::{ConfigKey, TierConfig};
use crate::limits::{
    DELETED_TOPICS_MAX, PARTITIONS_MAX, PRODUCER_ID_END, RETIRED_INCARNATIONS_MAX,
};
use crate::outcome::{Outcome, Refusal};
use crate::queue::Queues;
use crate::topic::{Node, Partition, Topic};

/// The metadata at one index. Clones share the topics.
///
/// Invariants: `names` and `topics` contain the same topics. Each node has a different incarnation,
/// and none of them is retired. Leaving nodes exist. No topic has the id of a deleted one. The old
/// replicas of a replacement belong to its partition, and the new ones do not. No replica has the
/// id of a removed one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub(crate) applied: MetadataIndex,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) level: FeatureLevel,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) retired: Remembered<ReplicaId>,
    pub(crate) topics: BTreeMap<TopicId, Arc<Topic>>,
    pub(crate) names: BTreeMap<String, TopicId>,
    pub(crate) deleted: Remembered<TopicId>,
    pub(crate) next_producer: u64,
    pub(crate) removed: Remembered<ReplicaId>,
    /// Nodes that are being removed. They get no new replicas.
    pub(crate) leaving: BTreeSet<NodeId>,
    pub(crate) balance_paused: bool,
    /// Only nodes choose the keys, so there are few.
    pub(crate) labels: crate::Settings,
    pub(crate) queues: Arc<Queues>,
    pub(crate) access: Arc<Access>,
    /// Empty below feature level 9.
    pub(crate) topology: Arc<Topology>,
    /// The size of the labels of all topics.
    pub(crate) topic_label_bytes: usize,
}

impl State {
    /// Executes a committed command. Every command has an outcome, which is the same on all nodes
    /// with the same state. A rejected command changes only the index. Repeating a command is
    /// harmless, except that repeated allocations waste producer ids.
    ///
    /// # Panics
    /// Panics if the index decreases, because the log would have been applied twice.
    pub fn apply(&mut self, index: MetadataIndex, command: &Command) -> Outcome {
        self.advance(index);
        self.execute(command).unwrap_or_else(Outcome::Refused)
    }

    /// Records that an entry without a command (blank or membership) was applied.
    ///
    /// # Panics
    /// Panics if the index decreases, because the log would have been applied twice.
    pub fn advance(&mut self, index: MetadataIndex) {
        assert!(
            index > self.applied || self.applied == MetadataIndex::ZERO,
            "metadata applied up to {} cannot go back to {index}",
            self.applied
        );
        self.applied = index;
    }

    fn execute(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        if let Command::FormCluster { cluster, level } = command {
            return self.form(*cluster, *level);
        }
        self.cluster.ok_or(Refusal::NotFormed)?;
        match command {
            Command::FormCluster { cluster, level } => self.form(*cluster, *level),
            Command::RegisterNode(node) => self.register(node),
            Command::CreateTopic(topic) => self.create(topic),
            Command::AlterTopic(change) => self.alter(change),
            Command::AddPartitions(new) => self.add_partitions(new),
            Command::DeleteRecords { partition, first_offset } => {
                self.delete_records(*partition, *first_offset)
            }
            Command::DeleteTopic { name, topic } => self.delete(name, *topic),
            Command::PreferLeaders(leaders) => Ok(self.prefer_leaders(leaders)),
            Command::MarkFormed(marks) => Ok(self.mark(marks)),
            Command::ReplaceReplicas(replace) => self.replace(replace, false),
            Command::ReplaceAutomatically(replace) => self.replace(replace, true),
            Command::KeepNode(node) => self.keep_node(*node),
            Command::PauseBalance(paused) => {
                self.balance_paused = *paused;
                Ok(Outcome::ClusterChanged)
            }
            Command::AdvanceReplacement(advance) => self.advance_replacement(advance),
            Command::AllocateProducers { count } => self.allocate(*count),
            Command::FinalizeLevel { level } => Ok(self.finalize(*level)),
            Command::RemoveNode(remove) => self.remove_node(remove),
            Command::CreateQueue(new) => Ok(self.store_queue(self.created_queue(new)?)),
            Command::AlterQueue(change) => Ok(self.store_queue(self.altered_queue(change)?)),
            Command::DeleteQueue { name, id } => Ok(self.delete_queue(name, *id)),
            Command::ChangeLifetime(change) => self.change_lifetime(change),
            Command::SetLabel(key, value) => {
                self.labels.insert(key.clone(), value.clone());
                Ok(Outcome::ClusterChanged)
            }
            Command::ChangeAccess(change) => self.change_access(change),
            Command::ChangeTopology(change) => self.change_topology(change),
        }
    }

    fn form(&mut self, cluster: ClusterId, level: FeatureLevel) -> Result<Outcome, Refusal> {
        match self.cluster {
            Some(formed) if formed != cluster => Err(Refusal::AlreadyFormed { cluster: formed }),
            Some(_) => Ok(Outcome::ClusterFormed { cluster }),
            None => {
                self.cluster = Some(cluster);
                self.level = level;
                Ok(Outcome::ClusterFormed { cluster })
            }
        }
    }

    /// Raises the feature level. Before the command was proposed, it was checked that all nodes
    /// support the level.
    fn finalize(&mut self, level: FeatureLevel) -> Outcome {
        if self.level < FeatureLevel::NINE && level >= FeatureLevel::NINE {
            self.migrate_amqp_labels();
        }
        if self.level < FeatureLevel::TEN && level >= FeatureLevel::TEN {
            self.labels.insert(POSITION_IDS_UNTIL.to_owned(), POSITION_IDS_PENDING.to_string());
        }
        if self.level < FeatureLevel::FOURTEEN && level >= FeatureLevel::FOURTEEN {
            for queue in crate::aliases::converted_queues(self) {
                self.store_queue(queue);
            }
        }
        self.level = self.level.max(level);
        Outcome::LevelFinalized { level: self.level }
    }

    fn register(&mut self, node: &Node) -> Result<Outcome, Refusal> {
        if node.id == NodeId::ZERO || node.incarnation == ReplicaId::ZERO {
            return Err(Refusal::InvalidNode);
        }
        if self.retired.contains(&node.incarnation) {
            return Err(Refusal::IncarnationRetired);
        }
        if let Some(other) = self.node_of_incarnation(node.incarnation)
            && other.id != node.id
        {
            return Err(Refusal::IncarnationInUse { node: other.id });
        }
        let previous = self
            .nodes
            .insert(node.id, node.clone())
            .map(|before| before.incarnation)
            .filter(|incarnation| *incarnation != node.incarnation);
        if let Some(previous) = previous {
            self.retired.push(previous, RETIRED_INCARNATIONS_MAX);
        }
        Ok(Outcome::NodeRegistered { previous })
    }

    fn create(&mut self, new: &NewTopic) -> Result<Outcome, Refusal> {
        if let Some(topic) = self.names.get(&new.name) {
            // This is a retry, and the first attempt was committed.
            return if *topic == new.id {
                Ok(Outcome::TopicCreated { topic: new.id })
            } else {
                Err(Refusal::TopicExists { topic: *topic })
            };
        }
        if self.topics.contains_key(&new.id) || self.deleted.contains(&new.id) || new.id.is_nil() {
            return Err(Refusal::TopicIdUsed);
        }
        self.check_placement(&new.partitions)?;
        self.changed_settings(&crate::Settings::new(), &new.settings, &[])?;
        let mut topic = Topic::from(new.clone());
        for partition in &mut topic.partitions {
            partition.formed = false;
            partition.replacement = None;
            partition.first_offset = Offset::ZERO;
            partition.replicas.iter_mut().for_each(|replica| replica.formed = false);
        }
        self.topic_label_bytes += label::bytes(&topic.settings);
        self.names.insert(topic.name.clone(), topic.id);
        self.topics.insert(topic.id, Arc::new(topic));
        Ok(Outcome::TopicCreated { topic: new.id })
    }

    fn check_placement(&self, partitions: &[Partition]) -> Result<(), Refusal> {
        let count = u32::try_from(partitions.len()).unwrap_or(u32::MAX);
        if !(1..=PARTITIONS_MAX).contains(&count) {
            return Err(Refusal::BadPlacement { partition: PartitionId::new(count) });
        }
        for (id, partition) in (0..).map(PartitionId::new).zip(partitions) {
            let replicas = &partition.replicas;
            let nodes: BTreeSet<NodeId> = replicas.iter().map(|replica| replica.node).collect();
            let ids: BTreeSet<ReplicaId> = replicas.iter().map(|replica| replica.id).collect();
            if replicas.is_empty()
                || nodes.len() != replicas.len()
                || ids.len() != replicas.len()
                || ids.contains(&ReplicaId::ZERO)
            {
                return Err(Refusal::BadPlacement { partition: id });
            }
            if let Some(node) = nodes.into_iter().find(|node| !self.nodes.contains_key(node)) {
                return Err(Refusal::UnknownNode { node });
            }
        }
        Ok(())
    }

    fn alter(&mut self, change: &TopicChange) -> Result<Outcome, Refusal> {
        let before = self.named(&change.name, change.topic)?.settings.clone();
        let mut settings = self.changed_settings(&before, &change.set, &change.unset)?;
        // The change was planned on a stale state. No topic is tiered below level 13, so all
        // versions agree on the result.
        if TierConfig::lacks_consent(&before, &settings) {
            settings.insert(ConfigKey::RemoteStorageEnable.name().into(), "true".into());
        }
        self.topic_label_bytes += label::bytes(&settings);
        self.topic_label_bytes -= label::bytes(&before);
        let stream = self.stream_name(change.topic);
        let topic = self.named(&change.name, change.topic)?;
        topic.settings = settings;
        topic.replication_factor = change.replication_factor.unwrap_or(topic.replication_factor);
        self.unbind_stream(stream);
        Ok(Outcome::TopicAltered { topic: change.topic })
    }

    fn delete(&mut self, name: &str, id: TopicId) -> Result<Outcome, Refusal> {
        if self.deleted.contains(&id) {
            return Ok(Outcome::TopicDeleted { topic: id });
        }
        self.topic_label_bytes -= label::bytes(&self.named(name, id)?.settings);
        let stream = self.stream_name(id);
        self.names.remove(name);
        self.topics.remove(&id);
        self.unbind_stream(stream);
        Arc::make_mut(&mut self.queues).remove_topic(id);
        self.deleted.push(id, DELETED_TOPICS_MAX);
        Ok(Outcome::TopicDeleted { topic: id })
    }

    /// Returns the topic with this name if it has this id.
    fn named(&mut self, name: &str, id: TopicId) -> Result<&mut Topic, Refusal> {
        let current = *self.names.get(name).ok_or(Refusal::UnknownTopic)?;
        if current != id {
            return Err(Refusal::TopicReplaced { current });
        }
        self.topics.get_mut(&id).map(Arc::make_mut).ok_or(Refusal::UnknownTopic)
    }

    fn mark(&mut self, marks: &[FormedMark]) -> Outcome {
        let mut unknown = 0;
        for mark in marks {
            if self.mark_one(mark).is_none() {
                unknown += 1;
            }
        }
        Outcome::MarksSet { unknown }
    }

    fn mark_one(&mut self, mark: &FormedMark) -> Option<()> {
        let at = usize::try_from(mark.partition.get()).ok()?;
        let topic = self.topics.get_mut(&mark.topic)?;
        // Checked before `make_mut`, so that an unknown mark does not copy the topic.
        let partition = topic.partitions.get(at)?;
        match mark.replica {
            None => Arc::make_mut(topic).partitions.get_mut(at)?.formed = true,
            Some(id) => {
                partition.member(id)?;
                let partition = Arc::make_mut(topic).partitions.get_mut(at)?;
                let new = partition.replacement.iter_mut().flat_map(|now| &mut now.new);
                let mut members = partition.replicas.iter_mut().chain(new);
                members.find(|replica| replica.id == id)?.formed = true;
            }
        }
        Some(())
    }

    fn change_access(&mut self, change: &Change) -> Result<Outcome, Refusal> {
        Arc::make_mut(&mut self.access).apply(change).map_err(Refusal::Access)?;
        Ok(Outcome::AccessChanged)
    }

    fn allocate(&mut self, count: u64) -> Result<Outcome, Refusal> {
        let first = self.next_producer;
        let end = first.checked_add(count).filter(|end| *end <= PRODUCER_ID_END);
        self.next_producer = end.ok_or(Refusal::ProducersExhausted)?;
        Ok(Outcome::ProducersAllocated { first: ProducerId::new(first), count })
    }
}

/// A set that keeps only a limited number of recent members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Remembered<T: Ord + Copy> {
    /// The members in insertion order.
    order: VecDeque<T>,
    members: BTreeSet<T>,
}

impl<T: Ord + Copy> Default for Remembered<T> {
    fn default() -> Self {
        Self { order: VecDeque::new(), members: BTreeSet::new() }
    }
}

impl<T: Ord + Copy> Remembered<T> {
    pub(crate) fn contains(&self, member: &T) -> bool {
        self.members.contains(member)
    }

    /// Adds a member, and removes the oldest one if there are more than `most`.
    pub(crate) fn push(&mut self, member: T, most: usize) {
        if !self.members.insert(member) {
            return;
        }
        self.order.push_back(member);
        if self.order.len() > most
            && let Some(oldest) = self.order.pop_front()
        {
            self.members.remove(&oldest);
        }
    }

    /// Returns the members in insertion order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = T> {
        self.order.iter().copied()
    }
}

#[cfg(test)]
mod tests;
