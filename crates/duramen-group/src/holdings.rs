//! The current holders of the partitions.
//!
//! ```text
//!             target is M            target is not M          M acknowledges, leaves, is expired
//!  free ───────────────────▶ granted ───────────────▶ revoked ──────────────────────────▶ free
//!    ▲                          │ M leaves, is expired                                      │
//!    └──────────────────────────┴───────────────────────────────────────────────────────────┘
//! ```
//!
//! Invariants, guaranteed by the map: a partition has at most one holder, and a revoked partition
//! still belongs to its holder. It must become free before another member can get it. Members are
//! notified of granted partitions, and may continue to read a revoked one until they acknowledge
//! the revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use duramen_types::{PartitionId, TopicId, TopicPartition};

use crate::epoch::MemberEpoch;
use crate::name::MemberId;

/// A partition that a member holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The member.
    pub member: MemberId,
    /// The epoch at which the member has to read the committed offset: when it received the
    /// partition, or when the offset was reset. Commits with an earlier epoch are rejected.
    /// [`MemberEpoch::NEVER`] after a reset of a revoked partition, which accepts no more commits.
    pub since: MemberEpoch,
    /// The epoch at which the partition was revoked; `None` if it was not.
    pub revoked: Option<MemberEpoch>,
}

/// The partitions that members hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holdings {
    all: BTreeMap<TopicPartition, Holding>,
    /// The keys of `all` by member.
    held: Index,
    /// The revoked ones among them.
    revoked: Index,
}

/// The target assignment.
pub(crate) type Target = BTreeMap<TopicPartition, MemberId>;

impl Holdings {
    pub(crate) fn get(&self, partition: TopicPartition) -> Option<&Holding> {
        self.all.get(&partition)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TopicPartition, &Holding)> {
        self.all.iter().map(|(partition, holding)| (*partition, holding))
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Adds a holding. Returns `false` if the partition had one, as in a damaged snapshot.
    pub(crate) fn insert(&mut self, partition: TopicPartition, holding: Holding) -> bool {
        self.held.insert(&holding.member, partition);
        if holding.revoked.is_some() {
            self.revoked.insert(&holding.member, partition);
        }
        self.all.insert(partition, holding).is_none()
    }

    /// Returns the granted and revoked partitions of a member.
    pub(crate) fn of_member(&self, member: &MemberId) -> &BTreeSet<TopicPartition> {
        self.held.get(member)
    }

    /// Returns the revoked partitions with their holders.
    pub(crate) fn revoked(&self) -> impl Iterator<Item = (TopicPartition, &MemberId)> {
        self.revoked.0.iter().flat_map(|(member, all)| all.iter().map(move |at| (*at, member)))
    }

    pub(crate) fn has_topic(&self, topic: TopicId) -> bool {
        self.all.range(topic_range(topic)).next().is_some()
    }

    /// Revokes each of `partitions` if misplaced, or assigns it if free. Returns the members
    /// whose assignment has changed; their epoch is now `epoch`.
    pub(crate) fn reconcile(
        &mut self,
        partitions: &[TopicPartition],
        target: &Target,
        epoch: MemberEpoch,
    ) -> BTreeSet<MemberId> {
        let mut changed = BTreeSet::new();
        for partition in partitions {
            match (self.all.get_mut(partition), target.get(partition)) {
                (Some(holding), next)
                    if holding.revoked.is_none() && next != Some(&holding.member) =>
                {
                    holding.revoked = Some(epoch);
                    self.revoked.insert(&holding.member, *partition);
                    changed.insert(holding.member.clone());
                }
                (None, Some(member)) => {
                    self.insert(
                        *partition,
                        Holding { member: member.clone(), since: epoch, revoked: None },
                    );
                    changed.insert(member.clone());
                }
                _ => {}
            }
        }
        changed
    }

    /// Releases and returns the partitions that were revoked from a member at `epoch` or earlier.
    pub(crate) fn acknowledge(
        &mut self,
        member: &MemberId,
        epoch: MemberEpoch,
    ) -> Vec<TopicPartition> {
        let known = self.revocations(member).filter(|(_, revoked)| *revoked <= epoch);
        let freed: Vec<_> = known.map(|(partition, _)| partition).collect();
        for partition in &freed {
            self.all.remove(partition);
            self.held.remove(member, *partition);
            self.revoked.remove(member, *partition);
        }
        freed
    }

    /// Releases and returns all partitions of a member.
    pub(crate) fn release(&mut self, member: &MemberId) -> Vec<TopicPartition> {
        self.revoked.0.remove(member);
        let freed = Vec::from_iter(self.held.0.remove(member).unwrap_or_default());
        for partition in &freed {
            self.all.remove(partition);
        }
        freed
    }

    /// Transfers the granted partitions of `old` to `new`. Releases and returns the revoked ones.
    pub(crate) fn take_over(
        &mut self,
        old: &MemberId,
        new: &MemberId,
        epoch: MemberEpoch,
    ) -> Vec<TopicPartition> {
        let freed = self.acknowledge(old, epoch);
        for partition in self.release(old) {
            self.insert(partition, Holding { member: new.clone(), since: epoch, revoked: None });
        }
        freed
    }

    /// Requires the holder of a partition to read its committed offset again: commits with an epoch
    /// before `epoch` are rejected from now on. Returns the member to notify.
    pub(crate) fn fence(
        &mut self,
        partition: TopicPartition,
        epoch: MemberEpoch,
    ) -> Option<MemberId> {
        let holding = self.all.get_mut(&partition)?;
        if holding.revoked.is_some() {
            // A member that releases the partition does not learn of the reset, so its last commit
            // is rejected.
            holding.since = MemberEpoch::NEVER;
            return None;
        }
        holding.since = epoch;
        Some(holding.member.clone())
    }

    /// Rejects all further commits for a deleted topic.
    pub(crate) fn void(&mut self, topic: TopicId) {
        let of_topic = self.all.range_mut(topic_range(topic));
        of_topic.for_each(|(_, holding)| holding.since = MemberEpoch::NEVER);
    }

    /// Returns the revoked partitions of a member, each with the epoch of its revocation.
    pub(crate) fn revocations(
        &self,
        member: &MemberId,
    ) -> impl Iterator<Item = (TopicPartition, MemberEpoch)> {
        self.revoked.get(member).iter().filter_map(|at| Some((*at, self.all.get(at)?.revoked?)))
    }
}

/// Partitions by member. No set is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Index(BTreeMap<MemberId, BTreeSet<TopicPartition>>);

impl Index {
    fn get(&self, member: &MemberId) -> &BTreeSet<TopicPartition> {
        static NONE: BTreeSet<TopicPartition> = BTreeSet::new();
        self.0.get(member).unwrap_or(&NONE)
    }

    fn insert(&mut self, member: &MemberId, partition: TopicPartition) {
        self.0.entry(member.clone()).or_default().insert(partition);
    }

    fn remove(&mut self, member: &MemberId, partition: TopicPartition) {
        if self.0.get_mut(member).is_some_and(|all| all.remove(&partition) && all.is_empty()) {
            self.0.remove(member);
        }
    }
}

/// Returns the range of all possible partitions of a topic.
pub(crate) fn topic_range(topic: TopicId) -> RangeInclusive<TopicPartition> {
    let at = |number| TopicPartition { topic, partition: PartitionId::new(number) };
    at(0)..=at(u32::MAX)
}
