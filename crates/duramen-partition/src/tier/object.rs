//! The content of an object: blocks of entries, and a footer.

use std::ops::Range;

use bytes::Bytes;
use duramen_log::{Frame, LogError};
use duramen_record::empty_batch;
use duramen_transaction::{AbortedRange, AbortedRanges};
use duramen_types::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use super::format::Writer;
use super::{Item, List, Name, Owner, Span};
use crate::partition::batches_of;
use crate::replicated_log::{Partition, ReplicatedLog};
use crate::transactions::hide_aborted;

/// Bytes that an upload reads from the log at a time.
const READ_BYTES: u64 = 4 << 20;

/// The records of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Their offsets, times and leader epoch.
    pub span: Span,
    /// The batches, back to back.
    pub batches: Bytes,
}

impl Entry {
    /// Returns the batches, with empty ones in place of markers and aborted ones.
    #[must_use]
    pub fn filtered(&self, aborted: &AbortedRanges) -> Bytes {
        hide_aborted(self.batches.clone(), aborted)
    }
}

/// The entries that are read, verified and cached together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The records.
    pub span: Span,
    /// The first byte in the object.
    pub position: u64,
    /// The size.
    pub bytes: u64,
    /// The CRC-32 of the entries' headers, which contain the checksums of the batches.
    pub crc: u32,
}

impl Block {
    /// Where the block is stored.
    #[must_use]
    pub const fn range(&self) -> Range<u64> {
        self.position..self.position.saturating_add(self.bytes)
    }
}

/// The index of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footer {
    /// The blocks, in order.
    pub blocks: Vec<Block>,
    pub(super) aborted: Vec<AbortedRange>,
}

impl Footer {
    /// Returns the aborted transactions that overlap some offsets.
    #[must_use]
    pub fn aborted(&self, offsets: &Range<Offset>) -> AbortedRanges {
        let mut found = AbortedRanges::default();
        for range in &self.aborted {
            if range.first_offset < offsets.end && range.marker_offset >= offsets.start {
                found.insert(*range);
            }
        }
        found
    }
}

/// An object that is ready for its upload.
#[derive(Debug)]
pub struct NewObject {
    /// The bytes. Large batches share their memory with the log.
    pub parts: Vec<Bytes>,
    pub(super) span: Span,
    pub(super) bytes: u64,
    pub(super) index_bytes: u32,
    pub(super) index_crc: u32,
}

impl NewObject {
    /// Builds an object without records that continues a list towards `end`. Returns `None` if the list is
    /// empty or already reaches that offset.
    #[must_use]
    pub fn for_gap(list: &List, end: Offset) -> Option<Self> {
        let last = list.items.last()?.span;
        let count = i32::try_from(end.distance_from(list.end)).unwrap_or(i32::MAX).unsigned_abs();
        let batches = empty_batch(list.end, count, last.last_term).ok()?;
        let span = Span {
            start: list.end,
            end: list.end.saturating_add(count.into()),
            first_append: last.last_append,
            max_timestamp: Timestamp::MIN,
            first_term: last.last_term,
            ..last
        };
        let crc = crc32fast::hash(&batches);
        let mut writer = Writer::default();
        writer.push(Entry { span, batches }, crc);
        writer.finish(Vec::new())
    }

    /// Describes the object as the next one of a list.
    #[must_use]
    pub fn item(&self, list: &List, owner: Owner, random: u64) -> Item {
        let Self { span, bytes, index_bytes, index_crc, .. } = *self;
        let name = Name { generation: list.generation, base: span.start, end: span.end, random };
        let position = list.end_position();
        Item {
            owner,
            name,
            span,
            height: 0,
            position,
            bytes,
            index_bytes,
            index_crc,
            is_adopted: false,
        }
    }
}

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Reads and verifies about `bytes` of stable entries, from the one that begins at `start`.
    /// Returns `None` if there are none, or if they were trimmed meanwhile. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_object(&self, start: Offset, bytes: u64) -> Result<Option<NewObject>, LogError> {
        let (log, progress) = (self.replica.log(), self.replica.progress());
        let (mut writer, mut next) = (Writer::default(), start);
        let known_from = self.aborted_known_from();
        while writer.bytes() < bytes {
            let wanted = (bytes - writer.bytes()).min(READ_BYTES);
            let mut frames = log.read_at_offset(next, progress.applied_end, wanted, None)?;
            frames.retain(|it| it.header.end_offset() <= progress.last_stable_offset);
            if frames.is_empty() {
                break;
            }
            for frame in frames {
                let (entry, crc) = entry_of(frame, next);
                next = entry.span.end;
                writer.push(entry, crc);
            }
        }
        if next == start {
            return Ok(None);
        }
        debug_assert!(next <= progress.last_stable_offset, "an object has undecided records");
        let aborted = self.read_aborted(start..next)?;
        let is_complete =
            log.start().base_offset <= start && self.aborted_known_from() == known_from;
        Ok(writer.finish(aborted.iter().collect()).filter(|_| is_complete))
    }
}

/// Returns the entry of a frame and the checksum of its batches. A gap may begin before `from`.
fn entry_of(frame: Frame, from: Offset) -> (Entry, u32) {
    let header = frame.header;
    let span = Span {
        start: header.base_offset.max(from),
        end: header.end_offset(),
        first_append: header.append_time,
        last_append: header.append_time,
        max_timestamp: header.max_timestamp,
        first_term: header.term,
        last_term: header.term,
    };
    let batches = batches_of(frame);
    let crc = if header.is_gap() { crc32fast::hash(&batches) } else { header.stored().crc };
    (Entry { span, batches }, crc)
}
