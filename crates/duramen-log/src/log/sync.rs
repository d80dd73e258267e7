//! Syncs the log. Frames that were appended before a sync started are durable when it returns.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use duramen_env::DiskFile;
use duramen_env::planted::{Planted, is_planted};
use duramen_types::LogIndex;

use super::{Log, State, lock};
use crate::error::{LogError, is_full};
use crate::segment::{Segment, SegmentFile};
use crate::segment_writer::PendingWrite;

/// The data to sync.
struct Capture {
    end: LogIndex,
    appended_bytes: u64,
    writes: u64,
    segments: Vec<Arc<SegmentFile>>,
    sync_names: bool,
}

impl Log {
    /// Makes all appended frames durable. Returns the last durable index. This blocks, but appends
    /// and reads can continue concurrently.
    ///
    /// # Errors
    /// [`LogError::Full`] if the disk has no room for the frames. In this case, nothing was synced,
    /// the frames stay in memory, and the next sync writes them again. Any other error poisons the
    /// log: a failed sync is never repeated, because the kernel may have discarded the pages.
    pub fn sync(&self) -> Result<Option<LogIndex>, LogError> {
        let _one = lock(&self.syncing);
        self.check_usable()?;
        let durable_end = self.sync_locked()?;
        self.note_locked()?;
        Ok(durable_end)
    }

    /// Makes all appended frames durable, but leaves the hints for recovery to
    /// [`Log::note_synced`], so that callers do not have to wait for them.
    ///
    /// # Errors
    /// The same as [`Log::sync`].
    pub fn sync_frames(&self) -> Result<Option<LogIndex>, LogError> {
        let _one = lock(&self.syncing);
        self.check_usable()?;
        self.sync_locked()
    }

    /// Writes the index files of full segments, and the durable and committed ends. This does not
    /// sync.
    ///
    /// # Errors
    /// A failed write poisons the log. [`LogError::Closed`] if `close` has already done this.
    pub fn note_synced(&self) -> Result<(), LogError> {
        let _one = lock(&self.syncing);
        self.check_usable()?;
        self.note_locked()
    }

    /// Like [`Log::note_synced`]. The caller must hold `syncing`.
    fn note_locked(&self) -> Result<(), LogError> {
        self.write_indexes();
        self.write_hint()
    }

    /// Makes all appended frames durable. The caller must hold `syncing`.
    pub(super) fn sync_locked(&self) -> Result<Option<LogIndex>, LogError> {
        let capture = self.state().capture();
        self.write_out().inspect_err(|_| self.state().names_dirty |= capture.sync_names)?;
        self.sync_captured(&capture)
    }

    /// Makes only the frames before an index durable, so that later ones need no room on the disk.
    /// The caller must hold `syncing` and `writer`.
    pub(super) fn sync_before(&self, end: LogIndex) -> Result<(), LogError> {
        self.write_before(Some(end))?;
        let capture = self.state().capture_before(end);
        self.sync_captured(&capture)?;
        // The truncation that follows may be refused, and then stores no durable end.
        self.write_hint()
    }

    fn sync_captured(&self, capture: &Capture) -> Result<Option<LogIndex>, LogError> {
        for segment in &capture.segments {
            segment.file().and_then(|file| sync(&*file)).map_err(self.poison("sync a segment"))?;
        }
        if capture.sync_names {
            self.disk.sync_dir(&self.dir).map_err(self.poison("sync the log's directory"))?;
        }
        Ok(self.complete(capture).prev())
    }

    /// Writes all appended frames to their files. If the disk is full, none of them counts as
    /// written, and the next call writes all of them again.
    pub(crate) fn write_out(&self) -> Result<(), LogError> {
        self.write_before(None)
    }

    /// Like [`Log::write_out`], and only up to an index if one is given.
    fn write_before(&self, end: Option<LogIndex>) -> Result<(), LogError> {
        let mut segment_writer = lock(&self.segment_writer);
        // If a concurrent write has failed, its frames must not count as written.
        self.check_usable()?;
        let (end, options, mut pending) = {
            let mut state = self.state();
            let later = end.and_then(|end| state.unwritten.iter().position(|it| it.reaches(end)));
            let later = later.map(|at| state.unwritten.split_off(at)).unwrap_or_default();
            let pending = std::mem::replace(&mut state.unwritten, later);
            (end.unwrap_or(state.end.index), state.options, pending)
        };
        if pending.is_empty() {
            return Ok(());
        }
        match segment_writer.write(&pending, &options) {
            Ok(()) => {
                self.state().written(end, &pending);
                Ok(())
            }
            Err(error) if is_full(&error) => {
                let mut state = self.state();
                pending.append(&mut state.unwritten);
                state.unwritten = pending;
                Err(LogError::Full)
            }
            Err(error) => Err(self.poison("write a segment")(error)),
        }
    }

    /// Marks the captured frames as durable. There was no concurrent truncation, because
    /// truncations hold `syncing`, too.
    fn complete(&self, capture: &Capture) -> LogIndex {
        let mut state = self.state();
        assert!(capture.end <= state.written_end, "durable frames must have been written");
        let unsettled = state.unsettled();
        for segment in state.segments.range_mut(unsettled..) {
            if segment.dirty.is_some_and(|write| write <= capture.writes) {
                segment.dirty = None;
                segment.file.synced();
            }
        }
        state.durable_end = state.durable_end.max(capture.end);
        state.synced_bytes = state.synced_bytes.max(capture.appended_bytes);
        state.fit_memory();
        state.durable_end
    }

    /// Writes a hint with the durable and committed ends for recovery. This does not sync.
    pub(super) fn write_hint(&self) -> Result<(), LogError> {
        let mut meta = lock(&self.meta);
        let (durable_end, committed_end) = {
            let state = self.state();
            (state.durable_end, state.committed_end)
        };
        match meta.hint(durable_end, committed_end) {
            Err(error) if !is_full(&error) => Err(self.poison("write the metadata")(error)),
            _ => Ok(()),
        }
    }

    /// Writes the missing index files of sealed and synced segments. If this fails, the index stays
    /// in memory.
    pub(crate) fn write_indexes(&self) {
        let (generation, wanted) = {
            let mut state = self.state();
            state.settle();
            let wanted: Vec<LogIndex> = state
                .segments
                .range(state.unsettled()..)
                .filter(|segment| wants_index(segment))
                .map(|segment| segment.summary.base.index)
                .collect();
            (state.generation, wanted)
        };
        for first in wanted {
            self.write_index(first, generation);
        }
    }

    pub(super) fn write_index(&self, first: LogIndex, generation: u64) {
        let taken = {
            let mut state = self.state();
            state.beginning_at(first).map(|segment| {
                let sparse = segment.summary.sparse.clone();
                (Arc::clone(&segment.file), segment.index_head(generation), sparse)
            })
        };
        let Some((file, head, sparse)) = taken else { return };
        if let Err(error) = file.write_index(head, &sparse) {
            tracing::warn!(segment = %first, %error, "could not write an index");
            return;
        }
        let mut state = self.state();
        if let Some(segment) = state.beginning_at(first).filter(|segment| segment.sealed) {
            segment.indexed = true;
            segment.summary.sparse = Vec::new();
        }
    }

    /// Syncs the log, releases allocated space and records the end of the log, so that the next
    /// open does not have to scan it. Afterwards, the log can only be read.
    ///
    /// # Errors
    /// The same as [`Log::sync`], but every error poisons the log. A log that has lost its end is
    /// only synced.
    pub fn close(&self) -> Result<(), LogError> {
        let _one = lock(&self.syncing);
        let mut writer = lock(&self.writer);
        self.check_usable()?;
        let (generation, last, is_whole) = {
            let state = self.state();
            let last = state.segments.back().filter(|last| !last.sealed && !last.damaged);
            let is_whole = state.damaged.is_empty() && state.end_lost.is_none();
            (state.generation, last.map(|last| last.summary.base.index), is_whole)
        };
        // Keep damaged files unchanged, because the data behind the log's end may exist nowhere
        // else.
        if let Some(active) = writer.active().filter(|_| is_whole) {
            self.state().fit(active);
        }
        self.sync_locked().inspect_err(|_| self.poisoned.store(true, Ordering::Release))?;
        self.write_indexes();
        if let Some(first) = last {
            self.write_index(first, generation);
        }
        let mut meta = lock(&self.meta);
        let mut record = self.meta_record(&meta);
        record.clean = is_whole;
        meta.store(record).map_err(self.poison("write the metadata"))?;
        writer.set_active(None);
        self.closed.store(true, Ordering::Release);
        Ok(())
    }
}

impl State {
    /// Records that the frames before an index are in their files.
    fn written(&mut self, end: LogIndex, pending: &[PendingWrite]) {
        let before = self.written_end;
        self.written_end = before.max(end);
        self.cache.evict(self.written_end);
        let segments = self.segments.iter_mut().rev();
        for segment in segments.take_while(|segment| segment.summary.end.index > before) {
            let mut last = pending.iter().rev().filter(|one| Arc::ptr_eq(&one.file, &segment.file));
            segment.written_bytes = last.next().map_or(segment.written_bytes, PendingWrite::end);
        }
    }

    /// Returns the segment that starts at an index.
    fn beginning_at(&mut self, first: LogIndex) -> Option<&mut Segment> {
        let at = self.segments.partition_point(|segment| segment.summary.base.index < first);
        self.segments.get_mut(at).filter(|segment| segment.summary.base.index == first)
    }

    /// Returns the position in `segments` of the first one that a sync may have to process.
    fn unsettled(&self) -> usize {
        self.segments.partition_point(|segment| segment.summary.base.index < self.settled_end)
    }

    /// Records which segments need no further sync.
    fn settle(&mut self) {
        let unsettled = self.segments.range(self.unsettled()..);
        let settled = unsettled.take_while(|segment| {
            let has_index = segment.indexed || segment.damaged;
            segment.sealed && segment.dirty.is_none() && has_index
        });
        if let Some(last) = settled.last() {
            self.settled_end = last.summary.base.index.next();
        }
    }

    /// Captures the frames before an index. Their segments stay dirty for the next sync.
    fn capture_before(&self, end: LogIndex) -> Capture {
        let unsettled = self.segments.range(self.unsettled()..);
        let dirty = unsettled.filter(|it| it.dirty.is_some() && it.summary.base.index < end);
        let segments = dirty.map(|segment| Arc::clone(&segment.file)).collect();
        Capture { segments, end, appended_bytes: 0, writes: 0, sync_names: self.names_dirty }
    }

    fn capture(&mut self) -> Capture {
        let unsettled = self.segments.range(self.unsettled()..);
        let dirty = unsettled.filter(|segment| segment.dirty.is_some());
        Capture {
            segments: dirty.map(|segment| Arc::clone(&segment.file)).collect(),
            end: self.end.index,
            appended_bytes: self.appended_bytes,
            writes: self.writes,
            sync_names: std::mem::take(&mut self.names_dirty),
        }
    }
}

/// The only place that makes frames durable.
fn sync(file: &dyn DiskFile) -> io::Result<()> {
    if is_planted(Planted::SkipFsync) {
        return Ok(());
    }
    match file.sync_data() {
        Err(_) if is_planted(Planted::RetryFailedSync) => file.sync_data(),
        synced => synced,
    }
}

fn wants_index(segment: &Segment) -> bool {
    segment.sealed && !segment.indexed && !segment.damaged && segment.dirty.is_none()
}

#[cfg(test)]
mod tests {
    use crate::tests::{World, all, append, at};

    #[test]
    fn sync_skips_settled_segments() {
        let world = World::new(1);
        let log = world.create();
        let unsettled = || {
            let state = log.state();
            state.segments.len() - state.unsettled()
        };
        for round in 0..20 {
            append(&log, round * 20..(round + 1) * 20, 1).unwrap();
            log.sync().unwrap();
            log.sync().unwrap();
            assert_eq!(unsettled(), 1, "the active segment, after {round} rounds");
        }
        assert!(log.segments().len() > 50);
        // Entries that replace truncated ones are synced like all others.
        log.truncate_after(Some(at(199))).unwrap();
        append(&log, 200..300, 2).unwrap();
        assert!(unsettled() > 10);
        log.sync().unwrap();
        let before = all(&log);
        world.sim.crash(duramen_env::CrashMode::KeepNone);
        world.sim.reopen();
        drop(log);
        assert_eq!(all(&world.open().0), before);
    }
}
