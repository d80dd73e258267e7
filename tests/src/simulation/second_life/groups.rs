//! Checks the offsets of the restored groups, and lets the groups continue.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{GroupOptions, GroupSubscription};
use duramen_copy::SavedRange;
use tokio::time::timeout;

use super::{Event, Restored};
use crate::simulation::SimError;
use crate::simulation::reading::Reading;

/// Maximum time for a new member to get its next record.
const RECORD_WITHIN: Duration = Duration::from_secs(20);

/// The committed offsets by group and partition.
pub(super) type Offsets = BTreeMap<String, BTreeMap<u32, u64>>;

impl Restored<'_> {
    /// Returns the offsets in a topic of the groups that the catalog names.
    pub(super) async fn offsets(&self, topic: &str) -> Result<Offsets, String> {
        let groups = self.ranges(topic).flat_map(|it| it.groups.keys());
        let mut all: Offsets = groups.map(|group| (group.clone(), BTreeMap::new())).collect();
        for (group, offsets) in &mut all {
            let describe = async || self.client.groups().describe(group).await;
            for found in self.world.insist("describe a group", describe).await?.partitions {
                if let Some(committed) = found.committed
                    && &*found.partition.topic == topic
                {
                    offsets.insert(found.partition.partition.get(), committed.offset.get());
                }
            }
        }
        Ok(all)
    }

    /// Checks that the catalog has the commits that were accepted before it began.
    pub(super) fn check_commits(&self) -> Result<(), String> {
        for SavedRange { topic, partition, groups, .. } in &self.saved {
            let commits = self.timeline.commits_before(self.writing.start, topic, *partition);
            for (group, offset) in commits {
                if groups.get(group) < Some(&offset) {
                    return Err(format!(
                        "the catalog lacks the commit of {group} at {topic}-{partition}/{offset}"
                    ));
                }
                self.world.count("saved_commits");
            }
        }
        Ok(())
    }

    /// Checks that each group has its saved offset, and is ahead of neither its records nor its work.
    pub(super) fn check_offsets(
        &self,
        range: &SavedRange,
        reading: &Reading,
        offsets: &Offsets,
    ) -> Result<(), String> {
        let SavedRange { topic, partition, .. } = range;
        // Retention also moves a group.
        let old_start = self.legacy.topics[topic][*partition as usize].offsets.start;
        let start = reading.offsets.start;
        for (group, saved) in &range.groups {
            let least = range.offsets.end.min(*saved);
            let mut most = least;
            let reached = self.timeline.of(Event::Reached(group.clone()), topic, *partition);
            if !reached.is_empty() {
                let in_time = reached.iter().filter(|(at, _)| *at <= self.writing.end);
                most = most.min(in_time.map(|it| it.1).fold(old_start, u64::max));
            }
            let allowed = least..=most.max(start);
            let offset = offsets[group].get(partition);
            if !offset.is_some_and(|it| allowed.contains(it)) {
                return Err(format!(
                    "{group} is at {offset:?} of {topic}-{partition}, not in {allowed:?}"
                ));
            }
            self.world.count("restored_offsets");
        }
        Ok(())
    }

    /// Lets each group read and commit exactly the rest of a topic that keeps all records.
    pub(super) async fn continue_groups(
        &self,
        topic: &str,
        readings: &[Reading],
    ) -> Result<(), SimError> {
        for (group, mut offsets) in self.offsets(topic).await? {
            let next = |offsets: &BTreeMap<u32, u64>, partition: u32| {
                let from = offsets.get(&partition).copied().unwrap_or(0);
                readings[partition as usize].values.range(from..).next().map(|it| *it.0)
            };
            let topics = GroupSubscription::topics([topic]);
            let mut member =
                self.client.group_consumer(&group, topics, GroupOptions::default()).await?;
            while self.ranges(topic).any(|it| next(&offsets, it.partition).is_some()) {
                let record = timeout(RECORD_WITHIN, member.next()).await.ok().flatten();
                let record = record.ok_or_else(|| format!("{group} is stuck in {topic}"))??;
                let partition = record.partition.get();
                let offset = record.offset.get();
                if next(&offsets, partition) != Some(offset) {
                    return Err(format!("{group} jumps to {topic}-{partition}/{offset}").into());
                }
                offsets.insert(partition, offset + 1);
                record.done();
            }
            member.close().await?;
            let committed = &self.offsets(topic).await?[&group];
            if offsets.iter().any(|(partition, end)| committed.get(partition) < Some(end)) {
                return Err(format!("{group} has committed {committed:?}, not {offsets:?}").into());
            }
            self.world.count("restored_groups");
        }
        Ok(())
    }
}
