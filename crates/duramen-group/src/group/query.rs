//! Read access to a group.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use duramen_types::{MetadataIndex, Timestamp, TopicId, TopicPartition};

use super::Group;
use crate::assign::{AssignInput, MemberInput};
use crate::epoch::{GroupEpoch, MemberEpoch};
use crate::holdings::Holding;
use crate::member::Member;
use crate::name::{InstanceId, MemberId};
use crate::offsets::CommittedOffset;
use crate::outcome::Refusal;
use crate::subscription::Resolution;

/// The phase of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It has no members.
    Empty,
    /// The target is outdated because members, subscriptions or topics have changed.
    Assigning,
    /// Partitions are being moved between members.
    Reconciling,
    /// Every partition is read by its target member.
    Stable,
}

/// The assignment of one member. The member reads only granted partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAssignment {
    /// The member's epoch. The client applies only the highest epoch that it has received, and
    /// includes it in its requests.
    pub epoch: MemberEpoch,
    /// The partitions to read, each with its epoch. If this epoch differs from the one that the
    /// client knows, the client discards its position and reads the committed offset.
    pub granted: BTreeMap<TopicPartition, MemberEpoch>,
    /// The partitions to release: the client stops reading, commits and acknowledges the epoch.
    pub revoked: BTreeSet<TopicPartition>,
}

impl Group {
    /// The group epoch.
    #[must_use]
    pub fn epoch(&self) -> GroupEpoch {
        self.epoch
    }

    /// The latest member epoch. Resetting or deleting offsets also increments it.
    #[must_use]
    pub fn fence(&self) -> MemberEpoch {
        self.fence
    }

    /// The phase of the group.
    #[must_use]
    pub fn phase(&self) -> Phase {
        if self.members.is_empty() {
            Phase::Empty
        } else if self.target_epoch != self.epoch {
            Phase::Assigning
        } else if self.holdings.revoked().next().is_some() {
            Phase::Reconciling
        } else {
            Phase::Stable
        }
    }

    /// Whether the group has no members, and the coordinator has never resolved a subscription.
    #[must_use]
    pub fn has_only_offsets(&self) -> bool {
        self.members.is_empty() && self.resolution.index == MetadataIndex::ZERO
    }

    /// The members, ordered by id.
    pub fn members(&self) -> impl Iterator<Item = (&MemberId, &Member)> {
        self.members.iter()
    }

    /// Returns a member.
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<&Member> {
        self.members.get(id)
    }

    /// Returns the member with this instance id.
    #[must_use]
    pub fn member_of_instance(&self, instance: &InstanceId) -> Option<&MemberId> {
        self.instances.get(instance)
    }

    /// The time since which the group has had no members and no commits. Meaningless if the group
    /// has members.
    #[must_use]
    pub fn idle_since(&self) -> Timestamp {
        self.idle_since
    }

    /// Whether the group had no members and no commits for at least `idle_ms` milliseconds.
    #[must_use]
    pub fn is_idle(&self, now: Timestamp, idle_ms: u64) -> bool {
        self.members.is_empty() && now.millis_since(self.idle_since) >= idle_ms
    }

    /// The topics that match the subscriptions, as last resolved.
    #[must_use]
    pub fn resolution(&self) -> &Resolution {
        &self.resolution
    }

    /// Whether all subscriptions have been resolved.
    #[must_use]
    pub fn is_resolved(&self) -> bool {
        let Resolution { names, patterns, .. } = &self.resolution;
        names.len() + patterns.len() >= self.subscribers.selectors().len()
    }

    /// The names and patterns to resolve for the next [`Resolution`].
    #[must_use]
    pub fn subscriptions(&self) -> (BTreeSet<Arc<str>>, BTreeSet<Arc<str>>) {
        let all = || self.members.values().map(|member| &member.subscription);
        let names = all().flat_map(|subscription| subscription.names.iter().cloned()).collect();
        (names, all().filter_map(|subscription| subscription.pattern.clone()).collect())
    }

    /// Returns the current owner of a partition.
    #[must_use]
    pub fn holding(&self, partition: TopicPartition) -> Option<&Holding> {
        self.holdings.get(partition)
    }

    /// All partitions that have an owner.
    pub fn holdings(&self) -> impl Iterator<Item = (TopicPartition, &Holding)> {
        self.holdings.iter()
    }

    /// Returns the member that should own a partition.
    #[must_use]
    pub fn target(&self, partition: TopicPartition) -> Option<&MemberId> {
        self.target.get(&partition)
    }

    /// Returns the target assignment: all partitions with their members.
    pub fn targets(&self) -> impl Iterator<Item = (TopicPartition, &MemberId)> {
        self.target.iter().map(|(partition, member)| (*partition, member))
    }

    /// Returns the assignment of a member, or `None` if there is no such member.
    #[must_use]
    pub fn assignment(&self, id: &MemberId) -> Option<MemberAssignment> {
        let mut assignment = MemberAssignment::empty(self.members.get(id)?.epoch);
        for partition in self.holdings.of_member(id) {
            assignment.add(*partition, self.holdings.get(*partition)?);
        }
        Some(assignment)
    }

    /// Returns the assignments of all members.
    #[must_use]
    pub fn assignments(&self) -> BTreeMap<MemberId, MemberAssignment> {
        let empty = |(id, member): (&MemberId, &Member)| {
            (id.clone(), MemberAssignment::empty(member.epoch))
        };
        let mut all: BTreeMap<_, _> = self.members.iter().map(empty).collect();
        for (partition, holding) in self.holdings.iter() {
            if let Some(assignment) = all.get_mut(&holding.member) {
                assignment.add(partition, holding);
            }
        }
        all
    }

    /// Returns a committed offset.
    #[must_use]
    pub fn committed(&self, partition: TopicPartition) -> Option<&CommittedOffset> {
        self.offsets.get(partition)
    }

    /// All committed offsets, ordered by partition.
    pub fn offsets(&self) -> impl Iterator<Item = (TopicPartition, &CommittedOffset)> {
        self.offsets.iter()
    }

    /// Checks that a member exists and that its epoch is valid.
    ///
    /// # Errors
    /// [`Refusal::UnknownMember`] if the member has left, expired or is away.
    /// [`Refusal::WrongEpoch`] if the epoch is from before its last join or higher than its own.
    pub fn check_member(&self, id: &MemberId, epoch: MemberEpoch) -> Result<&Member, Refusal> {
        let member = self.members.get(id).filter(|member| !member.away);
        let member = member.ok_or(Refusal::UnknownMember)?;
        if (member.joined..=member.epoch).contains(&epoch) {
            Ok(member)
        } else {
            Err(Refusal::WrongEpoch { current: member.epoch })
        }
    }

    /// Creates the input for an assignor.
    #[must_use]
    pub fn assign_input(&self) -> AssignInput<'_> {
        let Resolution { names, patterns, .. } = &self.resolution;
        // The order of this map is never used.
        let names: HashMap<&str, TopicId> =
            names.iter().filter_map(|(name, topic)| Some((&**name, (*topic)?))).collect();
        let members = self.members.iter().map(|(id, member)| {
            let Member { subscription, instance, rack, .. } = member;
            let pattern =
                subscription.pattern.as_deref().and_then(|it| Some((it, patterns.get(it)?)));
            let named =
                subscription.names.iter().filter_map(|name| names.get(&**name)).copied().collect();
            (id, MemberInput { instance: instance.as_ref(), rack, named, pattern })
        });
        let members = members.collect();
        AssignInput { members, partitions: &self.resolution.partitions, current: &self.target }
    }
}

impl MemberAssignment {
    fn empty(epoch: MemberEpoch) -> Self {
        Self { epoch, granted: BTreeMap::new(), revoked: BTreeSet::new() }
    }

    fn add(&mut self, partition: TopicPartition, holding: &Holding) {
        if holding.revoked.is_some() {
            self.revoked.insert(partition);
        } else {
            self.granted.insert(partition, holding.since);
        }
    }
}
