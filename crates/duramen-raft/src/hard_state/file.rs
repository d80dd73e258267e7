//! Reads and writes the vote file.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use duramen_env::{Disk, DiskFile, OpenMode};

use super::format::{HEAD_BYTES, Head, Owner, RECORD_BYTES, Record, SLOT_BYTES, Slot, Votes};
use super::{EXTENT_BYTES, FILE, TEMPORARY};
use crate::disk_room::is_full;

/// The open file, with the position of its end.
#[derive(Debug)]
pub(super) struct VoteFile {
    pub(super) file: Arc<dyn DiskFile>,
    /// The slot that the next head is written to.
    pub(super) next_slot: u64,
    /// records durable ≤ records written ≤ allocated / record size
    pub(super) durable: u64,
    pub(super) written: u64,
    pub(super) allocated: u64,
    /// The file is not compacted before it has this many records.
    pub(super) compact_at: u64,
    pub(super) has_journal: bool,
    pub(super) poisoned: bool,
}

impl VoteFile {
    pub(super) fn check_usable(&self) -> io::Result<()> {
        if self.poisoned {
            return Err(io::Error::other("an earlier write of the vote file failed"));
        }
        Ok(())
    }

    /// Writes the mark to both slots, and syncs. A failed write leaves the other slot valid.
    pub(super) fn mark_journal(&mut self, owner: Owner, has_journal: bool) -> io::Result<()> {
        self.check_usable()?;
        self.has_journal = has_journal;
        let head = Head { owner, durable: self.durable, has_journal }.encode();
        let slots = [self.next_slot, 1 - self.next_slot];
        let written =
            slots.iter().try_for_each(|slot| self.file.write_at(&head, slot * SLOT_BYTES));
        written.and_then(|()| self.file.sync_data()).inspect_err(|_| self.poisoned = true)
    }

    /// Allocates another extent before the current one is full.
    pub(super) fn reserve(&mut self) -> io::Result<()> {
        let position = self.written * RECORD_BYTES;
        if position + EXTENT_BYTES / 2 <= self.allocated {
            return Ok(());
        }
        let end = position + EXTENT_BYTES;
        match self.file.allocate(HEAD_BYTES + self.allocated, end - self.allocated) {
            Ok(()) => self.allocated = end,
            Err(error) if is_full(&error) && position + RECORD_BYTES <= self.allocated => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn append(&mut self, record: Record) -> io::Result<()> {
        self.reserve()?;
        let record = Record { durable: self.durable, ..record };
        let position = HEAD_BYTES + self.written * RECORD_BYTES;
        if let Err(error) = self.file.write_at(&record.encode(), position) {
            self.poisoned = !is_full(&error);
            // The next start would take half a record for a lost vote. This may fail as well.
            let cleared = self.file.write_at(&[0; 64], position);
            drop(cleared.and_then(|()| self.file.sync_data()));
            return Err(error);
        }
        self.written += 1;
        Ok(())
    }

    pub(super) fn sync(&mut self, owner: Owner) -> io::Result<()> {
        self.file.sync_data().inspect_err(|_| self.poisoned = true)?;
        self.mark_durable(owner)
    }

    /// Records that all written records are durable, for a later recovery. This is not synced.
    pub(super) fn mark_durable(&mut self, owner: Owner) -> io::Result<()> {
        if self.written <= self.durable {
            return Ok(());
        }
        let head = Head { owner, durable: self.written, has_journal: self.has_journal };
        let written = self.file.write_at(&head.encode(), self.next_slot * SLOT_BYTES);
        written.inspect_err(|_| self.poisoned = true)?;
        self.durable = self.written;
        self.next_slot = 1 - self.next_slot;
        Ok(())
    }
}

/// Ignores a full disk where space is only reserved in advance.
pub(super) fn unless_full(error: io::Error) -> io::Result<()> {
    if is_full(&error) { Ok(()) } else { Err(error) }
}

/// Writes live votes to a new file beside the old one, durably and with room for many more.
pub(super) fn prepare(
    disk: &dyn Disk,
    dir: &Path,
    (owner, has_journal): (Owner, bool),
    live: &Votes,
) -> io::Result<Arc<dyn DiskFile>> {
    let temporary = dir.join(TEMPORARY);
    if disk.exists(&temporary)? {
        disk.remove_file(&temporary)?;
    }
    let file = disk.open(&temporary, OpenMode::CreateNew)?;
    let durable = live.len() as u64;
    file.allocate(0, HEAD_BYTES + durable * RECORD_BYTES + EXTENT_BYTES)?;
    let head = Head { owner, durable, has_journal }.encode();
    let mut bytes = [head, head].concat();
    for ((group, replica), vote) in live {
        let (group, replica, vote) = (*group, *replica, Some(*vote));
        bytes.extend(Record { group, replica, vote, durable }.encode());
    }
    file.write_at(&bytes, 0)?;
    file.sync_data()?;
    Ok(file)
}

/// Replaces the current file with the new one, durably.
pub(super) fn publish(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.rename(&dir.join(TEMPORARY), &dir.join(FILE))?;
    disk.sync_dir(dir)
}

/// Returns the live votes and the number of records. If a vote is lost, returns the first lost
/// record and the number of records that are known to have been durable.
pub(crate) fn recover(slots: &[Slot], durable: u64) -> Result<(Votes, u64), (u64, u64)> {
    let records = || slots.iter().filter_map(Slot::record);
    let durable = records().map(|record| record.durable).fold(durable, u64::max);
    let mut live = Votes::new();
    let mut written = 0;
    for slot in slots {
        match slot {
            Slot::Valid(record) => record.apply(&mut live),
            Slot::Empty => break,
            Slot::Damaged => return Err((written, durable.max(written + 1))),
        }
        written += 1;
    }
    if written < durable || slots.iter().any(|slot| matches!(slot, Slot::Damaged)) {
        return Err((written, durable));
    }
    Ok((live, written))
}

/// Writes existing bytes again.
pub(super) fn rewrite(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let len = range.end.saturating_sub(range.start);
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    let read = file.read_at(&mut bytes, range.start)?;
    bytes.truncate(read);
    file.write_at(&bytes, range.start)
}

/// Reads the whole file: both heads and all record slots.
pub(crate) fn scan(file: &dyn DiskFile) -> io::Result<([Option<Head>; 2], Vec<Slot>)> {
    let len = file.len()?;
    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    let size = |bytes: u64| usize::try_from(bytes).map_err(io::Error::other);
    let (slot_bytes, record_bytes) = (size(SLOT_BYTES)?, size(RECORD_BYTES)?);
    for slot in bytes.chunks(slot_bytes).take(2) {
        Head::check_version(slot).map_err(io::Error::other)?;
    }
    let first = Head::decode(&bytes);
    let second = bytes.get(slot_bytes..).and_then(Head::decode);
    let mut records = bytes.split_off(bytes.len().min(2 * slot_bytes));
    records.resize(records.len().div_ceil(record_bytes) * record_bytes, 0);
    Ok(([first, second], records.chunks_exact(record_bytes).map(Slot::read).collect()))
}
