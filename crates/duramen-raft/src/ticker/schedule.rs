//! Groups in the order in which their visits are due.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::limits;
use crate::types::GroupId;

/// Has each group at most once.
#[derive(Default)]
pub(super) struct Schedule {
    order: BTreeSet<(Instant, GroupId)>,
    due: BTreeMap<GroupId, Instant>,
}

impl Schedule {
    /// Adds a group, unless it is due earlier already.
    pub(super) fn add(&mut self, group: GroupId, at: Instant) {
        if self.due.get(&group).is_none_or(|due| at < *due) {
            self.remove(group);
            self.due.insert(group, at);
            self.order.insert((at, group));
        }
    }

    /// Adds groups that are due now. Those in `first` come before the others.
    pub(super) fn add_all(&mut self, all: Vec<GroupId>, first: &BTreeSet<GroupId>, now: Instant) {
        let earlier = now.checked_sub(limits::TICK).unwrap_or(now);
        for group in all {
            self.add(group, if first.contains(&group) { earlier } else { now });
        }
    }

    /// Makes all groups due.
    pub(super) fn hurry(&mut self, now: Instant) {
        while let Some(&(_, group)) = self.order.last().filter(|(due, _)| *due > now) {
            self.add(group, now);
        }
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        if let Some(due) = self.due.remove(&group) {
            self.order.remove(&(due, group));
        }
    }

    pub(super) fn contains(&self, group: GroupId) -> bool {
        self.due.contains_key(&group)
    }

    pub(super) fn is_due(&self, group: GroupId, now: Instant) -> bool {
        self.due.get(&group).is_some_and(|due| *due <= now)
    }

    /// Removes the group that has been due for the longest time.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<GroupId> {
        let (_, group) = self.order.first().copied().filter(|(due, _)| *due <= now)?;
        self.remove(group);
        Some(group)
    }

    pub(super) fn len(&self) -> usize {
        self.due.len()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use duramen_types::{PartitionId, TopicId, TopicPartition};

    use super::*;

    #[test]
    fn groups_are_taken_once_at_their_earliest_time() {
        let (topic, partition) = (TopicId::from_bytes([1; 16]), PartitionId::new(0));
        let (a, b) = (GroupId::Metadata, GroupId::Partition(TopicPartition { topic, partition }));
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (group, seconds) in [(a, 3), (b, 4), (b, 2), (a, 9)] {
            schedule.add(group, at(seconds));
        }
        assert_eq!((schedule.len(), schedule.take_due(at(1))), (2, None));
        assert_eq!([3; 3].map(|now| schedule.take_due(at(now))), [Some(b), Some(a), None]);
        schedule.add_all(vec![a, b], &BTreeSet::from([b]), at(5));
        assert_eq!([5; 3].map(|now| schedule.take_due(at(now))), [Some(b), Some(a), None]);
    }
}
