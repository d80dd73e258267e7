//! Reads from the tail cache, from the active segment with `pread`, and from sealed segments with
//! mappings.
//!
//! A read never holds a lock during disk access. It remembers the truncation generation at its
//! start. If it finds an invalid frame and the generation has changed, the frames were truncated
//! concurrently, and the read is repeated.

use std::time::Duration;

use duramen_types::{LogIndex, Offset, Timestamp};

use super::Log;
use super::plan::{Fault, Plan};
use crate::error::{FrameFault, LogError};
use crate::frame::{Frame, FrameHeader};
use crate::limits::{FRAME_OVERHEAD_BYTES, HEADER_CHUNK_BYTES, READ_CHUNK_BYTES_MAX};
use crate::sparse::Target;
use crate::window::Window;

/// The result of a range read.
pub(super) trait Collect {
    /// Whether no more frames are needed.
    fn is_full(&self) -> bool;
    /// Adds a frame from memory.
    fn take(&mut self, frame: &Frame);
    /// Adds a frame from disk.
    fn take_from(
        &mut self,
        window: &mut Window,
        position: u64,
        header: &FrameHeader,
    ) -> Result<(), FrameFault>;
    /// The size of the next `pread`.
    fn chunk(&self) -> usize;
    /// The current time, if recently verified payloads need no further check.
    fn now(&self) -> Option<Duration> {
        None
    }
}

/// Counts frames with their headers, up to a total size.
pub(super) struct Room {
    bytes: u64,
    bytes_max: u64,
    is_exceeded: bool,
}

impl Room {
    pub(super) const fn new(bytes_max: u64) -> Self {
        Self { bytes: 0, bytes_max, is_exceeded: false }
    }

    /// Counts a frame if it fits. The first one always fits.
    pub(super) fn admit(&mut self, header: &FrameHeader) -> bool {
        let bytes = FRAME_OVERHEAD_BYTES as u64 + u64::from(header.stored().len);
        if self.bytes > 0 && bytes > self.left() {
            self.is_exceeded = true;
            return false;
        }
        self.bytes += bytes;
        true
    }

    pub(super) const fn left(&self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }

    pub(super) const fn is_full(&self) -> bool {
        self.is_exceeded || (self.bytes > 0 && self.left() == 0)
    }

    /// The size of a `pread` for the remaining frames.
    pub(super) fn chunk(&self) -> usize {
        let wanted = usize::try_from(self.left()).unwrap_or(usize::MAX);
        wanted.saturating_add(HEADER_CHUNK_BYTES).min(READ_CHUNK_BYTES_MAX)
    }
}

/// Complete frames up to a total size.
struct Frames {
    frames: Vec<Frame>,
    room: Room,
    /// Whether frames without offsets are left out.
    only_data: bool,
    /// The time of the read, if recently verified payloads need no further check.
    now: Option<Duration>,
}

impl Frames {
    const fn new(bytes_max: u64) -> Self {
        Self { frames: Vec::new(), room: Room::new(bytes_max), only_data: false, now: None }
    }

    fn is_wanted(&self, header: &FrameHeader) -> bool {
        !self.only_data || header.is_data()
    }
}

impl Collect for Frames {
    fn is_full(&self) -> bool {
        self.room.is_full()
    }

    fn take(&mut self, frame: &Frame) {
        if self.is_wanted(&frame.header) && self.room.admit(&frame.header) {
            self.frames.push(frame.clone());
        }
    }

    fn take_from(
        &mut self,
        window: &mut Window,
        position: u64,
        header: &FrameHeader,
    ) -> Result<(), FrameFault> {
        if !self.is_wanted(header) {
            window.pass(position..position.saturating_add(header.frame_bytes()));
        } else if self.room.admit(header) {
            let payload = window.payload(position, header)?;
            self.frames.push(Frame { header: *header, payload });
        }
        Ok(())
    }

    fn now(&self) -> Option<Duration> {
        self.now
    }

    fn chunk(&self) -> usize {
        self.room.chunk()
    }
}

/// A limited number of headers.
struct Headers {
    headers: Vec<FrameHeader>,
    count_max: usize,
}

impl Collect for Headers {
    fn is_full(&self) -> bool {
        self.headers.len() >= self.count_max
    }

    fn take(&mut self, frame: &Frame) {
        self.headers.push(frame.header);
    }

    fn take_from(
        &mut self,
        _window: &mut Window,
        _position: u64,
        header: &FrameHeader,
    ) -> Result<(), FrameFault> {
        self.headers.push(*header);
        Ok(())
    }

    fn chunk(&self) -> usize {
        HEADER_CHUNK_BYTES
    }
}

impl Log {
    /// Reads frames from `start` to `end` (exclusive) or to the log end. Returns at least one frame
    /// and otherwise as many as fit into `bytes_max`, including headers. The first frame is the one
    /// at `start`, or the gap that contains it. Payloads from sealed segments are slices of a mapping. Reading stops before a
    /// damaged frame. An empty range returns no frames.
    ///
    /// # Errors
    /// [`LogError::OutOfRange`] if `start` is not within the log, [`LogError::Corrupt`] if its
    /// frame is damaged.
    pub fn read(
        &self,
        start: LogIndex,
        end: LogIndex,
        bytes_max: u64,
    ) -> Result<Vec<Frame>, LogError> {
        let mut frames = Frames::new(bytes_max);
        self.collect(start, end, &mut frames)?;
        Ok(frames.frames)
    }

    /// Reads up to `count_max` headers without their payloads, from `start` to `end` (exclusive) or
    /// to the log end. Otherwise the same as [`Log::read`].
    ///
    /// # Errors
    /// The same as [`Log::read`].
    pub fn read_headers(
        &self,
        start: LogIndex,
        end: LogIndex,
        count_max: usize,
    ) -> Result<Vec<FrameHeader>, LogError> {
        let mut headers = Headers { headers: Vec::new(), count_max };
        self.collect(start, end, &mut headers)?;
        Ok(headers.headers)
    }

    /// Reads data frames, starting with the one that contains `offset` and ending before the log
    /// index `below`. Returns at least one frame if there is one, and otherwise as many as fit into
    /// `bytes_max`. Returns no frames if the offset is not below `below` yet. With a time `now` of
    /// any monotonic clock, payloads in mapped segments are not verified again if another such read
    /// did so less than a minute before.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] if the offset is below the log start offset or above the log
    /// end offset. Otherwise the same as [`Log::read`].
    pub fn read_at_offset(
        &self,
        offset: Offset,
        below: LogIndex,
        bytes_max: u64,
        now: impl Into<Option<Duration>>,
    ) -> Result<Vec<Frame>, LogError> {
        let Some(first) = self.begin_read(offset, below)? else { return Ok(Vec::new()) };
        let mut frames = Frames { only_data: true, now: now.into(), ..Frames::new(bytes_max) };
        self.collect(first, below, &mut frames)?;
        if let Some(first) = frames.frames.first_mut() {
            first.header = self.after_start(first.header);
        }
        Ok(frames.frames)
    }

    /// Returns the index at which a reader of records starts, if that is before `below`.
    pub(super) fn begin_read(
        &self,
        offset: Offset,
        below: LogIndex,
    ) -> Result<Option<LogIndex>, LogError> {
        self.state().cache.note_reader();
        let first = self.frame_for_offset(offset)?.map(|header| header.index);
        Ok(first.filter(|first| *first < below))
    }

    /// Reads the header of one frame, or of the gap that contains its index.
    ///
    /// # Errors
    /// The same as [`Log::read`].
    pub fn header_at(&self, index: LogIndex) -> Result<FrameHeader, LogError> {
        let headers = self.read_headers(index, index.saturating_add(1), 1)?;
        headers.first().copied().ok_or_else(|| self.state().out_of_range(index))
    }

    /// Reads the header of the data frame that contains an offset. Returns `None` for the log end
    /// offset.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] if the offset is outside the log. Otherwise the same as
    /// [`Log::read`].
    pub fn frame_for_offset(&self, offset: Offset) -> Result<Option<FrameHeader>, LogError> {
        loop {
            let plan = {
                let state = self.state();
                let (start, end) = (state.start.base_offset, state.end.offset);
                if offset < start || offset > end {
                    return Err(LogError::OffsetOutOfRange { offset, start, end });
                }
                if offset == end {
                    return Ok(None);
                }
                if let Some(header) = state.cache.holding_offset(offset) {
                    return Ok(Some(*header));
                }
                let at = state.segments.partition_point(|one| one.summary.end.offset <= offset);
                match state.segments.get(at) {
                    Some(segment) => state.plan(segment, Target::Offset(offset)),
                    None => return Err(state.hidden(state.end.index)),
                }
            };
            let found = self.find(&plan, |header| header.is_data() && header.end_offset() > offset);
            match self.settle(&plan, found)? {
                Some(Some(header)) if header.base_offset <= offset => {
                    return Ok(Some(self.after_start(header)));
                }
                // The frame must be damaged, because the next valid frame does not contain the
                // offset.
                Some(found) => {
                    let end = found.map_or(plan.end(), |header| header.index);
                    return Err(self.state().hidden(end));
                }
                None => continue,
            }
        }
    }

    /// Cuts off the part of a gap that lies before the log start.
    pub(super) fn after_start(&self, header: FrameHeader) -> FrameHeader {
        let rest = || header.rest_of_gap(&self.state().start.boundary());
        header.is_gap().then(rest).flatten().unwrap_or(header)
    }

    /// Finds the first data frame before the log index `below` whose largest record timestamp is at
    /// or after `time`.
    ///
    /// # Errors
    /// The same as [`Log::read`]. Also [`LogError::Corrupt`] if a damaged frame before the result
    /// might be the right one.
    pub fn find_timestamp(
        &self,
        time: Timestamp,
        below: LogIndex,
    ) -> Result<Option<FrameHeader>, LogError> {
        self.find_timestamp_from(time, LogIndex::ZERO, below)
    }

    /// Like [`Log::find_timestamp`], but ignores the frames before `from`.
    ///
    /// # Errors
    /// The same as [`Log::find_timestamp`].
    pub fn find_timestamp_from(
        &self,
        time: Timestamp,
        mut from: LogIndex,
        below: LogIndex,
    ) -> Result<Option<FrameHeader>, LogError> {
        loop {
            let plan = {
                let state = self.state();
                from = from.max(state.start.first_index);
                let mut later = state.segments.iter().filter(|one| one.summary.end.index > from);
                match later.find(|one| one.summary.max_timestamp >= time) {
                    Some(segment) if segment.summary.base.index.max(from) >= state.written_end => {
                        let unwritten = state.cache.starting_at(from.max(state.written_end));
                        let found = unwritten
                            .into_iter()
                            .flatten()
                            .map(|frame| frame.header)
                            .find(|header| header.is_data() && header.max_timestamp >= time);
                        return state.unless_hidden(found.filter(|one| one.index < below), below);
                    }
                    Some(segment) if segment.summary.base.index.max(from) < below => {
                        let is_within =
                            from > segment.summary.base.index.max(state.start.first_index);
                        state.plan(
                            segment,
                            if is_within { Target::Index(from) } else { Target::Time(time) },
                        )
                    }
                    _ => return state.unless_hidden(None, below),
                }
            };
            let found = self.find(&plan, |header| {
                header.is_data() && header.index >= from && header.max_timestamp >= time
            });
            match self.settle(&plan, found)? {
                Some(Some(header)) => {
                    let found = Some(header).filter(|one| one.index < below);
                    return self.state().unless_hidden(found, below);
                }
                Some(None) => from = plan.end(),
                None => {}
            }
        }
    }

    /// Reads frames from all segments of the range.
    pub(super) fn collect(
        &self,
        start: LogIndex,
        end: LogIndex,
        into: &mut dyn Collect,
    ) -> Result<(), LogError> {
        let mut next = start;
        loop {
            let plan = {
                let state = self.state();
                if next >= end || into.is_full() {
                    return Ok(());
                }
                if next < state.start.first_index || next >= state.end.index {
                    return if next == start { Err(state.out_of_range(next)) } else { Ok(()) };
                }
                if let Some(frames) = state.cache.starting_at(next) {
                    let wanted = frames.take_while(|frame| frame.header.index < end);
                    for frame in wanted {
                        if into.is_full() {
                            break;
                        }
                        into.take(frame);
                    }
                    return Ok(());
                }
                match state.plan_at(next, end) {
                    Ok(plan) => plan,
                    Err(error) => return if next == start { Err(error) } else { Ok(()) },
                }
            };
            let taken = self.collect_in(&plan, &mut next, into);
            match self.settle(&plan, taken) {
                Ok(_) => {}
                Err(error) if next == start => return Err(error),
                Err(_) => return Ok(()),
            }
        }
    }

    /// Reads frames from one segment, starting at `next`, and advances `next`.
    fn collect_in(
        &self,
        plan: &Plan,
        next: &mut LogIndex,
        into: &mut dyn Collect,
    ) -> Result<(), Fault> {
        let mut window = plan.window(into.chunk(), into.now())?;
        let mut position = plan.begin()?;
        let mut due = None;
        while *next < plan.end() && !into.is_full() {
            let header = plan.header(&mut window, position, &mut due)?;
            if header.index > *next {
                return Err(Fault::Frame { index: *next, position, fault: FrameFault::Missing });
            }
            if header.end_index() > *next {
                into.take_from(&mut window, position, &header).map_err(|fault| Fault::Frame {
                    index: *next,
                    position,
                    fault,
                })?;
                *next = header.end_index();
            }
            position += header.frame_bytes();
        }
        Ok(())
    }

    /// Finds the first header in a segment that matches.
    fn find(
        &self,
        plan: &Plan,
        wanted: impl Fn(&FrameHeader) -> bool,
    ) -> Result<Option<FrameHeader>, Fault> {
        let mut window = plan.window(HEADER_CHUNK_BYTES, None)?;
        let mut position = plan.begin()?;
        let mut due = None;
        while position < plan.bytes() {
            let header = plan.header(&mut window, position, &mut due)?;
            if wanted(&header) {
                return Ok(Some(header));
            }
            position += header.frame_bytes();
        }
        Ok(None)
    }

    /// Converts a fault to an error. Returns `None` if the segment was truncated or trimmed
    /// concurrently, so that the caller should retry.
    pub(super) fn settle<T>(
        &self,
        plan: &Plan,
        result: Result<T, Fault>,
    ) -> Result<Option<T>, LogError> {
        let fault = match result {
            Ok(value) => return Ok(Some(value)),
            Err(fault) => fault,
        };
        let mut state = self.state();
        if plan.is_stale(&state) {
            return Ok(None);
        }
        let error = fault.into_error(plan);
        if let LogError::Corrupt { index, .. } = &error
            && state.note_damage(*index)
        {
            drop(state);
            tracing::error!(dir = %self.dir.display(), %error, "a synced frame is damaged");
            plan.forget_index();
        }
        Err(error)
    }
}
