//! Trims and resets the log. The new log start is made durable before any files are deleted.

use std::ops::RangeInclusive;
use std::sync::Arc;

use duramen_types::LogIndex;

use super::append::Writer;
use super::{Journaled, Log, lock};
use crate::boundary::Boundary;
use crate::error::{LogError, is_full};
use crate::format::meta::MetaRecord;
use crate::format::start::StartFile;
use crate::limits::STATE_BYTES_MAX;
use crate::segment::SegmentFile;
use crate::start::{self, LogStart};

impl Log {
    /// Returns the log start at `first_index` with an empty state. For the current log start,
    /// returns the current state. For an index within a gap, returns the start of the gap, but nothing
    /// before the current log start. May read headers.
    ///
    /// # Errors
    /// [`LogError::OutOfRange`] if the index is outside the log. Otherwise the same as
    /// [`Log::read`].
    pub fn log_start_at(&self, first_index: LogIndex) -> Result<LogStart, LogError> {
        {
            let state = self.state();
            if first_index == state.start.first_index {
                return Ok(state.start.clone());
            }
            if first_index == state.end.index {
                return Ok(LogStart::at(state.end));
            }
            if first_index < state.start.first_index || first_index > state.end.index {
                return Err(state.out_of_range(first_index));
            }
            let known = state.segments.iter().map(|segment| segment.summary.base);
            if let Some(base) = known.into_iter().find(|base| base.index == first_index) {
                return Ok(LogStart::at(base));
            }
        }
        let header = self.header_at(first_index.saturating_sub(1))?;
        if header.end_index() > first_index {
            return self.log_start_at(header.index.max(self.start().first_index));
        }
        Ok(LogStart::at(Boundary::after(&header)))
    }

    /// Moves the log start durably, together with the caller's state, and drops all sealed segments
    /// before it. [`Log::remove_garbage`] or the next open deletes their files. If the new start is
    /// within a segment, this segment is kept. For the current log start, only the state is
    /// replaced.
    ///
    /// # Errors
    /// [`LogError::BadStart`] if the new start is before the replay start, after the committed end,
    /// or contradicts the log. [`LogError::TooLarge`] if the state is too large.
    /// [`LogError::Full`]. These errors have no side effects. Any other error poisons the log.
    pub fn trim_to(&self, start: LogStart) -> Result<(), LogError> {
        self.trim_keeping(start.clone(), start)
    }

    /// Like [`Log::trim_to`] with `replay`, but keeps the frames from `start` on, whose state is
    /// ignored. Rewrites may remove those before `replay`. Versions without gaps cannot open the log
    /// while the two positions differ.
    ///
    /// # Errors
    /// The same as [`Log::trim_to`], for both positions.
    pub fn trim_keeping(&self, start: LogStart, replay: LogStart) -> Result<(), LogError> {
        let _one = lock(&self.syncing);
        self.check_usable()?;
        check_state(&replay)?;
        let index = start.first_index;
        let (current, current_replay, committed_end, durable_end) = {
            let state = self.state();
            let replay = state.replay_start().first_index;
            (state.start.first_index, replay, state.committed_end, state.durable_end)
        };
        self.check_position(&replay, current_replay..=committed_end.max(current_replay))?;
        self.check_position(&start, current..=replay.first_index)?;
        if durable_end < replay.first_index {
            self.sync_locked()?;
            // Without the hint, recovery would take the loss of these frames for a torn write.
            self.write_hint()?;
        }
        let settled = self.state().committed_end.max(current_replay);
        assert!(index <= settled, "a trim must keep frames that are not committed");
        let file = self.start_file(start, replay);
        self.store_start(&file)?;
        // A deleted file must not be written to or kept open.
        let mut segment_writer = lock(&self.segment_writer);
        segment_writer.shed();
        let mut state = self.state();

        while let Some(first) = state.segments.front()
            && first.sealed
            && first.summary.end.index <= index
        {
            let Some(gone) = state.segments.pop_front().map(|segment| segment.file) else { break };
            state.unwritten.retain(|write| !Arc::ptr_eq(&write.file, &gone));
            state.garbage.push(gone);
        }
        state.damaged.retain(|range| range.last >= index);
        for range in &mut state.damaged {
            range.first = range.first.max(index);
        }
        (state.start, state.replay) = (file.start, file.replay);
        Ok(())
    }

    /// Checks that a position is in a range, and matches the frames before it.
    fn check_position(
        &self,
        position: &LogStart,
        allowed: RangeInclusive<LogIndex>,
    ) -> Result<(), LogError> {
        let index = position.first_index;
        if !allowed.contains(&index) {
            return Err(LogError::BadStart { index });
        }
        match self.log_start_at(index) {
            Ok(known) if known.boundary() == position.boundary() => Ok(()),
            // A damaged frame cannot be compared with the position.
            Err(LogError::Corrupt { .. }) => Ok(()),
            Ok(_) => Err(LogError::BadStart { index }),
            Err(error) => Err(error),
        }
    }

    /// Deletes the files of trimmed segments. Returns their number. This may take long, so do not
    /// call it on a thread that others wait for.
    ///
    /// # Errors
    /// [`LogError::Io`]. The next open deletes the remaining files.
    pub fn remove_garbage(&self) -> Result<usize, LogError> {
        let garbage = std::mem::take(&mut self.state().garbage);
        for file in &garbage {
            file.remove().map_err(LogError::io("remove a trimmed segment"))?;
        }
        Ok(garbage.len())
    }

    /// Deletes all frames durably and continues at `start`. This is for installing a snapshot that
    /// is ahead of the log.
    ///
    /// # Errors
    /// [`LogError::Committed`] if the new start is before the committed end, [`LogError::TooLarge`]
    /// for the state, and [`LogError::Full`] have no side effects. Any other error poisons the log,
    /// and the next open finishes the reset.
    pub fn reset_to(&self, start: LogStart) -> Result<(), LogError> {
        let _one = lock(&self.syncing);
        self.reset_locked(&mut lock(&self.writer), &StartFile::new(self.identity, start))
    }

    /// Stores a new log start and empties the log. The caller holds `syncing`.
    pub(super) fn reset_locked(
        &self,
        writer: &mut Writer,
        file: &StartFile,
    ) -> Result<(), LogError> {
        self.check_usable()?;
        check_state(file.replay.as_ref().unwrap_or(&file.start))?;
        let committed_end = self.state().committed_end;
        if file.replay_index() < committed_end {
            return Err(LogError::Committed { end: file.replay_index(), committed_end });
        }
        self.store_start(&StartFile { reset: true, ..file.clone() })?;
        let end = file.start.first_index;
        writer.set_active(None);
        let mut meta = lock(&self.meta);
        let record = MetaRecord {
            generation: self.state().generation + 1,
            durable_end: end,
            committed_end: end,
            clean: false,
            cut_end: None,
            ..*meta.record()
        };
        meta.store(record).map_err(self.poison("write the metadata"))?;
        let mut segment_writer = lock(&self.segment_writer);
        segment_writer.shed();
        let obsolete = self.replace(file.start.clone(), record.generation);
        drop(segment_writer);
        obsolete
            .iter()
            .rev()
            .try_for_each(|file| file.remove())
            .and_then(|()| self.disk.sync_dir(&self.dir))
            .and_then(|()| start::prepare(self.disk.as_ref(), &self.dir, file))
            .and_then(|()| start::publish(self.disk.as_ref(), &self.dir))
            .map_err(self.poison("reset the log"))
    }

    /// Replaces the state with that of an empty log at `start`. Returns the files to delete.
    fn replace(&self, start: LogStart, generation: u64) -> Vec<Arc<SegmentFile>> {
        let mut state = self.state();
        let segments = std::mem::take(&mut state.segments);
        let mut obsolete = std::mem::take(&mut state.garbage);
        obsolete.extend(segments.into_iter().map(|segment| segment.file));
        state.end = start.boundary();
        state.durable_end = start.first_index;
        state.journaled = Journaled::default();
        state.committed_end = start.first_index;
        state.unwritten.clear();
        state.written_end = start.first_index;
        state.generation = generation;
        state.synced_bytes = state.appended_bytes;
        state.names_dirty = false;
        state.damaged.clear();
        state.end_lost = None;
        state.settled_end = LogIndex::ZERO;
        state.cache.clear();
        state.fit_memory();
        (state.start, state.replay) = (start, None);
        obsolete
    }

    pub(super) fn start_file(&self, start: LogStart, replay: LogStart) -> StartFile {
        if start.first_index == replay.first_index {
            return StartFile::new(self.identity, replay);
        }
        let start = LogStart::at(start.boundary());
        StartFile { replay: Some(replay), ..StartFile::new(self.identity, start) }
    }

    /// Stores a new log start durably. A full disk has no side effects.
    fn store_start(&self, file: &StartFile) -> Result<(), LogError> {
        match start::prepare(self.disk.as_ref(), &self.dir, file) {
            Err(error) if is_full(&error) => return Err(LogError::Full),
            other => other.map_err(self.poison("write the log start"))?,
        }
        start::publish(self.disk.as_ref(), &self.dir).map_err(self.poison("write the log start"))
    }
}

fn check_state(start: &LogStart) -> Result<(), LogError> {
    let (bytes, bytes_max) = (start.state.len() as u64, STATE_BYTES_MAX as u64);
    if bytes > bytes_max { Err(LogError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
}
