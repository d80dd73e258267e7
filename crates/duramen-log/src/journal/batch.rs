//! Collects the new frames of some logs, and makes them durable together.

use std::ops::Range;
use std::sync::{Arc, MutexGuard};

use duramen_env::Rope;
use duramen_env::panics::lock;
use duramen_types::LogIndex;

use super::Journal;
use super::ring::Ring;
use crate::error::LogError;
use crate::format::journal::BODY_BYTES;
use crate::log::{Log, Refusal};

/// The part of the ring that only copies of stranded frames may use, and that they may fill.
const SPARE_PART: u64 = 8;

/// Whether a batch has taken the frames of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Added {
    /// All frames that were appended so far are durable when the batch is committed.
    Taken,
    /// They may fit into the next batch.
    BatchFull,
    /// The log must be synced instead.
    Refused,
}

/// The next write of a journal. If it is dropped, its frames can be added to another one.
#[derive(Debug)]
pub struct Batch<'a> {
    journal: &'a Journal,
    ring: MutexGuard<'a, Ring>,
    /// The first sector that is needed.
    start: u64,
    records: Rope,
    taken: Vec<Taken>,
}

/// A log, with the generation and the indexes of the frames that a batch has taken.
type Taken = (Arc<Log>, u64, Range<LogIndex>);

/// A durable batch. When it is dropped, its frames get memory of their own. The next batch need not
/// wait for that.
#[derive(Debug)]
pub struct Committed {
    taken: Vec<Taken>,
    /// Whether [`Journal::due`] may have logs now.
    pub has_due: bool,
}

impl Drop for Committed {
    fn drop(&mut self) {
        for (log, _, indexes) in &self.taken {
            log.detach_payloads(indexes);
        }
    }
}

impl<'a> Batch<'a> {
    pub(super) fn begin(journal: &'a Journal) -> Result<Self, LogError> {
        let mut ring = lock(&journal.ring);
        ring.check_usable()?;
        let start = lock(&journal.claims).needed().start;
        let records = std::mem::take(&mut ring.records);
        let mut batch = Self { journal, ring, start, records, taken: Vec::new() };
        batch.carry_stranded()?;
        Ok(batch)
    }

    /// Writes the oldest frames again if their logs cannot be opened, so that they do not block the
    /// ring.
    fn carry_stranded(&mut self) -> Result<(), LogError> {
        let (sector, room) = (self.ring.next(), self.ring.room(self.start, 0));
        let bytes_max = usize::try_from(self.spare()).unwrap_or(0) * BODY_BYTES;
        let mut carried = Vec::new();
        for (replica, frames) in lock(&self.journal.claims).stranded(self.half(), bytes_max) {
            if self.records.len() + frames.bytes() > room {
                break;
            }
            frames.put_records(replica, &mut self.records);
            carried.push(replica);
        }
        if carried.is_empty() {
            return Ok(());
        }
        self.write()?;
        let mut claims = lock(&self.journal.claims);
        carried.into_iter().for_each(|replica| claims.moved(replica, sector));
        self.start = claims.needed().start;
        Ok(())
    }

    fn write(&mut self) -> Result<(), LogError> {
        let written = self.ring.append(self.start, &mut self.records);
        self.records.clear();
        lock(&self.journal.claims).set_end(self.ring.end());
        written
    }

    const fn spare(&self) -> u64 {
        self.journal.head.sectors / SPARE_PART
    }

    /// The sectors before this one lie more than half a ring back.
    fn half(&self) -> u64 {
        self.ring.next().saturating_sub(self.journal.head.sectors / 2)
    }

    /// Adds the frames of a log that are not durable yet. Does not access the disk.
    pub fn add(&mut self, log: &Arc<Log>) -> Added {
        let room = self.ring.room(self.start, self.spare()).saturating_sub(self.records.len());
        // Locked first, so that no claim follows the removal of its replica.
        let mut claims = lock(&self.journal.claims);
        match log.take_for_journal(room, &mut self.records) {
            Ok((from, mark)) => {
                if from < mark.end {
                    claims.add(log, self.ring.next(), mark);
                    self.taken.push((Arc::clone(log), mark.generation, from..mark.end));
                }
                Added::Taken
            }
            Err(Refusal::NoRoom) if !self.records.is_empty() => Added::BatchFull,
            Err(Refusal::NoRoom | Refusal::Unsuited) => Added::Refused,
        }
    }

    /// Writes and syncs the frames.
    ///
    /// # Errors
    /// After [`LogError::Full`] and [`LogError::Closed`], the logs must be synced instead. Any other
    /// error poisons the journal.
    pub fn commit(mut self) -> Result<Committed, LogError> {
        if !self.records.is_empty() {
            self.write()?;
        }
        let taken = std::mem::take(&mut self.taken);
        for (log, generation, indexes) in &taken {
            log.batch_committed(*generation, indexes.end);
        }
        let has_due = lock(&self.journal.claims).has_due(self.half());
        Ok(Committed { taken, has_due })
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.records.clear();
        self.ring.records = std::mem::take(&mut self.records);
        for (log, _, indexes) in &self.taken {
            log.batch_aborted(indexes.start);
        }
    }
}
