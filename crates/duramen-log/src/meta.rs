//! The `meta` file: the identity of the log, its truncation generation, and hints for recovery.
//!
//! The file has two slots. One of them is *stable*: it was synced. Hints are written without a
//! sync, and only to the other slot, so that a power cut can destroy hints but never both slots.
//! After a synced write, the written slot is the stable one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_env::{Disk, DiskFile, OpenMode, PooledFile};
use duramen_types::LogIndex;

use crate::error::OpenError;
use crate::format::meta::{MetaRecord, SLOT_BYTES, SlotFault, decode, encode};
use crate::options::LogIdentity;

const NAME: &str = "meta";
const TEMPORARY_NAME: &str = "meta.tmp";

/// The path of the file.
pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

/// The file and its newest record.
#[derive(Debug)]
pub(crate) struct MetaFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// It may be closed after a hint, because a hint may be lost.
    file: PooledFile,
    record: MetaRecord,
    /// The slot that holds `record`.
    latest: usize,
    /// The slot that is known to be synced; `None` after opening.
    stable: Option<usize>,
}

impl MetaFile {
    /// Creates the file and makes it and its name durable. The log exists from then on, so its `start`
    /// becomes durable before. Both are written first, which lets their syncs share the directory's.
    pub(crate) fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: LogIdentity,
        start: &dyn DiskFile,
    ) -> io::Result<Self> {
        let record = MetaRecord {
            identity,
            sequence: 1,
            generation: 1,
            durable_end: LogIndex::ZERO,
            committed_end: LogIndex::ZERO,
            clean: true,
            cut_end: None,
        };
        let temporary = dir.join(TEMPORARY_NAME);
        if disk.exists(&temporary)? {
            disk.remove_file(&temporary)?;
        }
        let file = disk.open(&temporary, OpenMode::CreateNew)?;
        file.write_at(&[0; SLOT_BYTES], SLOT_BYTES as u64)?;
        file.write_at(&encode(&record), 0)?;
        file.sync_data()?;
        start.sync_data()?;
        disk.sync_dir(dir)?;
        disk.rename(&temporary, &path(dir))?;
        disk.sync_dir(dir)?;
        let (disk, file) = (Arc::clone(disk), PooledFile::default());
        Ok(Self { disk, path: path(dir), file, record, latest: 0, stable: Some(0) })
    }

    /// Opens the file and reads the newer of its valid slots.
    pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let (path, file) = (path(dir), PooledFile::default());
        let opened = file.get(disk.file_pool(), || disk.open(&path, OpenMode::Write));
        let opened = opened.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => OpenError::MetaLost,
            _ => OpenError::io("open the metadata")(error),
        })?;
        let (latest, record) = newest_slot(opened.as_ref())?;
        Ok(Self { disk: Arc::clone(disk), path, file, record, latest, stable: None })
    }

    fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        self.file.get(self.disk.file_pool(), || self.disk.open(&self.path, OpenMode::Write))
    }

    /// The contents of the newest slot.
    pub(crate) fn record(&self) -> &MetaRecord {
        &self.record
    }

    /// Makes the contents read by `open` durable.
    pub(crate) fn secure(&mut self) -> io::Result<()> {
        self.stable_slot().map(drop)
    }

    /// Writes the ends without syncing them. A hint never lowers the durable end, because recovery
    /// needs it to detect that the log has lost its end.
    pub(crate) fn hint(
        &mut self,
        durable_end: LogIndex,
        committed_end: LogIndex,
    ) -> io::Result<()> {
        let durable_end = durable_end.max(self.record.durable_end);
        let record = MetaRecord { durable_end, committed_end, clean: false, ..self.record };
        if kept(record) == self.record {
            return Ok(());
        }
        self.write(record).map(drop)
    }

    /// Writes a record durably. The file sets the identity and the sequence.
    pub(crate) fn store(&mut self, record: MetaRecord) -> io::Result<()> {
        let file = self.file()?;
        let slot = self.write(MetaRecord { identity: self.record.identity, ..record })?;
        file.sync_data()?;
        self.stable = Some(slot);
        Ok(())
    }

    /// Writes the next record to the slot that is not stable. Returns the number of that slot.
    fn write(&mut self, record: MetaRecord) -> io::Result<usize> {
        let record = MetaRecord { sequence: self.record.sequence + 1, ..kept(record) };
        let slot = 1 - self.stable_slot()?;
        self.file()?.write_at(&encode(&record), slot_position(slot))?;
        (self.record, self.latest) = (record, slot);
        Ok(slot)
    }

    /// Returns the slot that must not be overwritten. After opening, the slot is first rewritten
    /// and synced, because its contents may come from the page cache of a process whose sync
    /// failed.
    fn stable_slot(&mut self) -> io::Result<usize> {
        if let Some(slot) = self.stable {
            return Ok(slot);
        }
        let file = self.file()?;
        file.write_at(&encode(&self.record), slot_position(self.latest))?;
        file.sync_data()?;
        self.stable = Some(self.latest);
        Ok(self.latest)
    }
}

/// Limits the committed end to durable frames. After a power cut, other frames may get the indexes
/// of lost ones, and an older slot may survive the newer one.
fn kept(record: MetaRecord) -> MetaRecord {
    MetaRecord { committed_end: record.committed_end.min(record.durable_end), ..record }
}

fn slot_position(slot: usize) -> u64 {
    (slot * SLOT_BYTES) as u64
}

/// Reads a slot. An unreadable slot counts as bad.
fn read_slot(file: &dyn DiskFile, slot: usize) -> Result<MetaRecord, SlotFault> {
    let mut bytes = [0; SLOT_BYTES];
    let read = file.read_at(&mut bytes, slot_position(slot)).map_err(|_| SlotFault::Bad)?;
    decode(bytes.get(..read).unwrap_or_default())
}

/// Reads the newest record without opening the log.
pub(crate) fn peek(disk: &dyn Disk, dir: &Path) -> Result<MetaRecord, OpenError> {
    let file = disk.open(&path(dir), OpenMode::Read).map_err(|_| OpenError::MetaLost)?;
    newest_slot(file.as_ref()).map(|(_, record)| record)
}

/// Reads both slots. Returns the newer valid one with its number.
fn newest_slot(file: &dyn DiskFile) -> Result<(usize, MetaRecord), OpenError> {
    let mut newest: Option<(usize, MetaRecord)> = None;
    for slot in 0..2 {
        match read_slot(file, slot) {
            Ok(record) if newest.is_none_or(|(_, best)| best.sequence < record.sequence) => {
                newest = Some((slot, record));
            }
            Ok(_) | Err(SlotFault::Bad) => {}
            Err(SlotFault::Version(found)) => return Err(OpenError::Version { found }),
        }
    }
    newest.ok_or(OpenError::MetaLost)
}
