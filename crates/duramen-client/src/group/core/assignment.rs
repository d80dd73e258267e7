//! Applies assignments: kept partitions continue, new ones start, revoked ones are released.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1;
use duramen_types::{Offset, PartitionId, TopicId, TopicPartition};
use tokio::time::Instant;

use super::Core;
use crate::group::event::GroupEvent;
use crate::group::part::{Part, StartPart};
use crate::{NamedPartition, Start};

/// The partitions whose state changed.
#[derive(Default)]
struct Changes {
    granted: Vec<NamedPartition>,
    revoked: Vec<NamedPartition>,
    released: Vec<NamedPartition>,
    lost: Vec<NamedPartition>,
    reset: Vec<NamedPartition>,
    start: Vec<StartPart>,
}

impl Core {
    /// Applies an assignment unless it is outdated. Returns the partitions to start.
    pub(super) fn assigned(
        &mut self,
        now: Instant,
        assignment: v1::MemberAssignment,
    ) -> Vec<StartPart> {
        let Some(link) = &mut self.link else { return Vec::new() };
        let first = !std::mem::replace(&mut link.answered, true);
        let (fresh, first_join) = (link.fresh, link.first_join);
        if first {
            link.next_heartbeat = now;
        }
        if assignment.epoch < self.epoch {
            return Vec::new();
        }
        self.take_times(&assignment);
        self.subscribed_at = self.subscribed_at.or(assignment.stream_opened_at.map(|at| (now, at)));
        self.group_active_at = self.group_active_at.or(assignment.group_active_at);
        if first && fresh {
            // A join was replicated to a majority, so it confirms the lease. A resumed stream may
            // have been accepted by a deposed coordinator: only heartbeats confirm its lease.
            self.lease.confirm(first_join, self.session, Duration::ZERO);
            self.events.push(GroupEvent::Joined { member_id: self.member_id.clone() });
        }
        let previous = std::mem::replace(&mut self.epoch, assignment.epoch);
        let mut changes = Changes::default();
        self.take_revoked(&assignment, previous, &mut changes);
        self.take_granted(assignment.granted, &mut changes);
        let grown = self.credit.share(self.options.buffer_bytes, self.parts.len());
        if grown {
            self.parts.values().for_each(|part| part.slot.poke());
        }
        self.tell(changes)
    }

    fn take_times(&mut self, assignment: &v1::MemberAssignment) {
        let millis = |told: u32| Some(Duration::from_millis(told.into())).filter(|t| !t.is_zero());
        self.session = millis(assignment.session_ms).unwrap_or(self.session);
        // At most a third of the session timeout, so that two heartbeats may get lost.
        let most = self.session / 3;
        self.heartbeat = millis(assignment.heartbeat_ms).unwrap_or(most).min(most);
    }

    /// Stops revoked partitions. Drops partitions that are neither granted nor revoked.
    fn take_revoked(
        &mut self,
        assignment: &v1::MemberAssignment,
        previous_epoch: u64,
        changes: &mut Changes,
    ) {
        let revoked: BTreeMap<TopicPartition, ()> =
            assignment.revoked.iter().filter_map(key).map(|key| (key, ())).collect();
        let granted: BTreeMap<TopicPartition, ()> = assignment
            .granted
            .iter()
            .filter_map(|granted| granted.partition.as_ref().and_then(key))
            .map(|key| (key, ()))
            .collect();
        self.revoked.retain(|key, _| revoked.contains_key(key));
        for key in revoked.keys() {
            self.revoked.entry(*key).or_insert(assignment.epoch);
            if let Some(part) = self.parts.get_mut(key).filter(|part| !part.revoked) {
                part.revoked = true;
                part.epoch_max = previous_epoch;
                part.stop();
                changes.revoked.push(part.name.clone());
            }
        }
        let is_gone =
            |key: &TopicPartition| !revoked.contains_key(key) && !granted.contains_key(key);
        let gone: Vec<TopicPartition> = self.parts.keys().copied().filter(is_gone).collect();
        for key in gone {
            if let Some(part) = self.remove(key) {
                let list = if part.revoked { &mut changes.released } else { &mut changes.lost };
                list.push(part.name.clone());
            }
        }
    }

    fn take_granted(&mut self, granted: Vec<v1::GrantedPartition>, changes: &mut Changes) {
        for granted in granted {
            let Some(partition) = &granted.partition else { continue };
            let Some(key) = key(partition) else { continue };
            let known = self.parts.get(&key);
            if known.is_some_and(|part| part.since == granted.since && !part.revoked) {
                continue;
            }
            let name = NamedPartition {
                topic: Arc::from(partition.topic.as_str()),
                topic_id: key.topic,
                partition: key.partition,
            };
            let old = self.remove(key);
            match &old {
                Some(part) if !part.revoked => changes.reset.push(name.clone()),
                _ => changes.granted.push(name.clone()),
            }
            self.lives += 1;
            let committed = granted.committed.map(|committed| Offset::new(committed.offset));
            let waker = &self.waker;
            let mut part = Part::new(name.clone(), granted.since, self.lives, committed, waker);
            part.paused = old.is_some_and(|old| old.paused);
            part.slot.set_paused(part.paused);
            let slot = Arc::clone(&part.slot);
            let initial = self.initial_position(granted.topic_created_at);
            changes.start.push(StartPart { key, life: self.lives, name, slot, committed, initial });
            self.parts.insert(key, part);
        }
    }

    /// Returns where to start without a committed offset. In a topic that is newer than the
    /// subscription, all records are new. A consumer's first subscription continues the group's.
    fn initial_position(&self, topic_created_at: Option<i64>) -> Start {
        let inherited = self.group_active_at.filter(|_| self.subscription_version == 0);
        let since = self.subscribed_at.map(|(_, at)| at).into_iter().chain(inherited).min();
        match (self.options.start, topic_created_at, since) {
            (Start::Last(_), Some(created), Some(since)) if created >= since => Start::First,
            (start, ..) => start,
        }
    }

    fn remove(&mut self, key: TopicPartition) -> Option<Part> {
        let mut part = self.parts.remove(&key)?;
        part.stop();
        self.held -= part.progress.held();
        Some(part)
    }

    fn tell(&mut self, changes: Changes) -> Vec<StartPart> {
        let tell = |partitions: Vec<NamedPartition>, event: fn(Vec<_>) -> GroupEvent| {
            if !partitions.is_empty() {
                self.events.push(event(partitions));
            }
        };
        tell(changes.released, GroupEvent::Released);
        tell(changes.lost, GroupEvent::Lost);
        tell(changes.revoked, GroupEvent::Revoked);
        tell(changes.granted, GroupEvent::Granted);
        for partition in changes.reset {
            self.events.push(GroupEvent::Reset(partition));
        }
        self.waker.wake();
        changes.start
    }
}

/// Returns the partition, or `None` if its topic id is invalid.
fn key(wire: &v1::TopicPartition) -> Option<TopicPartition> {
    let topic = TopicId::from_slice(&wire.topic_id)?;
    Some(TopicPartition { topic, partition: PartitionId::new(wire.partition) })
}
