//! Replaces payloads and removes frames in a sealed segment, and merges two segments, for compaction.
//!
//! ```text
//! read until a frame changes ─▶ write all frames to N.log.tmp ─▶ sync ─▶ rename to N.log
//! ```
//! - The new file covers the same indexes and offsets, and has a new segment id. The frames that
//!   remain keep their canonical headers.
//! - After a crash, the name refers to the old file or to the complete new one. An index of the
//!   other file has the wrong id and is ignored.
//! - A merge deletes the second file last. Until then, recovery ignores the copies of its frames,
//!   because it reads each segment only up to the start of the next one.
//! - The old file is never changed. Readers that have started on it keep it open or mapped.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use duramen_types::LogIndex;

use super::new_segment::NewSegment;
use super::plan::{Fault, Plan};
use super::{Log, lock};
use crate::boundary::Boundary;
use crate::error::{LogError, is_full};
use crate::format::frame::Envelope;
use crate::format::segment::SEGMENT_HEAD_BYTES;
use crate::frame::{Frame, FrameHeader, PayloadSum};
use crate::limits::{PAYLOAD_BYTES_MAX, SCAN_CHUNK_BYTES};
use crate::segment::{Segment, log_name, remove_if_there};
use crate::segment_id::SegmentId;
use crate::sparse::Target;
use crate::window::Window;

/// What a rewrite does with a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The frame stays as it is.
    Keep,
    /// The frame gets this payload.
    Replace(Bytes),
    /// The frame becomes part of a gap. It must be before the [replay start](Log::replay_start).
    Remove,
}

const FIRST_POSITION: u64 = SEGMENT_HEAD_BYTES as u64;

/// The rewrite of one segment, or the merge of two. Call [`step`](Self::step) until
/// [`is_read`](Self::is_read), and then [`finish`](Self::finish). All of these block. After an error,
/// drop the rewrite: this deletes the new file and leaves the log as it was. A log must have one
/// rewrite at a time.
pub struct Rewrite {
    log: Arc<Log>,
    /// The old segments; one or two.
    sources: Vec<Source>,
    /// The number of the source that is being read.
    current: usize,
    /// The position and the index of the next frame in that source.
    next: (u64, LogIndex),
    /// The frames of the first source before this index are known to stay as they are.
    unchanged_end: LogIndex,
    /// The new file. A single segment needs it only when a frame changes.
    output: Option<NewSegment>,
}

/// An old segment.
struct Source {
    id: SegmentId,
    base: Boundary,
    /// The index of the replay start when the segment was opened.
    replay_index: LogIndex,
    plan: Plan,
    window: Window,
}

impl std::fmt::Debug for Rewrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rewrite").field("next", &self.next).finish_non_exhaustive()
    }
}

impl Log {
    /// Starts to rewrite the segment that begins at an index. Returns `None` if there is no such
    /// segment, or if it is not sealed, durable, committed and undamaged.
    ///
    /// # Errors
    /// [`LogError::Io`] if the segment cannot be opened, or the log is not usable.
    pub fn rewrite(self: &Arc<Self>, first: LogIndex) -> Result<Option<Rewrite>, LogError> {
        Ok(self.source(first)?.map(|source| Rewrite::new(self, vec![source])))
    }

    /// Like [`Log::rewrite`], but the new segment also gets the frames of the next one. Returns
    /// `None` if the append time decreases between them.
    ///
    /// # Errors
    /// The same as [`Log::rewrite`], and [`LogError::Full`].
    pub fn merge(self: &Arc<Self>, first: LogIndex) -> Result<Option<Rewrite>, LogError> {
        let Some(one) = self.source(first)? else { return Ok(None) };
        let Some(other) = self.source(one.plan.end())? else { return Ok(None) };
        if self.header_at(other.base.index)?.append_time < other.base.append_time {
            return Ok(None);
        }
        let mut rewrite = Rewrite::new(self, vec![one, other]);
        rewrite.output = Some(rewrite.create()?);
        Ok(Some(rewrite))
    }

    fn source(&self, first: LogIndex) -> Result<Option<Source>, LogError> {
        self.check_usable()?;
        let (id, base, replay_index, plan) = {
            let state = self.state();
            let end = state.committed_end.min(state.durable_end);
            let segment = state.segment_at(first).and_then(|at| state.segments.get(at));
            let Some(segment) = segment.filter(|it| {
                let is_final = it.sealed && it.dirty.is_none() && it.summary.end.index <= end;
                it.summary.base.index == first && is_final && !it.damaged
            }) else {
                return Ok(None);
            };
            let plan = state.plan(segment, Target::Index(first));
            (segment.id, segment.summary.base, state.replay_start().first_index, plan)
        };
        let window = self.settle(&plan, plan.unmapped_window(SCAN_CHUNK_BYTES))?;
        Ok(window.map(|window| Source { id, base, replay_index, plan, window }))
    }
}

impl Rewrite {
    fn new(log: &Arc<Log>, sources: Vec<Source>) -> Self {
        let (log, first) = (Arc::clone(log), sources[0].base.index);
        let next = (FIRST_POSITION, first);
        Self { log, sources, current: 0, next, unchanged_end: first, output: None }
    }

    fn first_index(&self) -> LogIndex {
        self.sources[0].base.index
    }

    /// Whether all frames were processed.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.sources.last().is_none_or(|last| self.next.1 >= last.plan.end())
    }

    /// Processes the next frame. `decide` may be called again for a frame, and is not called for a
    /// gap. Returns the number of bytes that were read.
    ///
    /// # Errors
    /// The error of `decide`, [`LogError::Corrupt`] for a damaged frame, [`LogError::Full`] or
    /// [`LogError::Io`]. None of them poisons the log.
    pub fn step<E: From<LogError>>(
        &mut self,
        decide: impl FnOnce(&Frame) -> Result<Fate, E>,
    ) -> Result<u64, E> {
        let (envelope, mut frame) = self.read()?;
        let (index, bytes) = (frame.header.index, frame.header.frame_bytes());
        self.next = (self.next.0 + bytes, frame.header.end_index());
        if index >= self.unchanged_end
            && !frame.header.is_gap()
            && let Some(changed) = self.changed(frame.header, decide(&frame)?)?
        {
            if self.output.is_none() {
                self.output = Some(self.create()?);
                (self.next, self.unchanged_end) = ((FIRST_POSITION, self.first_index()), index);
                return Ok(bytes);
            }
            frame = changed;
        }
        if let Some(output) = &mut self.output {
            output.push(envelope, &frame)?;
        }
        Ok(bytes)
    }

    /// Returns what takes the place of a frame, if it changes.
    fn changed(&self, header: FrameHeader, fate: Fate) -> Result<Option<Frame>, LogError> {
        match fate {
            Fate::Keep => Ok(None),
            Fate::Replace(payload) => compacted(header, payload).map(Some),
            Fate::Remove => {
                let replay_index = self.sources[self.current].replay_index;
                assert!(header.index < replay_index, "the caller's state needs {header:?}");
                Ok(header.to_gap().map(|header| Frame { header, payload: Bytes::new() }))
            }
        }
    }

    fn read(&mut self) -> Result<(Envelope, Frame), LogError> {
        if self.sources.get(self.current + 1).is_some_and(|next| next.base.index == self.next.1) {
            (self.current, self.next.0) = (self.current + 1, FIRST_POSITION);
            // Until the second file is deleted, recovery needs a frame that starts where it does.
            self.output.as_mut().map_or(Ok(()), NewSegment::end_gap)?;
        }
        let (position, index) = self.next;
        let Source { plan, window, .. } = &mut self.sources[self.current];
        let read = plan.head(window, position, &mut Some(index)).and_then(|(envelope, header)| {
            let payload = window.payload(position, &header);
            let payload = payload.map_err(|fault| Fault::Frame { index, position, fault })?;
            Ok((envelope, Frame { header, payload }))
        });
        self.log.settle(plan, read)?.ok_or_else(|| self.log.state().out_of_range(index))
    }

    /// The name of the new file until it is complete. Recovery deletes such files.
    fn temporary(&self) -> PathBuf {
        self.log.dir.join(format!("{}.tmp", log_name(self.first_index())))
    }

    fn create(&self) -> Result<NewSegment, LogError> {
        NewSegment::create(&self.log, &self.temporary(), self.sources[0].base)
    }

    /// Replaces the old segments durably. Returns by how many bytes the log has shrunk. Does nothing
    /// if the new file is not needed, or if a segment was trimmed in the meantime.
    ///
    /// # Errors
    /// [`LogError::Full`] and [`LogError::Io`]. The log is poisoned if it is unknown which files
    /// exist.
    pub fn finish(mut self) -> Result<u64, LogError> {
        assert!(self.is_read(), "a rewritten segment must have all frames");
        let Some(output) = &mut self.output else { return Ok(0) };
        let segment = output.seal(&self.log)?;
        let old_bytes: u64 = self.sources.iter().map(|source| source.plan.bytes()).sum();
        let freed = old_bytes.saturating_sub(segment.summary.bytes);
        Ok(if self.install(segment)? { freed } else { 0 })
    }

    /// Replaces the old segments. Returns `false` if they no longer exist.
    fn install(&self, segment: Segment) -> Result<bool, LogError> {
        let (log, first) = (&self.log, self.first_index());
        // This excludes trims, resets and the writing of indexes.
        let _one = lock(&log.syncing);
        log.check_usable()?;
        let (place, old) = {
            let state = log.state();
            let is_source = |at: &usize| state.segments[*at].id == self.sources[0].id;
            let Some(at) = state.segment_at(first).filter(is_source) else { return Ok(false) };
            let place = at..at + self.sources.len();
            let last = &state.segments[place.end - 1].summary;
            assert_eq!(last.end, segment.summary.end, "a rewrite must not change the history");
            let files = state.segments.range(place.clone()).map(|it| Arc::clone(&it.file));
            (place, files.collect::<Vec<_>>())
        };
        old.iter().try_for_each(|file| file.pin()).map_err(LogError::io("open a segment"))?;
        match log.disk.rename(&self.temporary(), &log.dir.join(log_name(first))) {
            Err(error) if is_full(&error) => return Err(LogError::Full),
            renamed => renamed
                .and_then(|()| log.disk.sync_dir(&log.dir))
                .and_then(|()| old.get(1).map_or(Ok(()), |second| second.remove()))
                .and_then(|()| old.get(1).map_or(Ok(()), |_| log.disk.sync_dir(&log.dir)))
                .map_err(log.poison("replace a segment"))?,
        }
        let generation = {
            let mut state = log.state();
            // A new replica must not receive records from memory that the file no longer has.
            state.cache.trim(segment.summary.end.index);
            state.fit_memory();
            let damaged = state.segments.drain(place.clone()).any(|segment| segment.damaged);
            state.segments.insert(place.start, Segment { damaged, ..segment });
            state.generation
        };
        log.write_index(first, generation);
        Ok(true)
    }
}

impl Drop for Rewrite {
    fn drop(&mut self) {
        if self.output.take().is_some()
            && let Err(error) = remove_if_there(self.log.disk.as_ref(), &self.temporary())
        {
            tracing::warn!(dir = %self.log.dir.display(), %error, "could not remove a rewrite");
        }
    }
}

/// Returns the frame with this header and another payload.
fn compacted(header: FrameHeader, payload: Bytes) -> Result<Frame, LogError> {
    let (bytes, bytes_max) = (payload.len() as u64, PAYLOAD_BYTES_MAX as u64);
    let len = u32::try_from(bytes).ok().filter(|_| bytes <= bytes_max);
    let len = len.ok_or(LogError::TooLarge { bytes, bytes_max })?;
    let compacted = Some(PayloadSum { len, crc: crc32fast::hash(&payload) });
    Ok(Frame { header: FrameHeader { compacted, ..header }, payload })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{World, append, at};

    #[test]
    fn read_that_was_planned_before_a_merge_finds_the_old_frames() {
        let log = World::new(1).create();
        append(&log, 0..20, 1).unwrap();
        log.set_committed(at(19));
        log.sync().unwrap();
        let targets = [0, 1].map(|number| log.segments()[number].last_index);
        let plans = targets.map(|index| log.state().plan_at(index, index.next()).unwrap());
        let mut merge = log.merge(at(0)).unwrap().unwrap();
        log.shed();
        while !merge.is_read() {
            merge.step(|_| Ok::<_, LogError>(Fate::Replace(Bytes::from_static(b"short")))).unwrap();
        }
        merge.finish().unwrap();
        for (plan, target) in plans.iter().zip(targets) {
            let header = plan
                .window(100, None)
                .and_then(|mut window| plan.header(&mut window, plan.begin()?, &mut None));
            assert!(header.is_ok_and(|it| it.index <= target && it.compacted.is_none()));
            assert!(log.header_at(target).unwrap().compacted.is_some());
        }
    }
}
