//! Writes frames to segment files, bypassing the page cache if the file system supports it.
//!
//! The page cache is the most expensive part of a durable append, and useless for data that is
//! written once and synced immediately. A direct write covers whole blocks, so each write repeats
//! the block in which the previous one ended. The repeated bytes are unchanged. Therefore, synced
//! data survives a power cut with either version of a sector, as it does when the page cache
//! rewrites a page. After the last frame, the rest of the block is zero, like all unused space in a
//! segment.
//!
//! Files are created and their space is allocated here, and not by appends, because both may have
//! to wait for a slow disk.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{DIRECT_BYTES, DiskFile, PooledFile};
use duramen_types::{LogIndex, Timestamp};

use crate::error::is_full;
use crate::format::frame::{Envelope, encode_head, padding};
use crate::format::segment::{SEGMENT_HEAD_BYTES, SegmentHead, encode};
use crate::frame::FrameHeader;
use crate::limits::{
    BUSY_WINDOW_MS, BUSY_WRITES, COVER_BYTES, DIRECT_PAYLOAD_BYTES, EXTENT_BYTES_REOPENED,
    WRITE_BYTES,
};
use crate::options::LogOptions;
use crate::segment::SegmentFile;

/// A pending operation on a segment file.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) kind: WriteKind,
}

/// The kind of operation.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "almost every operation writes a frame")]
pub(crate) enum WriteKind {
    Frame(PlacedFrame),
    /// Releases unused space, because no further frames follow.
    Fit {
        bytes: u64,
    },
}

/// A frame and its position in a file.
#[derive(Debug)]
pub(crate) struct PlacedFrame {
    pub(crate) position: u64,
    /// The segment's head if this is its first frame.
    pub(crate) head: Option<SegmentHead>,
    pub(crate) envelope: Envelope,
    pub(crate) header: FrameHeader,
    pub(crate) payload: Bytes,
}

impl PendingWrite {
    /// Whether it writes a frame at or after an index.
    pub(crate) fn reaches(&self, index: LogIndex) -> bool {
        matches!(&self.kind, WriteKind::Frame(frame) if frame.header.index >= index)
    }

    /// The end of the file's written part after the operation.
    pub(crate) fn end(&self) -> u64 {
        match &self.kind {
            WriteKind::Frame(frame) => frame.end(),
            WriteKind::Fit { bytes } => *bytes,
        }
    }
}

impl PlacedFrame {
    fn end(&self) -> u64 {
        self.position + self.header.frame_bytes()
    }
}

/// Writes to the segments of one log. Data becomes durable only when the file is synced.
#[derive(Default)]
pub(crate) struct SegmentWriter {
    open: Option<Open>,
}

impl fmt::Debug for SegmentWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentWriter").field("is_open", &self.open.is_some()).finish()
    }
}

/// The segment that was written last.
struct Open {
    segment: Arc<SegmentFile>,
    /// The file for direct writes; `None` if the file system does not support them.
    direct: Option<PooledFile>,
    /// The append time from which `writes` are counted.
    counted_since: Timestamp,
    writes: u32,
    /// The end of the written data and the contents of its last block, if known.
    tail: Option<(u64, Vec<u8>)>,
    /// The end of the blocks that were written since the file was opened here.
    covered: u64,
    /// The end of the allocated space.
    allocated: u64,
    /// The size of the next extent, unless that is less than the smallest one.
    extent: u64,
}

impl SegmentWriter {
    /// Executes operations in order. After an error, all of them can be repeated.
    pub(crate) fn write(
        &mut self,
        mut pending: &[PendingWrite],
        options: &LogOptions,
    ) -> io::Result<()> {
        while let Some(PendingWrite { file, kind }) = pending.first() {
            let count = match kind {
                WriteKind::Fit { bytes } => {
                    if self.open(file)?.allocated > *bytes {
                        file.file()?.set_len(*bytes)?;
                    }
                    self.open = None;
                    1
                }
                WriteKind::Frame(_) => self.write_run(file, pending, options)?,
            };
            pending = pending.get(count..).unwrap_or_default();
        }
        Ok(())
    }

    /// Writes the first frames that belong to the same file. Returns their number.
    fn write_run(
        &mut self,
        file: &Arc<SegmentFile>,
        pending: &[PendingWrite],
        options: &LogOptions,
    ) -> io::Result<usize> {
        let mut frames = pending.iter().map_while(|write| match &write.kind {
            WriteKind::Frame(frame) if Arc::ptr_eq(&write.file, file) => Some(frame),
            _ => None,
        });
        let end = frames.clone().last().map_or(0, PlacedFrame::end);
        let Some(first) = frames.next() else { return Ok(0) };
        let (open, begin) = match first.head {
            Some(_) => (self.create(file)?, 0),
            None => (self.open(file)?, first.position),
        };
        // First, so that a log that waits for space keeps no file open.
        open.reserve(end, options)?;
        let files = open.files()?;
        open.count_write(first.header.append_time);
        STAGE.with_borrow_mut(|stage| {
            let mut run = Run::begin(open, files, stage, begin)?;
            run.put_frame(first)?;
            let mut count = 1;
            for frame in frames {
                run.put_frame(frame)?;
                count += 1;
            }
            run.finish()?;
            Ok(count)
        })
    }

    /// Frees memory and file handles that only improve performance.
    pub(crate) fn shed(&mut self) {
        self.open = None;
    }

    fn open(&mut self, segment: &Arc<SegmentFile>) -> io::Result<&mut Open> {
        let open = match self.open.take() {
            Some(open) if Arc::ptr_eq(&open.segment, segment) => open,
            _ => Open::new(segment, &*segment.file()?)?,
        };
        Ok(self.open.insert(open))
    }

    /// Creates the file of a new segment.
    fn create(&mut self, segment: &Arc<SegmentFile>) -> io::Result<&mut Open> {
        self.open = None;
        Ok(self.open.insert(Open::new(segment, &*segment.create()?)?))
    }
}

/// The handles of a segment during a write.
struct Files {
    buffered: Arc<dyn DiskFile>,
    direct: Option<Arc<dyn DiskFile>>,
}

impl Open {
    fn new(segment: &Arc<SegmentFile>, file: &dyn DiskFile) -> io::Result<Self> {
        let allocated = file.len()?;
        Ok(Self {
            segment: Arc::clone(segment),
            direct: Some(PooledFile::default()),
            counted_since: Timestamp::MIN,
            writes: 0,
            tail: None,
            covered: 0,
            allocated,
            extent: allocated.min(EXTENT_BYTES_REOPENED),
        })
    }

    fn files(&mut self) -> io::Result<Files> {
        let direct = self.direct.as_ref().map_or(Ok(None), |slot| self.segment.direct(slot))?;
        if direct.is_none() {
            self.direct = None;
        }
        Ok(Files { buffered: self.segment.file_to_write()?, direct })
    }

    fn count_write(&mut self, append_time: Timestamp) {
        if append_time.millis_since(self.counted_since) >= BUSY_WINDOW_MS {
            (self.counted_since, self.writes) = (append_time, 0);
        }
        self.writes = self.writes.saturating_add(1);
    }

    /// Allocates space up to a position. Each extent is larger than the one before, unless the disk
    /// has only room for what is needed now.
    fn reserve(&mut self, end: u64, options: &LogOptions) -> io::Result<()> {
        let end = room_for(end);
        if end <= self.allocated {
            return Ok(());
        }
        let extent = self.extent.max(options.extent_bytes_min).min(options.extent_bytes_max);
        let wanted = self.allocated.saturating_add(extent).min(options.segment_bytes);
        let wanted = room_for(wanted).max(end);
        let file = self.segment.file()?;
        self.allocated = match file.allocate(self.allocated, wanted - self.allocated) {
            Err(error) if is_full(&error) && end < wanted => {
                file.allocate(self.allocated, end - self.allocated)?;
                end
            }
            allocated => allocated.map(|()| wanted)?,
        };
        self.extent = extent.saturating_mul(2);
        Ok(())
    }
}

thread_local! {
    /// The buffer for assembling writes. There is one per writing thread, not one per log.
    static STAGE: RefCell<Stage> = const { RefCell::new(Stage { memory: Vec::new(), len: 0 }) };
}

/// A write buffer, aligned for direct writes.
struct Stage {
    memory: Vec<u8>,
    len: usize,
}

impl Stage {
    /// The whole aligned buffer.
    fn whole(&mut self) -> &mut [u8] {
        aligned(&mut self.memory, WRITE_BYTES)
    }

    /// The bytes in the buffer.
    fn staged(&mut self) -> &[u8] {
        let len = self.len;
        &self.whole()[..len]
    }
}

/// Returns a part of a buffer that suits direct writes. Replaces a buffer that is too small.
pub(crate) fn aligned(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    if buffer.len() < len + DIRECT_BYTES {
        *buffer = vec![0; len + DIRECT_BYTES];
    }
    let start = buffer.as_ptr().align_offset(DIRECT_BYTES);
    &mut buffer[start..start + len]
}

/// Consecutive bytes that are being written to a file.
struct Run<'a> {
    open: &'a mut Open,
    files: Files,
    stage: &'a mut Stage,
    /// The file position of the buffered bytes.
    position: u64,
}

impl<'a> Run<'a> {
    fn begin(
        open: &'a mut Open,
        files: Files,
        stage: &'a mut Stage,
        position: u64,
    ) -> io::Result<Self> {
        let before = open.tail.take().filter(|(end, _)| *end == position);
        stage.len = 0;
        let mut run = Self { open, files, stage, position };
        if run.files.direct.is_some() {
            let part = position % DIRECT_BYTES as u64;
            run.position -= part;
            let part = usize::try_from(part).unwrap_or(0);
            match before {
                Some((_, tail)) => run.put(&tail)?,
                None => {
                    let mut tail = vec![0; part];
                    if run.files.buffered.read_at(&mut tail, run.position)? < part {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    run.put(&tail)?;
                }
            }
        }
        Ok(run)
    }

    fn put_frame(&mut self, frame: &PlacedFrame) -> io::Result<()> {
        let PlacedFrame { head, envelope, header, payload, .. } = frame;
        if let Some(head) = head {
            self.put(&encode(head))?;
        }
        self.put(&encode_head(envelope, header))?;
        if self.files.direct.is_none() && payload.len() >= DIRECT_PAYLOAD_BYTES {
            self.flush()?;
            self.files.buffered.write_at(payload, self.position)?;
            self.position += payload.len() as u64;
        } else {
            self.put(payload)?;
        }
        self.put(padding(header))
    }

    fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let len = self.stage.len;
            let room = &mut self.stage.whole()[len..];
            let (now, later) = bytes.split_at(room.len().min(bytes.len()));
            room[..now.len()].copy_from_slice(now);
            self.stage.len += now.len();
            bytes = later;
            if self.stage.len == WRITE_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Writes the buffered bytes. With direct writes, they are whole blocks.
    fn flush(&mut self) -> io::Result<()> {
        if self.stage.len > 0 {
            let file = self.files.direct.as_ref().unwrap_or(&self.files.buffered);
            file.write_at(self.stage.staged(), self.position)?;
            self.position += self.stage.len as u64;
            self.stage.len = 0;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if self.files.direct.is_none() {
            return self.flush();
        }
        let end = self.position + self.stage.len as u64;
        let part = self.stage.len % DIRECT_BYTES;
        let staged = self.stage.staged();
        let tail = staged[staged.len() - part..].to_vec();
        self.put_zeros(end.next_multiple_of(DIRECT_BYTES as u64) - end)?;
        self.cover(end)?;
        self.flush()?;
        self.open.covered = self.open.covered.max(self.position);
        self.open.tail = Some((end, tail));
        Ok(())
    }

    /// Writes zeros ahead of small writes. After the first write to a block, a sync must also
    /// update the file system's journal. For a block that was written before, this is not
    /// necessary, and the sync takes half the time. For large writes, this makes no difference,
    /// and for rare ones it is not worth the zeros.
    fn cover(&mut self, end: u64) -> io::Result<()> {
        let small = self.stage.len < COVER_BYTES / 4;
        let is_busy = self.open.writes >= BUSY_WRITES;
        if !small || !is_busy || self.position + self.stage.len as u64 <= self.open.covered {
            return Ok(());
        }
        let room = self.open.allocated / DIRECT_BYTES as u64 * DIRECT_BYTES as u64;
        let block_end = end.next_multiple_of(DIRECT_BYTES as u64);
        self.put_zeros((block_end + COVER_BYTES as u64).min(room).saturating_sub(block_end))
    }

    fn put_zeros(&mut self, count: u64) -> io::Result<()> {
        const ZEROS: [u8; DIRECT_BYTES] = [0; DIRECT_BYTES];
        let mut count = usize::try_from(count).unwrap_or(usize::MAX);
        while count > 0 {
            let now = count.min(DIRECT_BYTES);
            self.put(&ZEROS[..now])?;
            count -= now;
        }
        Ok(())
    }
}

/// The length of a segment file that contains frames up to `end`. It is a multiple of the block
/// size, because whole blocks are written.
pub(crate) fn room_for(end: u64) -> u64 {
    end.max(SEGMENT_HEAD_BYTES as u64).next_multiple_of(DIRECT_BYTES as u64)
}
