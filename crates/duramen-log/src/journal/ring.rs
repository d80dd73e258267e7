//! Writes batches to the ring of sectors, one after the other.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Buf;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::{DIRECT_BYTES, Disk, DiskFile, OpenMode, Rope};

use crate::error::{LogError, is_full};
use crate::format::journal::{
    BLOCK_SECTORS, BODY_BYTES, BatchHead, Head, SECTOR_BYTES, put_sector,
};
use crate::limits::{ATOMIC_BYTES, JOURNAL_BATCH_BYTES, JOURNAL_EXTENT_BYTES};
use crate::segment_writer::aligned;

/// The file of a journal, with the position of the next batch.
#[derive(Debug)]
pub(super) struct Ring {
    head: Head,
    file: Arc<dyn DiskFile>,
    /// The handle for writes, which bypasses the page cache if the file system allows it.
    writer: Arc<dyn DiskFile>,
    /// The length of the file in whole blocks, in bytes.
    len: u64,
    end: u64,
    /// The length of a batch at `end` that was not completely written. No other batch may use the
    /// numbers of its sectors, because a mix of both could look complete.
    torn: Option<u16>,
    state: State,
    buffer: Vec<u8>,
    /// The memory for the records of the next batch. It is empty.
    pub(super) records: Rope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Poisoned,
    Closed,
}

impl Ring {
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        head: Head,
        end: u64,
        torn: Option<u16>,
    ) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Write)?;
        let writer = disk.open_direct(path)?.unwrap_or_else(|| Arc::clone(&file));
        let len = (file.len()? / DIRECT_BYTES as u64).max(1) * DIRECT_BYTES as u64;
        Ok(Self {
            head,
            file,
            writer,
            len,
            end,
            torn,
            state: State::Open,
            buffer: Vec::new(),
            records: Rope::default(),
        })
    }

    /// The number of the first sector that is not durable.
    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    /// The number of the first sector of the next batch with records.
    pub(super) fn next(&self) -> u64 {
        self.end + u64::from(self.torn.unwrap_or(0))
    }

    /// How many bytes of records the next batch can have, if it leaves `spare` sectors free and
    /// those from `start` on are needed.
    pub(super) fn room(&self, start: u64, spare: u64) -> usize {
        let free = (start + self.head.sectors).saturating_sub(self.next() + spare);
        let sectors = usize::try_from(free - free % BLOCK_SECTORS).unwrap_or(usize::MAX);
        sectors.saturating_mul(BODY_BYTES).min(JOURNAL_BATCH_BYTES)
    }

    pub(super) const fn check_usable(&self) -> Result<(), LogError> {
        match self.state {
            State::Open => Ok(()),
            State::Poisoned => Err(LogError::Poisoned),
            State::Closed => Err(LogError::Closed),
        }
    }

    pub(super) const fn close(&mut self) {
        self.state = State::Closed;
    }

    /// Writes and syncs records that fit into [`Self::room`].
    pub(super) fn append(&mut self, start: u64, records: impl Buf) -> Result<(), LogError> {
        let sectors =
            (records.remaining().div_ceil(BODY_BYTES) as u64).next_multiple_of(BLOCK_SECTORS);
        let sectors = u16::try_from(sectors).expect("a batch has a limited size");
        let appended = self.void_torn(start).and_then(|()| {
            let batch = BatchHead { start, first: self.end, sectors, is_void: false };
            self.put(&batch, records)
        });
        let Err(source) = appended else { return Ok(()) };
        if self.state == State::Open {
            // The write may have ended within a sector, which would look damaged.
            drop(self.void_torn(start));
        }
        if is_full(&source) && self.state == State::Open {
            return Err(LogError::Full);
        }
        self.state = State::Poisoned;
        Err(LogError::Io { action: "write the journal", source })
    }

    fn void_torn(&mut self, start: u64) -> io::Result<()> {
        let Some(sectors) = self.torn else { return Ok(()) };
        self.put(&BatchHead { start, first: self.end, sectors, is_void: true }, [].as_slice())
    }

    /// Writes and syncs a batch, which becomes the last one.
    pub(super) fn put(&mut self, batch: &BatchHead, mut records: impl Buf) -> io::Result<()> {
        let (position, bytes) = (self.head.position(batch.first), batch_bytes(batch));
        let before_end = bytes.min(self.len_max() - position);
        self.extend(position + before_end)?;
        let buffer = aligned(&mut self.buffer, in_memory(bytes));
        for (place, sector) in (0..).zip(buffer.as_chunks_mut::<ATOMIC_BYTES>().0) {
            put_sector(sector, batch, place, &mut records);
        }
        (self.end, self.torn) = (batch.first, Some(batch.sectors));
        let (first, wrapped) = buffer.split_at(in_memory(before_end));
        self.writer.write_at(first, position)?;
        if !wrapped.is_empty() {
            self.writer.write_at(wrapped, self.head.position(0))?;
        }
        if !is_planted(Planted::SkipJournalSync) {
            self.file.sync_data().inspect_err(|_| self.state = State::Poisoned)?;
        }
        (self.end, self.torn) = (batch.numbers().end, None);
        Ok(())
    }

    const fn len_max(&self) -> u64 {
        self.head.position(0) + self.head.sectors * SECTOR_BYTES
    }

    /// Fills the file with zeros up to a length and some way beyond. A sync of blocks that were
    /// written before does not have to wait for the file system's own journal.
    fn extend(&mut self, len: u64) -> io::Result<()> {
        while self.len < len {
            let bytes = self.len.min(JOURNAL_EXTENT_BYTES).min(self.len_max() - self.len);
            let zeros = aligned(&mut self.buffer, in_memory(bytes));
            zeros.fill(0);
            self.writer.write_at(zeros, self.len)?;
            self.len += bytes;
        }
        Ok(())
    }
}

fn batch_bytes(batch: &BatchHead) -> u64 {
    u64::from(batch.sectors) * SECTOR_BYTES
}

fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).expect("batches and extents have a limited size")
}
