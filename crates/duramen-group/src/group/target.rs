//! Resolves subscriptions and sets the target assignment.

use std::collections::BTreeMap;

use duramen_types::{MetadataIndex, TopicId, TopicPartition};

use crate::epoch::GroupEpoch;
use crate::group::{Context, Group};
use crate::holdings::{Target, topic_range};
use crate::limits::{GROUP_PARTITIONS_MAX, GROUP_TOPICS_MAX};
use crate::name::MemberId;
use crate::outcome::{Bound, Outcome, Refusal};
use crate::subscription::Resolution;

impl Group {
    pub(super) fn resolve(&mut self, resolution: &Resolution) -> Result<Outcome, Refusal> {
        if resolution.index < self.resolution.index {
            return Err(Refusal::StaleMetadata { known: self.resolution.index });
        }
        if !resolution.is_whole() {
            return Err(Refusal::BadResolution);
        }
        let mut merged = self.resolution.clone();
        merged.merge(resolution);
        merged.prune(&self.subscribers);
        let matched: usize = merged.patterns.values().map(std::collections::BTreeSet::len).sum();
        if merged.partitions.len() > GROUP_TOPICS_MAX || matched > GROUP_PARTITIONS_MAX {
            return Err(Refusal::TooMany { what: Bound::Topics });
        }
        if merged.partition_count() > GROUP_PARTITIONS_MAX as u64 {
            return Err(Refusal::TooMany { what: Bound::Partitions });
        }
        if !merged.is_same_as(&self.resolution) {
            self.epoch = self.epoch.next();
        }
        self.resolution = merged;
        if self.members.is_empty() {
            self.target_epoch = self.epoch;
        }
        Ok(Outcome::Resolved { epoch: self.epoch })
    }

    pub(super) fn assign(
        &mut self,
        epoch: GroupEpoch,
        target: &BTreeMap<MemberId, Vec<TopicPartition>>,
        context: &mut Context<'_>,
    ) -> Result<Outcome, Refusal> {
        if epoch != self.epoch {
            return Err(Refusal::StaleTarget { current: self.epoch });
        }
        let target = self.check_target(target)?;
        let changed = differences(&self.target, &target);
        (self.target, self.target_epoch) = (target, epoch);
        self.settle(&changed, context);
        let is_moving = |(partition, holder): &(TopicPartition, &MemberId)| {
            self.target.get(partition).is_some_and(|next| next != *holder)
        };
        let moving = self.holdings.revoked().filter(is_moving).count();
        Ok(Outcome::Assigned { moving: u32::try_from(moving).unwrap_or(u32::MAX) })
    }

    pub(super) fn set_assignor(&mut self, name: &str) -> Result<Outcome, Refusal> {
        if self.members.is_empty() {
            return Err(Refusal::UnknownMember);
        }
        if self.assignor() != Some(name) {
            self.assignor = Some(name.into());
            self.epoch = self.epoch.next();
        }
        Ok(Outcome::Resolved { epoch: self.epoch })
    }

    /// Returns the name of the assignor that a member has selected.
    #[must_use]
    pub fn assignor(&self) -> Option<&str> {
        self.assignor.as_deref()
    }

    fn check_target(
        &self,
        target: &BTreeMap<MemberId, Vec<TopicPartition>>,
    ) -> Result<Target, Refusal> {
        let input = self.assign_input();
        let (mut entries, mut is_stale) = (Vec::new(), false);
        for (id, partitions) in target {
            // Another process has taken over the static member. This changes its id but not the
            // group epoch.
            let Some(member) = input.members.get(id) else {
                is_stale = true;
                break;
            };
            for partition in partitions {
                let count = input.partitions.get(&partition.topic).copied().unwrap_or(0);
                if partition.partition.get() >= count || !member.reads(partition.topic) {
                    return Err(Refusal::BadTarget);
                }
                entries.push((*partition, id.clone()));
            }
        }
        let (count, checked) = (entries.len(), Target::from_iter(entries));
        if checked.len() < count {
            return Err(Refusal::BadTarget);
        }
        if is_stale { Err(Refusal::StaleTarget { current: self.epoch }) } else { Ok(checked) }
    }

    /// Whether [`Self::forget_topic`] would change anything.
    pub(crate) fn has_topic(&self, topic: TopicId) -> bool {
        self.resolution.partitions.contains_key(&topic)
            || self.target.range(topic_range(topic)).next().is_some()
            || self.holdings.has_topic(topic)
            || self.offsets.has_topic(topic)
    }

    /// Removes a deleted topic with its offsets and subscriptions. Partitions that members still
    /// hold are revoked, and commits for them are rejected. Returns the number of removed offsets.
    pub(crate) fn forget_topic(
        &mut self,
        topic: TopicId,
        index: MetadataIndex,
        context: &mut Context<'_>,
    ) -> usize {
        if self.classic.is_some() {
            // The group's leader notices that the topic was deleted.
            return self.offsets.remove_topic(topic);
        }
        let assigned: Vec<_> = self.target.range(topic_range(topic)).map(|(at, _)| *at).collect();
        if self.resolution.partitions.contains_key(&topic) || !assigned.is_empty() {
            self.resolution.forget(topic);
            self.resolution.index = self.resolution.index.max(index);
            for partition in &assigned {
                self.target.remove(partition);
            }
            self.epoch = self.epoch.next();
            self.settle(&assigned, context);
        }
        self.holdings.void(topic);
        self.offsets.remove_topic(topic)
    }
}

/// Returns the partitions whose member differs between two targets.
fn differences(old: &Target, new: &Target) -> Vec<TopicPartition> {
    let (mut old, mut changed) = (old.iter().peekable(), Vec::new());
    for (partition, member) in new {
        while let Some((removed, _)) = old.next_if(|(at, _)| *at < partition) {
            changed.push(*removed);
        }
        if old.next_if(|(at, _)| *at == partition).is_none_or(|(_, before)| before != member) {
            changed.push(*partition);
        }
    }
    changed.extend(old.map(|(removed, _)| *removed));
    changed
}
