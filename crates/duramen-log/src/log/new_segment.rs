//! A segment that is written in one pass under another name, for a rewrite or an import.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{DiskFile, OpenMode};

use super::Log;
use crate::boundary::Boundary;
use crate::error::{LogError, is_full};
use crate::format::frame::{Envelope, encode_head, padding};
use crate::format::segment::{self, SegmentHead};
use crate::frame::{Frame, FrameHeader};
use crate::limits::{REWRITE_SYNC_BYTES, WRITE_BYTES};
use crate::segment::{Segment, SegmentFile, Spacing, Summary, remove_if_there};
use crate::segment_id::SegmentId;

/// The file and the summary of its frames. After an error, it must be discarded.
pub(super) struct NewSegment {
    file: Arc<dyn DiskFile>,
    id: SegmentId,
    summary: Summary,
    spacing: Spacing,
    /// The end of the segment so far, which is not written yet.
    buffer: Vec<u8>,
    synced_bytes: u64,
    /// The last gap, while the next frame may still extend it.
    gap: Option<(Envelope, FrameHeader)>,
}

impl NewSegment {
    /// Creates the file, and replaces a leftover with its name.
    pub(super) fn create(log: &Log, path: &Path, base: Boundary) -> Result<Self, LogError> {
        remove_if_there(log.disk.as_ref(), path).map_err(write_error)?;
        let id = log.draw_segment_id();
        Ok(Self {
            file: log.disk.open(path, OpenMode::CreateNew).map_err(write_error)?,
            id,
            summary: Summary::new(base),
            spacing: Spacing { bytes: log.options().index_interval_bytes, force_entry: false },
            buffer: segment::encode(&SegmentHead { id, base, compacted: true }).to_vec(),
            synced_bytes: 0,
            gap: None,
        })
    }

    /// The size so far, in bytes.
    pub(super) const fn bytes(&self) -> u64 {
        self.summary.bytes
    }

    /// Adds the next frame. Consecutive gaps become one if they can.
    pub(super) fn push(&mut self, envelope: Envelope, frame: &Frame) -> Result<(), LogError> {
        if let Some((_, gap)) = &mut self.gap
            && let Some(joined) = gap.joined(&frame.header)
        {
            *gap = joined;
            return Ok(());
        }
        self.end_gap()?;
        if frame.header.is_gap() {
            self.gap = Some((envelope, frame.header));
            return Ok(());
        }
        self.put(envelope, frame).map_err(write_error)
    }

    /// Makes the next frame start here, even if it is a gap that follows another one.
    pub(super) fn end_gap(&mut self) -> Result<(), LogError> {
        let Some((envelope, header)) = self.gap.take() else { return Ok(()) };
        self.put(envelope, &Frame { header, payload: Bytes::new() }).map_err(write_error)
    }

    fn put(&mut self, envelope: Envelope, frame: &Frame) -> io::Result<()> {
        let envelope = Envelope { segment: self.id, ..envelope };
        self.buffer.extend_from_slice(&encode_head(&envelope, &frame.header));
        self.buffer.extend_from_slice(&frame.payload);
        self.buffer.extend_from_slice(padding(&frame.header));
        self.summary.push(&frame.header, self.summary.bytes, self.spacing);
        if self.buffer.len() >= WRITE_BYTES {
            self.write()?;
            if self.summary.bytes - self.synced_bytes >= REWRITE_SYNC_BYTES {
                self.file.sync_data()?;
                self.synced_bytes = self.summary.bytes;
            }
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_at(&self.buffer, self.summary.bytes - self.buffer.len() as u64)?;
        self.buffer.clear();
        Ok(())
    }

    /// Writes and syncs the rest. Returns the state that the segment has under its final name.
    pub(super) fn seal(&mut self, log: &Log) -> Result<Segment, LogError> {
        self.end_gap()?;
        self.write().and_then(|()| self.file.sync_data()).map_err(write_error)?;
        Ok(Segment {
            file: Arc::new(SegmentFile::new(&log.disk, &log.dir, self.summary.base.index)),
            id: self.id,
            written_bytes: self.summary.bytes,
            summary: self.summary.clone(),
            sealed: true,
            indexed: false,
            damaged: false,
            dirty: None,
        })
    }
}

/// Converts the failure of a file that is not part of the log yet.
pub(super) fn write_error(error: io::Error) -> LogError {
    if is_full(&error) { LogError::Full } else { LogError::io("write a new segment")(error) }
}
