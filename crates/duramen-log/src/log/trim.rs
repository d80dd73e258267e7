//! Trims and resets the log. The new log start is made durable before any files are deleted.

use std::sync::Arc;

use duramen_types::LogIndex;

use super::{Log, lock};
use crate::boundary::Boundary;
use crate::error::{LogError, is_full};
use crate::format::meta::MetaRecord;
use crate::format::start::StartFile;
use crate::limits::STATE_BYTES_MAX;
use crate::segment::SegmentFile;
use crate::start::{self, LogStart};

impl Log {
    /// Returns the log start at `first_index` with an empty state. For the current log start,
    /// returns the current state. May read a header.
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
        Ok(LogStart::at(Boundary::after(&header)))
    }

    /// Moves the log start durably, together with the caller's state, and drops all sealed segments
    /// before it. [`Log::remove_garbage`] or the next open deletes their files. If the new start is
    /// within a segment, this segment is kept. For the current log start, only the state is
    /// replaced.
    ///
    /// # Errors
    /// [`LogError::BadStart`] if the new start is before the current one, after the committed end,
    /// or contradicts the log. [`LogError::TooLarge`] if the state is too large.
    /// [`LogError::Full`]. These errors have no side effects. Any other error poisons the log.
    pub fn trim_to(&self, start: LogStart) -> Result<(), LogError> {
        let _one = lock(&self.syncing);
        self.check_usable()?;
        check_state(&start)?;
        let index = start.first_index;
        let (current, committed_end, durable_end) = {
            let state = self.state();
            (state.start.first_index, state.committed_end, state.durable_end)
        };
        if index < current || index > committed_end.max(current) {
            return Err(LogError::BadStart { index });
        }
        match self.log_start_at(index) {
            Ok(known) if known.boundary() == start.boundary() => {}
            // A damaged frame cannot be compared with the new start.
            Err(LogError::Corrupt { .. }) => {}
            Ok(_) => return Err(LogError::BadStart { index }),
            Err(error) => return Err(error),
        }
        if durable_end < index {
            self.sync_locked()?;
        }
        self.store_start(&start, false)?;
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
        state.start = start;
        Ok(())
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
        let mut writer = lock(&self.writer);
        self.check_usable()?;
        check_state(&start)?;
        let end = start.first_index;
        let committed_end = self.state().committed_end;
        if end < committed_end {
            return Err(LogError::Committed { end, committed_end });
        }
        self.store_start(&start, true)?;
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
        let obsolete = self.replace(start.clone(), record.generation);
        drop(segment_writer);
        obsolete
            .iter()
            .rev()
            .try_for_each(|file| file.remove())
            .and_then(|()| self.disk.sync_dir(&self.dir))
            .and_then(|()| {
                start::prepare(self.disk.as_ref(), &self.dir, &self.start_file(&start, false))
            })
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
        state.start = start;
        obsolete
    }

    fn start_file(&self, start: &LogStart, reset: bool) -> StartFile {
        StartFile { identity: self.identity, start: start.clone(), reset }
    }

    /// Stores a new log start durably. A full disk has no side effects.
    fn store_start(&self, start: &LogStart, reset: bool) -> Result<(), LogError> {
        match start::prepare(self.disk.as_ref(), &self.dir, &self.start_file(start, reset)) {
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
