//! Plans a resolution that stays within the limits, so that one subscription cannot stop a group.
//!
//! The topics that the group already reads come first. Then each name and pattern gets its new
//! topics and partitions if all of them fit, in the order in which the members joined.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{MetadataIndex, TopicId};

use super::Group;
use crate::limits::{GROUP_PARTITIONS_MAX, GROUP_TOPICS_MAX, SMALL_WORK_ITEMS};
use crate::name::MemberId;
use crate::outcome::Bound;
use crate::subscription::{Resolution, Selector};

/// The members with a name or pattern that does not fit, and the limit that it exceeds.
pub type Excess = BTreeMap<MemberId, Bound>;

/// The topics that a group can read.
#[derive(Debug, Default)]
pub struct ResolutionPlan {
    /// The names and patterns that fit.
    pub resolution: Resolution,
    /// The members whose subscriptions are incomplete in it.
    pub excess: Excess,
    /// The total number of partitions.
    partitions: usize,
    /// The number of matching topics, counted for each pattern.
    matches: usize,
}

impl Group {
    /// Whether visiting the group and all subscribed partitions takes too long for an async thread.
    #[must_use]
    pub fn is_slow_to_read(&self) -> bool {
        self.is_large() || self.resolution.partition_count() > SMALL_WORK_ITEMS as u64
    }

    /// Whether a member subscribes with a pattern.
    #[must_use]
    pub fn has_patterns(&self) -> bool {
        matches!(self.subscribers.selectors().next_back(), Some(Selector::Pattern(_)))
    }

    /// Resolves the subscriptions as far as the limits allow. `find` returns the topics of a
    /// selector at the metadata index, with their numbers of partitions. `room` is the shard's
    /// [`partition_room`](crate::State::partition_room).
    pub fn plan_resolution(
        &self,
        index: MetadataIndex,
        room: usize,
        mut find: impl FnMut(&Selector) -> BTreeMap<TopicId, u32>,
    ) -> ResolutionPlan {
        let mut plan = ResolutionPlan::default();
        plan.resolution.index = index;
        let mut grown = BTreeSet::new();
        for selector in self.subscribers.selectors() {
            if let Some(known) = self.resolution.get(selector) {
                let found = find(selector);
                let kept = known.into_iter().filter_map(|topic| {
                    let count = found.get(&topic)?.min(self.resolution.partitions.get(&topic)?);
                    Some((topic, *count))
                });
                let kept = kept.collect();
                plan.insert(selector.clone(), &kept);
                if kept == found {
                    continue;
                }
            }
            grown.insert(selector);
        }
        let room = room.saturating_add(self.size().partitions);
        let mut members: Vec<_> = self.members.iter().collect();
        members.sort_by_key(|(_, member)| member.joined);
        let mut rejected = BTreeMap::new();
        for (id, member) in members {
            for selector in member.subscription.selectors() {
                if grown.remove(&selector) {
                    let found = find(&selector);
                    match plan.exceeded_limit(&selector, &found, room) {
                        None => plan.insert(selector.clone(), &found),
                        Some(bound) => drop(rejected.insert(selector.clone(), bound)),
                    }
                }
                plan.excess.extend(rejected.get(&selector).map(|bound| (id.clone(), *bound)));
            }
        }
        plan
    }
}

impl ResolutionPlan {
    /// Returns the limit that the group would exceed with these topics, if any.
    fn exceeded_limit(
        &self,
        selector: &Selector,
        found: &BTreeMap<TopicId, u32>,
        room: usize,
    ) -> Option<Bound> {
        let (mut topics, mut partitions) = (self.resolution.partitions.len(), self.partitions);
        for (topic, count) in found {
            let known = self.resolution.partitions.get(topic).copied();
            topics += usize::from(known.is_none());
            partitions += count.saturating_sub(known.unwrap_or(0)) as usize;
        }
        if topics > GROUP_TOPICS_MAX
            || self.matches_with(selector, found.len()) > GROUP_PARTITIONS_MAX
        {
            Some(Bound::Topics)
        } else if partitions > GROUP_PARTITIONS_MAX {
            Some(Bound::Partitions)
        } else {
            // The shard counts the target and the holder of each partition.
            (partitions > self.partitions && topics + 2 * partitions > room)
                .then_some(Bound::ShardPartitions)
        }
    }

    /// Returns the value of `matches` if a selector had this many topics.
    fn matches_with(&self, selector: &Selector, topics: usize) -> usize {
        let Selector::Pattern(text) = selector else { return self.matches };
        self.matches + topics - self.resolution.patterns.get(text).map_or(0, BTreeSet::len)
    }

    /// Sets the topics of a selector, which include its previous ones.
    fn insert(&mut self, selector: Selector, found: &BTreeMap<TopicId, u32>) {
        self.matches = self.matches_with(&selector, found.len());
        for (topic, count) in found {
            let before = self.resolution.partitions.insert(*topic, *count);
            self.partitions += count.saturating_sub(before.unwrap_or(0)) as usize;
        }
        let mut topics = found.keys().copied();
        match selector {
            Selector::Name(name) => drop(self.resolution.names.insert(name, topics.next())),
            Selector::Pattern(text) => {
                drop(self.resolution.patterns.insert(text, topics.collect()))
            }
        }
    }
}
