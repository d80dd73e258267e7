//! Writes the journal's batches, one at a time. What arrives during a sync forms the next batch.
//!
//! Only the write is serial. If logs are waiting after a batch of many logs, another thread writes the
//! next one while this one sends the answers.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use duramen_env::panics::lock;
use duramen_env::rare::Rare;
use duramen_log::{Added, Committed, Journal, Log, LogError};

use super::NodeJournal;
use crate::group_commit::Turn;
use crate::health::RunningSync;
use crate::limits;

/// Logs with the turns of their next syncs.
pub(super) type Waiting = VecDeque<(Arc<Log>, Turn)>;

impl NodeJournal {
    /// Starts a thread that writes batches. The caller must have set `is_writing`, or be the writer.
    pub(super) fn start_writer(self: &Arc<Self>) {
        let writer = Arc::clone(self);
        let sync = self.parts.watch.begin();
        self.parts.env.tasks.blocking_detached("journal-sync", move || writer.write(sync));
    }

    fn write(self: &Arc<Self>, first: RunningSync) {
        let mut first = Some(first);
        while let Some(mut waiting) = self.take_waiting() {
            let _sync = first.take().unwrap_or_else(|| self.parts.watch.begin());
            let mut taken = Vec::with_capacity(waiting.len());
            let (journal, committed) = match self.write_batch(&mut waiting, &mut taken) {
                Ok(written) => written,
                Err(error) => {
                    taken.extend(waiting.into_iter().map(|(_, turn)| turn));
                    fall_back_or_fail(taken, error);
                    continue;
                }
            };
            let is_awaited = self.put_back(waiting);
            let is_large = taken.len() >= self.parts.scale.count(limits::JOURNAL_HANDOVER_LOGS);
            let hands_over = is_awaited && is_large;
            if hands_over {
                Rare::JournalIsHandedOver.reach();
                self.start_writer();
            }
            // Copies the payloads out of their requests.
            drop(committed);
            for turn in taken {
                turn.finish(&Ok(()));
            }
            journal.write_hint();
            if hands_over {
                return;
            }
        }
    }

    /// Takes all waiting logs. If there are none, the caller is no longer the writer.
    fn take_waiting(&self) -> Option<Waiting> {
        let mut queue = lock(&self.queue);
        queue.is_writing = !queue.waiting.is_empty();
        if !queue.is_writing {
            return None;
        }
        Some(std::mem::take(&mut queue.waiting))
    }

    /// Puts the logs that did not fit into the batch at the front of the queue. Returns whether any
    /// log is waiting.
    fn put_back(&self, mut left: Waiting) -> bool {
        let mut queue = lock(&self.queue);
        left.append(&mut queue.waiting);
        queue.waiting = left;
        !queue.waiting.is_empty()
    }

    /// Makes the frames of the first waiting logs durable, and moves their turns to `taken`.
    fn write_batch(
        &self,
        waiting: &mut Waiting,
        taken: &mut Vec<Turn>,
    ) -> Result<(&Journal, Committed), LogError> {
        let journal = self.journal.get().map_or_else(|| self.create(), Ok)?;
        let started = self.parts.env.clock.monotonic();
        let mut batch = journal.begin()?;
        while let Some((log, mut turn)) = waiting.pop_front() {
            // The requests first, so that the batch has the frames of all of them.
            match if turn.gather() { batch.add(&log) } else { Added::Refused } {
                Added::Taken => taken.push(turn),
                Added::Refused => turn.sync_alone(),
                Added::BatchFull => {
                    waiting.push_front((log, turn));
                    break;
                }
            }
        }
        let committed = batch.commit();
        // A failed batch also leaves claims to release.
        self.used.notify_one();
        let committed = committed?;
        if committed.has_due {
            self.sync_wanted.notify_one();
        }
        if !taken.is_empty() {
            self.parts.times.record(self.parts.env.clock.monotonic().saturating_sub(started));
        }
        Ok((journal, committed))
    }
}

/// Lets the logs sync their segments if the journal has no room or is closed. Otherwise they fail.
fn fall_back_or_fail(turns: Vec<Turn>, error: LogError) {
    if matches!(error, LogError::Full | LogError::Closed) {
        turns.into_iter().for_each(Turn::sync_alone);
        return;
    }
    let failed = Err(Arc::new(io::Error::other(error)));
    for turn in turns {
        turn.finish(&failed);
    }
}
