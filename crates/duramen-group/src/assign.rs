//! Assignors decide which member reads which partition.
//!
//! An assignor runs only at the coordinator. Its result is part of a command, and applying the
//! command only checks it. Therefore, different versions of Duramen may assign differently, and
//! additional inputs such as racks need no replication.

mod classes;
mod deal;
mod flow;
mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use duramen_types::{PartitionId, TopicId, TopicPartition};

use crate::name::{InstanceId, MemberId};

pub use range::Range;
pub use uniform::UniformSticky;

/// The input of an assignor.
#[derive(Clone, Debug)]
pub struct AssignInput<'a> {
    /// The members.
    pub members: BTreeMap<&'a MemberId, MemberInput<'a>>,
    /// The number of partitions of each topic.
    pub partitions: &'a BTreeMap<TopicId, u32>,
    /// The current target. It may contain members and partitions that no longer exist.
    pub current: &'a BTreeMap<TopicPartition, MemberId>,
}

/// The input of an assignor about one member.
#[derive(Clone, Debug)]
pub struct MemberInput<'a> {
    /// The instance id of a static member.
    pub instance: Option<&'a InstanceId>,
    /// The member's rack; empty if unknown.
    pub rack: &'a str,
    /// The existing topics that the member reads by name.
    pub named: BTreeSet<TopicId>,
    /// The member's pattern and the topics that it matches.
    pub pattern: Option<(&'a str, &'a BTreeSet<TopicId>)>,
}

impl MemberInput<'_> {
    /// Whether the member subscribes to a topic.
    #[must_use]
    pub fn reads(&self, topic: TopicId) -> bool {
        self.named.contains(&topic) || self.matches(topic)
    }

    fn matches(&self, topic: TopicId) -> bool {
        self.pattern.is_some_and(|(_, topics)| topics.contains(&topic))
    }
}

/// The racks of each partition's replicas, if known.
pub type Racks = BTreeMap<TopicPartition, Vec<Arc<str>>>;

/// The partitions of each member.
pub type Assignment = BTreeMap<MemberId, Vec<TopicPartition>>;

/// Decides which member reads which partition.
///
/// The result must depend only on the input. Every partition of a subscribed topic is assigned to
/// exactly one subscriber, and the result contains every member, even those without partitions.
pub trait Assignor: Debug + Send + Sync {
    /// The name for the configuration, for example `uniform`.
    fn name(&self) -> &'static str;

    /// Computes the partitions of each member.
    fn assign(&self, input: &AssignInput<'_>, racks: &Racks) -> Assignment;
}

/// All assignors.
pub const ASSIGNORS: [&dyn Assignor; 2] = [&UniformSticky, &Range];

/// Finds an assignor by its name.
#[must_use]
pub fn assignor(name: &str) -> Option<&'static dyn Assignor> {
    ASSIGNORS.into_iter().find(|assignor| assignor.name() == name)
}

/// The number of partitions that an assignment moves although their members could keep them.
#[must_use]
pub fn moves(input: &AssignInput<'_>, assignment: &Assignment) -> usize {
    let given = assignment.iter().flat_map(|(member, partitions)| {
        partitions.iter().map(move |partition| (*partition, member))
    });
    let is_moved = |(partition, member): &(TopicPartition, &MemberId)| {
        input.owner(*partition).is_some_and(|owner| owner != *member)
    };
    given.filter(is_moved).count()
}

impl AssignInput<'_> {
    /// Returns the current owner of a partition if it could keep the partition.
    #[must_use]
    pub fn owner(&self, partition: TopicPartition) -> Option<&MemberId> {
        let owner = self.current.get(&partition)?;
        let reads = self.members.get(owner)?.reads(partition.topic);
        reads.then_some(owner)
    }

    /// Returns the partitions of a topic.
    pub(crate) fn partitions_of(&self, topic: TopicId) -> impl Iterator<Item = TopicPartition> {
        partitions(topic, self.partitions.get(&topic).copied().unwrap_or(0))
    }

    /// Returns the index of each member in `members`.
    pub(crate) fn places(&self) -> BTreeMap<&MemberId, usize> {
        self.members.keys().enumerate().map(|(place, id)| (*id, place)).collect()
    }

    /// Converts the partitions per index to an assignment.
    pub(crate) fn named(&self, mut given: Vec<Vec<TopicPartition>>) -> Assignment {
        given.iter_mut().for_each(|partitions| partitions.sort_unstable());
        self.members.keys().map(|id| (*id).clone()).zip(given).collect()
    }
}

/// Returns the first `count` partitions of a topic.
pub(crate) fn partitions(topic: TopicId, count: u32) -> impl Iterator<Item = TopicPartition> {
    (0..count).map(move |at| TopicPartition { topic, partition: PartitionId::new(at) })
}

#[cfg(test)]
mod tests;
