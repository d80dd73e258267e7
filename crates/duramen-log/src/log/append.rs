//! Appends frames: creates or checks their headers, reserves space and makes them visible to
//! readers. `sync` writes them to disk.
//!
//! An append does not access the disk, unless too much is unsynced. If the disk is full, the frames
//! stay in memory, and syncs return [`LogError::Full`] until space is available.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_types::{LogIndex, Offset, Timestamp};

use super::usage::Role;
use super::{Log, State, lock};
use crate::boundary::Boundary;
use crate::error::{FrameFault, LogError};
use crate::format::frame::Envelope;
use crate::format::segment::{SEGMENT_HEAD_BYTES, SegmentHead};
use crate::frame::{Frame, FrameHeader, HasPayload, NewFrame};
use crate::limits::{FRAME_OVERHEAD_BYTES, PAYLOAD_BYTES_MAX};
use crate::options::LogOptions;
use crate::segment::{Segment, SegmentFile, Spacing, Summary};
use crate::segment_id::SegmentId;
use crate::segment_writer::{PendingWrite, PlacedFrame, WriteKind};

/// The part of the log's state that only appends use.
#[derive(Debug)]
pub(super) struct Writer {
    active: Option<Active>,
}

/// The active segment.
#[derive(Debug)]
pub(super) struct Active {
    file: Arc<SegmentFile>,
    id: SegmentId,
    /// The position of the next frame.
    bytes: u64,
    base_offset: Offset,
    first_append_time: Timestamp,
    /// Whether its head is known to allow compacted frames.
    compacted: bool,
}

impl Writer {
    /// Continues with the last segment, unless it is sealed.
    pub(super) fn resume(last: Option<&Segment>) -> Self {
        let active = last.filter(|segment| !segment.sealed);
        let active =
            active.map(|segment| Active::resume(&segment.file, segment.id, &segment.summary));
        Self { active }
    }

    pub(super) fn set_active(&mut self, active: Option<Active>) {
        self.active = active;
    }

    pub(super) fn active(&self) -> Option<&Active> {
        self.active.as_ref()
    }
}

impl Active {
    /// Continues with an existing segment.
    pub(super) fn resume(file: &Arc<SegmentFile>, id: SegmentId, summary: &Summary) -> Self {
        Self {
            file: Arc::clone(file),
            id,
            bytes: summary.bytes,
            base_offset: summary.base.offset,
            first_append_time: summary.first_append_time,
            compacted: false,
        }
    }
}

/// Consecutive frames for the same segment.
struct Run {
    frames: Range<usize>,
    /// Whether the frames start a new segment.
    is_fresh: bool,
}

/// The relevant state at the start of an append.
struct Before {
    end: Boundary,
    envelope: (u64, LogIndex),
    options: LogOptions,
}

impl Log {
    /// Appends frames of a leader, and returns their headers with base offsets and chain hashes.
    /// The frames are readable at once and become durable with the next [`Log::sync`]. An append
    /// syncs only if more than [`LogOptions::inflight_bytes_max`] would be unsynced.
    ///
    /// # Errors
    /// [`LogError::NotNext`], [`LogError::BadFrame`], [`LogError::TooLarge`], [`LogError::EndLost`]
    /// and [`LogError::Full`] have no side effects. Any other error poisons the log.
    pub fn append(&self, frames: &[NewFrame]) -> Result<Vec<FrameHeader>, LogError> {
        self.append_with(Role::Leader, frames, |end, frame: &NewFrame| {
            expect_next(end, frame.index)?;
            let header = end.stamp(frame, crc32fast::hash(&frame.payload));
            let bad = |fault| LogError::BadFrame { index: frame.index, fault };
            end.check_order(&header).map_err(bad)?;
            if end.offset.checked_add(u64::from(frame.records)).is_none() {
                let (found, expected) = (end.offset, end.offset);
                return Err(bad(FrameFault::Offset { found, expected }));
            }
            Ok(header)
        })
    }

    /// Appends frames from another replica's log, after checking that they continue this log's
    /// history. Otherwise the same as [`Log::append`].
    ///
    /// # Errors
    /// [`LogError::Diverged`] if the base offset, order, payload checksum or chain hash is wrong.
    /// In this case, nothing is appended. Otherwise the same as [`Log::append`].
    pub fn append_canonical(&self, frames: &[Frame]) -> Result<(), LogError> {
        self.append_with(Role::Follower, frames, |end, frame: &Frame| {
            let header = frame.header;
            expect_next(end, header.index)?;
            let diverged = |fault| LogError::Diverged { index: header.index, fault };
            frame.check_payload().map_err(diverged)?;
            if !is_planted(Planted::SkipChainCheck) {
                end.follow(&header).map_err(diverged)?;
            }
            Ok(header)
        })?;
        Ok(())
    }

    fn append_with<F: HasPayload>(
        &self,
        role: Role,
        frames: &[F],
        head: impl Fn(&Boundary, &F) -> Result<FrameHeader, LogError>,
    ) -> Result<Vec<FrameHeader>, LogError> {
        self.limit_unsynced(frames)?;
        let mut writer = lock(&self.writer);
        self.check_usable()?;
        let before = self.before()?;
        let mut headers = Vec::with_capacity(frames.len());
        let mut end = before.end;
        for frame in frames {
            let header = head(&end, frame)?;
            if header.is_gap() {
                return Err(LogError::BadFrame { index: header.index, fault: FrameFault::Gap });
            }
            end = Boundary::after(&header);
            headers.push(header);
        }
        self.publish(&mut writer, &headers, frames, &before);
        let mut state = self.state();
        state.usage.set_role(role);
        state.fit_memory();
        Ok(headers)
    }

    /// Whether an append of this many frames may have to sync first, because too many bytes are not
    /// synced. A caller whose thread must not block should wait for a sync on another thread
    /// instead.
    #[must_use]
    pub fn must_sync_before(&self, frames: usize, payload_bytes: usize) -> bool {
        let bytes = (payload_bytes + frames * (FRAME_OVERHEAD_BYTES + 8)) as u64;
        let state = self.state();
        let unsynced = state.unsynced_bytes();
        unsynced > 0 && unsynced.saturating_add(bytes) > state.options.inflight_bytes_max
    }

    /// Checks sizes, and syncs if too much would be in flight: recovery relies on the bound.
    fn limit_unsynced<F: HasPayload>(&self, frames: &[F]) -> Result<(), LogError> {
        let mut bytes = 0;
        for payload in frames.iter().map(HasPayload::payload) {
            check_size(payload.len() as u64, PAYLOAD_BYTES_MAX as u64)?;
            bytes += (payload.len() + FRAME_OVERHEAD_BYTES).next_multiple_of(8) as u64;
        }
        let inflight_bytes_max = self.state().options.inflight_bytes_max;
        check_size(bytes, inflight_bytes_max)?;
        if self.unsynced_bytes().saturating_add(bytes) > inflight_bytes_max {
            self.sync()?;
        }
        Ok(())
    }

    fn before(&self) -> Result<Before, LogError> {
        let state = self.state();
        if let Some(first) = state.end_lost {
            return Err(LogError::EndLost { first });
        }
        let envelope = (state.generation, state.durable_end);
        Ok(Before { end: state.end, envelope, options: state.options })
    }

    /// Makes the frames visible to readers. Seals full segments and starts new ones.
    fn publish<F: HasPayload>(
        &self,
        writer: &mut Writer,
        headers: &[FrameHeader],
        frames: &[F],
        before: &Before,
    ) {
        let (generation, durable_end) = before.envelope;
        for run in divide(writer.active.as_ref(), headers, before) {
            let headers = headers.get(run.frames.clone()).unwrap_or_default();
            let frames = frames.get(run.frames).unwrap_or_default();
            let id = run.is_fresh.then(|| self.draw_segment_id());
            let mut state = self.state();
            let mut head = None;
            if let (Some(id), Some(first)) = (id, headers.first()) {
                let base = state.end;
                let fresh = Active {
                    file: Arc::new(SegmentFile::new(&self.disk, &self.dir, base.index)),
                    id,
                    bytes: SEGMENT_HEAD_BYTES as u64,
                    base_offset: base.offset,
                    first_append_time: first.append_time,
                    compacted: first.compacted.is_some(),
                };
                head = Some(SegmentHead { id, base, compacted: fresh.compacted });
                state.begin_segment(&fresh);
                if let Some(full) = writer.active.replace(fresh) {
                    state.fit(&full);
                }
            }
            let Some(active) = &mut writer.active else { continue };
            let envelope = Envelope { segment: active.id, generation, durable_end };
            for (header, frame) in headers.iter().zip(frames) {
                let kind = WriteKind::Frame(PlacedFrame {
                    position: active.bytes,
                    head: head.take(),
                    envelope,
                    header: *header,
                    payload: frame.payload().clone(),
                });
                state.unwritten.push(PendingWrite { file: Arc::clone(&active.file), kind });
                state.push(header, frame.payload(), active.bytes);
                active.bytes += header.frame_bytes();
            }
        }
    }

    pub(super) fn draw_segment_id(&self) -> SegmentId {
        let mut id = [0; 16];
        self.random.fill(&mut id);
        SegmentId(id)
    }

    /// Seals the active segment, if there is one, so that the next append starts a new one. This
    /// does not sync.
    ///
    /// # Errors
    /// Any error poisons the log.
    pub fn roll(&self) -> Result<(), LogError> {
        let mut writer = lock(&self.writer);
        self.check_usable()?;
        if let Some(active) = writer.active.take() {
            let mut state = self.state();
            state.fit(&active);
            state.seal();
        }
        Ok(())
    }
}

impl State {
    /// Schedules the release of a segment's unused space after its frames are written.
    pub(super) fn fit(&mut self, active: &Active) {
        let kind = WriteKind::Fit { bytes: active.bytes };
        self.unwritten.push(PendingWrite { file: Arc::clone(&active.file), kind });
    }

    /// Seals the last segment. The next sync writes its index.
    fn seal(&mut self) {
        self.writes += 1;
        let writes = self.writes;
        if let Some(last) = self.segments.back_mut().filter(|last| !last.sealed) {
            last.sealed = true;
            last.dirty = Some(writes);
        }
    }

    fn begin_segment(&mut self, active: &Active) {
        self.seal();
        self.names_dirty = true;
        self.segments.push_back(Segment {
            file: Arc::clone(&active.file),
            id: active.id,
            summary: Summary::new(self.end),
            written_bytes: 0,
            sealed: false,
            indexed: false,
            damaged: false,
            dirty: None,
        });
    }

    fn push(&mut self, header: &FrameHeader, payload: &Bytes, position: u64) {
        assert_eq!(header.index, self.end.index, "a frame must continue the log");
        self.writes += 1;
        let spacing = Spacing { bytes: self.options.index_interval_bytes, force_entry: false };
        if let Some(segment) = self.segments.back_mut() {
            segment.summary.push(header, position, spacing);
            segment.dirty = Some(self.writes);
        }
        self.cache.push(Frame { header: *header, payload: payload.clone() }, self.written_end);
        self.appended_bytes += header.frame_bytes();
        self.is_shed = false;
        self.end = Boundary::after(header);
    }
}

/// Distributes frames among the active segment and new ones. Append times never decrease within a
/// segment, so that the last one is the latest. A compacted frame needs a segment whose head says so.
///
/// Age seals no segment while there are no records. Retention would trim it, and the entry of that
/// trim would begin the next such segment, forever.
fn divide(active: Option<&Active>, headers: &[FrameHeader], before: &Before) -> Vec<Run> {
    let options = &before.options;
    let mut runs: Vec<Run> = Vec::with_capacity(1);
    let mut previous = before.end.append_time;
    let mut room = active.map(|active| (active.bytes, active.first_append_time));
    let mut base_offset = active.map_or(before.end.offset, |active| active.base_offset);
    let mut allows_compacted = active.is_some_and(|active| active.compacted);
    for (at, header) in headers.iter().enumerate() {
        let bytes = header.frame_bytes();
        let has_records = header.end_offset() > base_offset;
        let is_full = room.is_none_or(|(position, since)| {
            position.saturating_add(bytes) > options.segment_bytes
                || (has_records && header.append_time.millis_since(since) >= options.segment_ms)
                || header.append_time < previous
                || (header.compacted.is_some() && !allows_compacted)
        });
        if is_full {
            base_offset = header.base_offset;
            allows_compacted = header.compacted.is_some();
        }
        previous = header.append_time;
        let (position, since) = match room {
            Some(room) if !is_full => room,
            _ => (SEGMENT_HEAD_BYTES as u64, header.append_time),
        };
        room = Some((position + bytes, since));
        match runs.last_mut() {
            Some(run) if !is_full => run.frames.end = at + 1,
            _ => runs.push(Run { frames: at..at + 1, is_fresh: is_full }),
        }
    }
    runs
}

fn expect_next(end: &Boundary, index: LogIndex) -> Result<(), LogError> {
    if index == end.index { Ok(()) } else { Err(LogError::NotNext { index, expected: end.index }) }
}

fn check_size(bytes: u64, bytes_max: u64) -> Result<(), LogError> {
    if bytes > bytes_max { Err(LogError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
}
