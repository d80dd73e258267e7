//! Moves the log start and the replay start of a replica.
//!
//! ```text
//! log start ≤ replay start ≤ end of the entries that Raft has purged
//! ```
//! Raft purges the entries before a snapshot, and the replay start follows it. Their records are only
//! deleted as far as retention has asked for. The rest of a compacted partition stays readable.

use std::io;

use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use duramen_log::{LogError, LogStart};
use duramen_types::LogIndex;
use tokio::time::Instant;

use super::Replica;
use crate::tracker::Tracker;
use crate::types::{LogId, SnapshotFile, end_of, log_id_before};
use crate::{checkpoints, config, limits};

impl Replica {
    /// Records that Raft no longer needs the entries up to a committed one. The log is trimmed in
    /// the background.
    pub(crate) fn purge(&self, id: LogId) {
        // After a crash, the commit index in the log may be lower than the end of the snapshot.
        self.log.set_committed(LogIndex::new(id.index));
        let mut state = self.lock();
        state.purged = state.purged.max(Some(id));
        state.purge_delayed_since = None;
        drop(state);
        self.wake.notify_one();
    }

    /// Purges the entries before a partition's stored snapshot, if the node has stopped before it
    /// trimmed them. Raft would only do that for a later snapshot. Reads the disk.
    pub(super) fn resume_trim(&self) -> io::Result<()> {
        let untrimmed = self.purged_end().next()..=self.log.end_index();
        if let Some(stored) =
            self.stored_snapshot()?.filter(|it| untrimmed.contains(&it.end_index()))
        {
            Rare::TrimIsResumed.reach();
            self.check_history(&stored)?;
            self.set_log_start_target(stored.end_index());
            stored.last_log_id.into_iter().for_each(|id| self.purge(id));
        }
        Ok(())
    }

    /// The last entry that Raft has purged, even if the log is not trimmed yet.
    pub(crate) fn purged(&self) -> Option<LogId> {
        log_id_before(&self.log.replay_start()).max(self.lock().purged)
    }

    /// The first index that Raft has not purged.
    pub(crate) fn purged_end(&self) -> LogIndex {
        self.purged().map_or(LogIndex::ZERO, end_of)
    }

    /// The end of the snapshot that retention or compaction waits for, if there is one.
    pub(crate) fn snapshot_target(&self) -> Option<LogIndex> {
        let purged_end = self.purged_end();
        let state = self.lock();
        state.log_start_target.max(Some(state.replay_target)).filter(|it| *it > purged_end)
    }

    /// Whether a follower that needs this entry must give up, and continue after a snapshot. openraft
    /// purges nothing while a stream needs any entry before the newest snapshot.
    pub(crate) fn is_purge_overdue(&self, needed: LogIndex) -> bool {
        if is_planted(Planted::WaitForSlowFollower) {
            return false;
        }
        let mut snapshot_end = LogIndex::ZERO;
        if self.machine.is_some() {
            // It is locked while a snapshot is written.
            let Ok(end) = self.snapshot_end.try_lock() else { return false };
            let kept = config::entries_kept(self.snapshot_entries);
            snapshot_end = LogIndex::new(end.get().saturating_sub(kept));
        }
        let mut state = self.lock();
        let patience = if Some(needed) < state.log_start_target {
            limits::RETENTION_PATIENCE
        } else if needed < state.replay_target.max(snapshot_end) {
            limits::SNAPSHOT_PATIENCE
        } else {
            return false;
        };
        state.purge_delayed_since.get_or_insert_with(Instant::now).elapsed() >= patience
    }

    /// Moves both starts as far as Raft and retention allow, and deletes the files before the log
    /// start. Accesses the disk.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let starts = || (self.log.start().first_index, self.log.replay_start().first_index);
        let (log_start, replay_start) = starts();
        let purged_end = self.purged_end();
        let target = self.log_start_target().unwrap_or_default().min(purged_end);
        if log_start < target || replay_start < purged_end {
            match self.move_starts(purged_end) {
                // A snapshot was installed meanwhile.
                Err(_) if starts() != (log_start, replay_start) => {}
                moved => moved?,
            }
        }
        self.note_trimmed(target);
        self.log.remove_garbage().map(drop).map_err(|error| self.io_error(error))
    }

    /// Records that a restart would trim the log up to an index, without applying any entry.
    pub(super) fn note_trimmed(&self, index: LogIndex) {
        let mut state = self.lock();
        state.trimmed_to = state.trimmed_to.max(index);
    }

    fn move_starts(&self, purged_end: LogIndex) -> io::Result<()> {
        let stored = if self.machine.is_none() { self.stored_snapshot()? } else { None };
        let kept_from = self.kept_from(purged_end, stored.as_ref());
        let start = self.log.log_start_at(kept_from).map_err(io::Error::other)?;
        if start == self.log.start() && purged_end == self.log.replay_start().first_index {
            // The target lies in the first gap.
            return Ok(());
        }
        let replay = match stored.filter(|snapshot| snapshot.end_index() == purged_end) {
            Some(snapshot) => snapshot.log_start(true),
            None => self.replay_start_at(purged_end, kept_from < purged_end)?,
        };
        match self.log.trim_keeping(start, replay) {
            Err(LogError::Closed) => return Ok(()),
            trimmed => trimmed.map_err(|error| self.io_error(error))?,
        }
        self.log_start_moved();
        let _one = lock(&self.snapshot_end);
        checkpoints::remove_below(&*self.env.disk, &self.dir, purged_end)
    }

    /// Returns the first index whose records must stay once Raft has purged the log up to an index.
    /// Only a trim stores the snapshot of a partition.
    pub(super) fn kept_from(
        &self,
        purged_end: LogIndex,
        stored: Option<&SnapshotFile>,
    ) -> LogIndex {
        if self.machine.is_some() {
            return purged_end;
        }
        let allowed = self.log_start_target().max(stored.map(SnapshotFile::end_index));
        allowed.unwrap_or_default().max(self.log.start().first_index).min(purged_end)
    }

    /// Returns the position of an index with the tracked state there. If records before it are kept,
    /// their markers will be removed. Reads the disk.
    pub(super) fn replay_start_at(
        &self,
        index: LogIndex,
        keeps_records: bool,
    ) -> io::Result<LogStart> {
        let current = self.log.replay_start();
        if index == current.first_index {
            return Ok(current);
        }
        let start = self.log_start_at(index)?;
        if !keeps_records {
            return Ok(start);
        }
        let mut tracker = Tracker::decode(&start.state).map_err(io::Error::other)?;
        tracker.partition.forget_aborted(start.base_offset);
        Ok(LogStart { state: tracker.encode(), ..start })
    }

    pub(crate) fn log_start_target(&self) -> Option<LogIndex> {
        self.lock().log_start_target
    }

    /// Sets the first index to keep. The log is trimmed in the background.
    pub(crate) fn set_log_start_target(&self, index: LogIndex) {
        let mut state = self.lock();
        state.log_start_target = state.log_start_target.max(Some(index));
        drop(state);
        self.wake.notify_one();
    }

    /// Sets the replay start of a committed plan. It is stored in the background.
    pub(crate) fn set_replay_target(&self, index: LogIndex) {
        let mut state = self.lock();
        state.replay_target = state.replay_target.max(index);
        drop(state);
        self.wake.notify_one();
    }

    /// Publishes the new log start. Wakes the background work, because there may be a newer target.
    pub(crate) fn log_start_moved(&self) {
        self.wake.notify_one();
        let log_start_offset = self.log.start().base_offset;
        self.progress.send_modify(|progress| {
            progress.set_stored(log_start_offset, progress.tier());
            progress.last_stable_offset = progress.last_stable_offset.max(log_start_offset);
            progress.high_watermark = progress.high_watermark.max(log_start_offset);
        });
    }
}
