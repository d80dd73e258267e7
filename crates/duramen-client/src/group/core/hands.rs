//! Processed records and changed positions.

use std::sync::Arc;

use duramen_types::{Offset, PartitionId, Term, TopicPartition};

use super::Core;
use crate::ClientError;
use crate::group::event::GroupEvent;
use crate::group::part::{Part, Stage};
use crate::group::progress::Progress;

impl Core {
    /// Marks a record as processed, unless the partition's position was reset since. Returns
    /// whether the member's task has to inform the coordinator.
    pub(in crate::group) fn done(
        &mut self,
        key: TopicPartition,
        life: u64,
        offset: Offset,
    ) -> bool {
        self.settle(key, life, |part| part.progress.done(offset))
    }

    /// Marks a record as abandoned: it was dropped without being processed.
    pub(in crate::group) fn give_up(
        &mut self,
        key: TopicPartition,
        life: u64,
        offset: Offset,
    ) -> bool {
        self.may_have_abandoned = true;
        self.waker.wake();
        let events = Arc::clone(&self.events);
        self.settle(key, life, |part| {
            let given_up = part.progress.give_up(offset);
            if given_up {
                events.push(GroupEvent::GivenUp { partition: part.name.clone(), offset });
            }
            given_up
        })
    }

    /// Returns the error for an unreported abandoned record of a partition that is being read.
    pub(in crate::group) fn take_abandoned(&mut self) -> Option<ClientError> {
        if !self.may_have_abandoned {
            return None;
        }
        let error = self.parts.values_mut().filter(|part| part.gives()).find_map(|part| {
            let offset = part.progress.take_abandoned()?;
            let (topic, partition) = (Arc::clone(&part.name.topic), part.name.partition);
            Some(ClientError::RecordAbandoned { topic, partition, offset })
        });
        self.may_have_abandoned = error.is_some();
        error
    }

    /// Whether a partition may return another record. A limited partition leaves as much room free
    /// as it uses, so that a stuck partition does not stop the others. Its records exceed its share
    /// of the buffer size by at most one record. It may always hold one record.
    pub(in crate::group) fn has_room(&self, part: &Part) -> bool {
        let free = self.options.unprocessed_max.saturating_sub(self.held);
        let share = self.options.buffer_bytes / self.parts.len().max(1);
        let fits = part.progress.unprocessed_bytes() <= share;
        !self.limits_partitions || (fits && part.progress.held() < free.max(1))
    }

    /// Whether a partition is revoked. Returns `None` if it was lost or its position was reset.
    pub(in crate::group) fn is_revoked(&self, key: TopicPartition, life: u64) -> Option<bool> {
        self.parts.get(&key).filter(|part| part.life == life && !part.void).map(|part| part.revoked)
    }

    /// Leaves the unprocessed records to the partition's next consumer. The partition must return
    /// no further records. Returns whether the member's task has to inform the coordinator.
    pub(in crate::group) fn discard_unprocessed(&mut self, key: TopicPartition, life: u64) -> bool {
        self.settle(key, life, |part| {
            part.progress.discard_unprocessed();
            true
        })
    }

    fn settle(
        &mut self,
        key: TopicPartition,
        life: u64,
        settle: impl FnOnce(&mut Part) -> bool,
    ) -> bool {
        let Some(part) = self.parts.get_mut(&key).filter(|part| part.life == life) else {
            return false;
        };
        let before = part.progress.held();
        if !settle(part) {
            return false;
        }
        let was_full = self.held >= self.options.unprocessed_max;
        self.held = self.held - before + part.progress.held();
        if was_full {
            self.waker.wake();
        }
        part.revoked && part.progress.unprocessed() == 0
    }

    /// Continues at another position of a partition. Records returned before are ignored.
    pub(in crate::group) fn moved(&mut self, key: TopicPartition, to: Offset) -> bool {
        let Some(part) = self.parts.get_mut(&key).filter(|part| !part.revoked && !part.void) else {
            return false;
        };
        self.lives += 1;
        self.held -= part.progress.held();
        let committed = part.progress.last_committed();
        part.life = self.lives;
        part.progress = Progress::new(to, Term::ZERO, committed);
        part.stage = Stage::Ready;
        true
    }

    /// Finds a granted partition by its name.
    pub(in crate::group) fn find(&self, topic: &str, partition: PartitionId) -> Option<&Part> {
        let is = |part: &&Part| &*part.name.topic == topic && part.name.partition == partition;
        self.parts.values().filter(|part| !part.revoked).find(is)
    }
}
