//! The tail cache: the latest frames, kept in memory for replication and for readers at the end of
//! the log.

use std::collections::VecDeque;

use duramen_types::{LogIndex, Offset};

use crate::frame::{Frame, FrameHeader};
use crate::limits::{TAIL_BYTES_KEPT, TAIL_CACHE_FRAMES, TAIL_READER_AGES};

/// The latest frames.
///
/// Invariant: the frames' indexes are consecutive. The last frame is the log's last one, unless the
/// cache is empty.
#[derive(Debug)]
pub(crate) struct TailCache {
    frames: VecDeque<Frame>,
    bytes: u64,
    bytes_max: u64,
    /// This log's share of the node's cache, if it is smaller than `bytes_max`.
    bytes_share: u64,
    /// For how many more calls of [`age`](Self::age) the newest frame is kept, regardless of the
    /// share.
    fresh: u8,
    /// For how many more such calls a reader of records is expected.
    reader_ages: u8,
}

impl TailCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            frames: VecDeque::new(),
            bytes: 0,
            bytes_max,
            bytes_share: u64::MAX,
            fresh: 0,
            reader_ages: 0,
        }
    }

    pub(crate) fn set_bytes_max(&mut self, bytes_max: u64, written_end: LogIndex) {
        self.bytes_max = bytes_max;
        self.evict(written_end);
    }

    pub(crate) fn set_bytes_share(&mut self, bytes_share: u64, written_end: LogIndex) {
        self.bytes_share = bytes_share;
        self.evict(written_end);
    }

    /// Adds the next frame.
    pub(crate) fn push(&mut self, frame: Frame, written_end: LogIndex) {
        self.bytes += frame.header.frame_bytes();
        self.frames.push_back(frame);
        self.fresh = 2;
        self.evict(written_end);
    }

    /// Called periodically. After two more calls, the newest frame may be evicted.
    pub(crate) fn age(&mut self, written_end: LogIndex) {
        self.reader_ages = self.reader_ages.saturating_sub(1);
        if self.fresh > 0 {
            self.fresh -= 1;
            self.evict(written_end);
        }
    }

    pub(crate) const fn note_reader(&mut self) {
        self.reader_ages = TAIL_READER_AGES;
    }

    /// Evicts the frames before an index unless a reader is expected. They must be in their files.
    /// A few small ones stay for a reader that has waited long.
    pub(crate) fn release(&mut self, end: LogIndex) {
        while self.reader_ages == 0 && self.bytes > TAIL_BYTES_KEPT && self.evict_oldest(end) {}
    }

    /// Evicts the oldest frames until the cache has the right size. Keeps frames that are not in
    /// their file yet. Also keeps the newest frame for a while, because followers and readers at
    /// the end of the log will soon request it, and it is not in the page cache.
    pub(crate) fn evict(&mut self, written_end: LogIndex) {
        while (self.bytes > self.bytes_max.min(self.bytes_share)
            || self.frames.len() > TAIL_CACHE_FRAMES)
            && self.frames.len() > usize::from(self.fresh > 0 && self.bytes_max > 0)
            && let Some(frame) = self.frames.pop_front_if(|frame| frame.header.index < written_end)
        {
            self.bytes -= frame.header.frame_bytes();
        }
    }

    /// Evicts the oldest frame if it lies before an index. Returns whether it did.
    pub(crate) fn evict_oldest(&mut self, end: LogIndex) -> bool {
        let Some(frame) = self.frames.pop_front_if(|frame| frame.header.index < end) else {
            return false;
        };
        self.bytes -= frame.header.frame_bytes();
        true
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the frames from an index on, or `None` if the first one is not in the cache.
    pub(crate) fn starting_at(&self, index: LogIndex) -> Option<impl Iterator<Item = &Frame>> {
        let first = self.frames.front()?.header.index;
        if index < first {
            return None;
        }
        let at = usize::try_from(index.distance_from(first)).ok()?;
        (at < self.frames.len()).then(|| self.frames.iter().skip(at))
    }

    /// Returns the frames in reverse order. Their lengths must not be changed.
    pub(crate) fn newest_first(&mut self) -> impl Iterator<Item = &mut Frame> {
        self.frames.iter_mut().rev()
    }

    /// Returns the data frame that contains an offset, if it is in the cache.
    pub(crate) fn holding_offset(&self, offset: Offset) -> Option<&FrameHeader> {
        if self.frames.front()?.header.base_offset > offset {
            return None;
        }
        let at = self.frames.partition_point(|frame| frame.header.end_offset() <= offset);
        self.frames.get(at).map(|frame| &frame.header)
    }

    /// Removes the frames from an index on.
    pub(crate) fn cut(&mut self, end: LogIndex) {
        while let Some(frame) = self.frames.back()
            && frame.header.index >= end
        {
            self.bytes -= frame.header.frame_bytes();
            self.frames.pop_back();
        }
    }

    /// Removes the frames before an index. They must be in their files.
    pub(crate) fn trim(&mut self, first: LogIndex) {
        while self.evict_oldest(first) {}
    }

    /// Removes all frames and frees the memory.
    pub(crate) fn clear(&mut self) {
        self.frames = VecDeque::new();
        self.bytes = 0;
    }
}
