//! The state shared by the handle of a group consumer, its tasks and its records.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use duramen_types::{Offset, Term, TopicPartition};
use futures::task::AtomicWaker;
use tokio::sync::{Notify, Semaphore};

use super::core::Core;
use super::part::{self, Stage, StartPart, Terms};
use super::part_task;
use super::progress::Progress;
use crate::limits;

/// The shared state of one group consumer.
#[derive(Debug)]
pub(super) struct Shared {
    core: Mutex<Core>,
    pub(super) terms: Terms,
    /// Wakes the caller that waits for a record.
    pub(super) waker: Arc<AtomicWaker>,
    /// Notifies the member's task of changes.
    pub(super) changed: Notify,
    /// Notifies the caller that waits for the first assignment.
    pub(super) joined: Notify,
    /// Starts the time limit of the member's task after the consumer was dropped.
    pub(super) dropped: Notify,
    /// Limits the number of callers that wait for a commit.
    pub(super) commit_turns: Semaphore,
}

impl Shared {
    pub(super) fn new(core: Core, terms: Terms, waker: Arc<AtomicWaker>) -> Self {
        Self {
            core: Mutex::new(core),
            terms,
            waker,
            changed: Notify::new(),
            joined: Notify::new(),
            dropped: Notify::new(),
            commit_turns: Semaphore::new(limits::COMMIT_WAITERS),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the tasks of granted partitions.
    pub(super) fn start(self: &Arc<Self>, parts: Vec<StartPart>) {
        for start in parts {
            let (key, slot) = (start.key, Arc::clone(&start.slot));
            let run = part_task::run(self.terms.clone(), Arc::downgrade(self), start);
            let task = self.terms.cluster.env.tasks.critical("client-group-partition", run);
            // Otherwise, the partition was lost again, and dropping the handle stops its task. Its life
            // is no proof of that, because another thread may have made a seek.
            let is_same = |part: &&mut part::Part| Arc::ptr_eq(&part.slot, &slot);
            if let Some(part) = self.lock().parts.get_mut(&key).filter(is_same) {
                part.task = Some(task);
            }
        }
    }

    /// Starts a partition at the position that was looked up, unless a seek has come first. A position
    /// that is not the committed one must be committed before records are returned.
    pub(super) fn located(&self, start: &StartPart, offset: Offset, leader_epoch: Term) {
        let mut core = self.lock();
        let is_same = |part: &&mut part::Part| part.life == start.life && !part.revoked;
        let Some(part) = core.parts.get_mut(&start.key).filter(is_same) else { return };
        let is_fresh = start.committed.is_none();
        // Under the lock, so that it cannot undo a seek.
        part.slot.begin(offset, is_fresh && start.initial == crate::Start::First);
        if is_fresh {
            part.progress = Progress::new(offset, leader_epoch, None);
            part.stage = Stage::Initial;
            drop(core);
            self.changed.notify_one();
        }
    }

    /// Marks a record as processed.
    pub(super) fn done(&self, key: TopicPartition, life: u64, offset: Offset) {
        if self.lock().done(key, life, offset) {
            self.changed.notify_one();
        }
    }

    /// Handles a record that was dropped without being processed.
    pub(super) fn give_up(&self, key: TopicPartition, life: u64, offset: Offset) {
        if self.lock().give_up(key, life, offset) {
            self.changed.notify_one();
        }
    }

    /// Whether the session is valid and the partition's position was not reset since the record was
    /// read.
    pub(super) fn is_current(&self, key: TopicPartition, life: u64) -> bool {
        let core = self.lock();
        let sure = core.lease.is_sure(tokio::time::Instant::now());
        sure && core.parts.get(&key).is_some_and(|part| part.life == life && !part.void)
    }

    /// Ends the consumer without informing the coordinator.
    pub(super) fn abandon(&self) {
        self.lock().end();
        self.changed.notify_one();
    }
}
