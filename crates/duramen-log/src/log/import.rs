//! Replaces all frames with those of another replica, whose log has gaps.
//!
//! ```text
//! write N.import, sync ─▶ store the new log start ─▶ delete all N.log ─▶ rename N.import to N.log
//! ```
//! The log is unchanged until the new log start is durable. After an earlier crash, the next open
//! deletes the imported files. After a later one, it finishes the import.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Disk;
use duramen_types::{LogIndex, Timestamp};

use super::new_segment::{NewSegment, write_error};
use super::{Log, lock};
use crate::boundary::Boundary;
use crate::error::LogError;
use crate::format::frame::Envelope;
use crate::format::start::StartFile;
use crate::frame::Frame;
use crate::segment::{IMPORT_EXTENSION, Segment, log_name, parse_name};
use crate::segment_id::SegmentId;
use crate::start::{self, LogStart};

/// An import in progress. Call [`append`](Self::append) for each frame, then [`seal`](Self::seal),
/// then [`install`](Self::install). All of these block. Dropping it deletes its files, and is the only
/// valid step after an error of the first two. A log must have one import at a time.
pub struct Import {
    log: Arc<Log>,
    start: LogStart,
    end: Boundary,
    sealed: Vec<Segment>,
    /// The unsealed segment, and the append time of its first frame.
    current: Option<(NewSegment, Timestamp)>,
}

impl std::fmt::Debug for Import {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Import").field("end", &self.end.index).finish_non_exhaustive()
    }
}

impl Log {
    /// Starts to import a log with this start, whose state is ignored. Accesses the disk.
    ///
    /// # Errors
    /// [`LogError::Io`] if the files of an earlier import cannot be deleted, or the log is not usable.
    pub fn import(self: &Arc<Self>, start: &LogStart) -> Result<Import, LogError> {
        self.check_usable()?;
        remove_imported(self.disk.as_ref(), &self.dir).map_err(write_error)?;
        let end = start.boundary();
        let (log, start) = (Arc::clone(self), LogStart::at(end));
        Ok(Import { log, start, end, sealed: Vec::new(), current: None })
    }
}

impl Import {
    /// The index of the next frame.
    #[must_use]
    pub const fn end_index(&self) -> LogIndex {
        self.end.index
    }

    /// Adds the next frame, which must be committed. A gap may begin before [`Self::end_index`],
    /// because the other replica continues to compact its log.
    ///
    /// # Errors
    /// [`LogError::Diverged`] if the frame does not continue the others, [`LogError::Full`] and
    /// [`LogError::Io`]. None of them poisons the log.
    pub fn append(&mut self, frame: &Frame) -> Result<(), LogError> {
        let header = frame.header.rest_of_gap(&self.end).unwrap_or(frame.header);
        let frame = Frame { header, payload: frame.payload.clone() };
        let end = frame.check_payload().and_then(|()| self.end.follow(&header));
        let end = end.map_err(|fault| LogError::Diverged { index: header.index, fault })?;
        // Retention by time waits for the last frame of a segment.
        let options = self.log.options();
        let is_full = |(it, since): &(NewSegment, Timestamp)| {
            it.bytes() + header.frame_bytes() > options.segment_bytes
                || header.append_time.millis_since(*since) >= options.segment_ms
        };
        if self.current.as_ref().is_some_and(is_full) || header.append_time < self.end.append_time {
            self.seal_segment()?;
        }
        let (current, _) = match &mut self.current {
            Some(current) => current,
            None => {
                let path = self.log.dir.join(format!("{:020}{IMPORT_EXTENSION}", header.index));
                let segment = NewSegment::create(&self.log, &path, self.end)?;
                self.current.insert((segment, header.append_time))
            }
        };
        // The log start proves that these frames are durable.
        let (segment, durable_end) = (SegmentId([0; 16]), LogIndex::ZERO);
        current.push(Envelope { segment, generation: 0, durable_end }, &frame)?;
        self.end = end;
        Ok(())
    }

    fn seal_segment(&mut self) -> Result<(), LogError> {
        if let Some((mut current, _)) = self.current.take() {
            self.sealed.push(current.seal(&self.log)?);
        }
        Ok(())
    }

    /// Makes the imported files durable. Returns the position after the last frame, with an empty
    /// state.
    ///
    /// # Errors
    /// [`LogError::Full`] and [`LogError::Io`]. Neither poisons the log.
    pub fn seal(&mut self) -> Result<LogStart, LogError> {
        self.seal_segment()?;
        self.log.disk.sync_dir(&self.log.dir).map_err(write_error)?;
        Ok(LogStart::at(self.end))
    }

    /// Replaces the log's frames durably. The end of the import becomes the
    /// [replay start](Log::replay_start), with the caller's state.
    ///
    /// # Errors
    /// The same as [`Log::reset_to`]. The call can be repeated after [`LogError::Full`].
    pub fn install(&mut self, state: Bytes) -> Result<(), LogError> {
        assert!(self.current.is_none(), "an import must be sealed before it is installed");
        let log = Arc::clone(&self.log);
        let replay = LogStart { state, ..LogStart::at(self.end) };
        let file = StartFile { import: true, ..log.start_file(self.start.clone(), replay) };
        let _one = lock(&log.syncing);
        let mut writer = lock(&log.writer);
        log.reset_locked(&mut writer, &file)?;
        adopt(log.disk.as_ref(), &log.dir, &file).map_err(log.poison("import a log"))?;
        {
            let mut state = log.state();
            let end = self.end.index;
            (state.segments, state.end) = (std::mem::take(&mut self.sealed).into(), self.end);
            (state.written_end, state.durable_end, state.committed_end) = (end, end, end);
            state.replay = file.replay;
        }
        log.write_indexes();
        Ok(())
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        // After a failure, the new log start may be durable. The next open decides about the files.
        if self.log.is_usable()
            && let Err(error) = remove_imported(self.log.disk.as_ref(), &self.log.dir)
        {
            tracing::warn!(dir = %self.log.dir.display(), %error, "could not remove an import");
        }
    }
}

/// Returns the first indexes and the paths of the imported files.
fn imported(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(LogIndex, PathBuf)>> {
    let names = disk.list(dir)?.into_iter().map(|entry| entry.name);
    Ok(names.filter_map(|it| Some((parse_name(&it, IMPORT_EXTENSION)?, dir.join(it)))).collect())
}

fn remove_imported(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    imported(disk, dir)?.iter().try_for_each(|(_, path)| disk.remove_file(path))
}

/// Gives the imported files the names of segments, and ends the import. The old segments must be
/// deleted.
pub(super) fn adopt(disk: &dyn Disk, dir: &Path, file: &StartFile) -> io::Result<()> {
    for (first, path) in imported(disk, dir)? {
        disk.rename(&path, &dir.join(log_name(first)))?;
    }
    disk.sync_dir(dir)?;
    start::prepare(disk, dir, &StartFile { import: false, ..file.clone() })?;
    start::publish(disk, dir)
}
