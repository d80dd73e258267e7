//! Reads the payloads of many small frames into one buffer.
//!
//! Most logs consist of small batches. A slice for each would cost more than its bytes, and its
//! reader would have to copy it anyway before it is sent.

use std::time::Duration;

use bytes::Bytes;
use duramen_types::{LogIndex, Offset};

use super::Log;
use super::read::{Collect, Room};
use crate::error::{FrameFault, LogError};
use crate::frame::{Frame, FrameHeader};
use crate::limits::{JOINED_CHUNK_BYTES, JOINED_PAYLOAD_BYTES};
use crate::window::Window;

/// A part of [`Runs`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Run {
    /// The payloads of one or more data frames, back to back.
    Payloads(Bytes),
    /// A gap that stands for offsets.
    Gap(FrameHeader),
}

/// The content of consecutive data frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs {
    /// The parts, in order.
    pub runs: Vec<Run>,
    /// The offset after the last frame, if there is one.
    pub end_offset: Option<Offset>,
    /// The number of frames.
    pub frames: usize,
}

struct Joiner {
    read: Runs,
    /// The small payloads after the last run.
    joined: Option<Vec<u8>>,
    room: Room,
    now: Option<Duration>,
}

impl Joiner {
    fn count(&mut self, header: &FrameHeader) {
        self.read.end_offset = Some(header.end_offset());
        self.read.frames += 1;
    }

    fn end_run(&mut self) {
        let Some(mut joined) = self.joined.take() else { return };
        // Readers are charged for the length.
        if joined.len() < joined.capacity() / 2 {
            joined = joined.as_slice().to_vec();
        }
        self.read.runs.push(Run::Payloads(joined.into()));
    }

    fn push(&mut self, header: &FrameHeader, payload: Bytes) {
        self.end_run();
        let run = if header.is_gap() { Run::Gap(*header) } else { Run::Payloads(payload) };
        self.read.runs.push(run);
        self.count(header);
    }
}

impl Collect for Joiner {
    fn is_full(&self) -> bool {
        self.room.is_full()
    }

    fn take(&mut self, frame: &Frame) {
        if frame.header.is_data() && self.room.admit(&frame.header) {
            self.push(&frame.header, frame.payload.clone());
        }
    }

    fn take_from(
        &mut self,
        window: &mut Window,
        position: u64,
        header: &FrameHeader,
    ) -> Result<(), FrameFault> {
        if !header.is_data() {
            window.pass(position..position.saturating_add(header.frame_bytes()));
            return Ok(());
        }
        let left = self.room.left();
        if !self.room.admit(header) {
            return Ok(());
        }
        if header.is_gap() || header.stored().len as usize >= JOINED_PAYLOAD_BYTES {
            window.set_chunk(self.room.chunk());
            let payload = window.payload(position, header)?;
            self.push(header, payload);
            return Ok(());
        }
        window.set_chunk(self.chunk());
        let in_segment = window.limit().saturating_sub(position);
        let payload = window.payload_view(position, header)?;
        // A run between large frames is short, so only the first one gets all its room at once.
        let capacity = if self.read.runs.is_empty() { left.min(in_segment) } else { 0 };
        let capacity = usize::try_from(capacity).unwrap_or(0);
        self.joined.get_or_insert_with(|| Vec::with_capacity(capacity)).extend_from_slice(payload);
        self.count(header);
        Ok(())
    }

    fn chunk(&self) -> usize {
        self.room.chunk().min(JOINED_CHUNK_BYTES)
    }

    fn now(&self) -> Option<Duration> {
        self.now
    }
}

impl Log {
    /// Reads the same frames as [`Log::read_at_offset`], without their headers.
    ///
    /// # Errors
    /// The same as [`Log::read_at_offset`].
    pub fn read_runs(
        &self,
        offset: Offset,
        below: LogIndex,
        bytes_max: u64,
        now: Option<Duration>,
    ) -> Result<Runs, LogError> {
        let Some(first) = self.begin_read(offset, below)? else { return Ok(Runs::default()) };
        let room = Room::new(bytes_max);
        let mut joiner = Joiner { read: Runs::default(), joined: None, room, now };
        self.collect(first, below, &mut joiner)?;
        joiner.end_run();
        if let Some(Run::Gap(gap)) = joiner.read.runs.first_mut() {
            *gap = self.after_start(*gap);
        }
        Ok(joiner.read)
    }
}
