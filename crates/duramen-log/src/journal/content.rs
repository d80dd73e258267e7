//! Reads a journal: decides which batches are durable, torn or damaged, and collects their frames.
//!
//! ```text
//! D = the end in the hint, or the first sector of the latest batch, whichever is higher
//!
//! a needed sector before D is invalid or has another number        damage
//! the batch at D has all its sectors                               complete
//! it has a void sector, zeros, or a sector of the previous lap     torn: it was never acknowledged
//! otherwise, if it has an invalid sector                           damage
//! all sectors of the block after the last batch are invalid        damage
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BufMut;
use duramen_env::{Disk, DiskFile, OpenMode};
use duramen_types::{LogIndex, ReplicaId};

use super::{Journal, JournalError, JournalOwner};
use crate::error::LogError;
use crate::format::journal::{
    BLOCK_SECTORS, BatchHead, Found, Head, Hint, Record, SECTOR_BYTES, decode_head, decode_hint,
    decode_records, decode_sector, put_record, record_bytes,
};
use crate::format::meta::SlotFault;
use crate::frame::Frame;
use crate::limits::{ATOMIC_BYTES, JOURNAL_BYTES, SCAN_CHUNK_BYTES};
use crate::log::{Log, Mark};
use crate::verify::{FrameSight, VerifyError, VerifyReport, verify_with};

/// How often a journal is read if it seems damaged and has changed meanwhile.
const READS_MAX: u32 = 10;

/// The error of a medium that cannot be read.
const EIO: i32 = 5;

/// Stands for a sector that the disk cannot read.
const UNREADABLE: [u8; ATOMIC_BYTES] = [0xff; ATOMIC_BYTES];

/// The frames of one log that may be missing in its segments.
#[derive(Debug, Default)]
pub(super) struct LogFrames {
    pub(super) generation: u64,
    /// The log had synced the frames before this index.
    synced_end: LogIndex,
    /// Each frame, with the first sector of its batch.
    frames: BTreeMap<LogIndex, (u64, Frame)>,
}

impl LogFrames {
    /// Takes the frames after a mark, which are in the batches from a sector on.
    pub(super) fn new(sector: u64, synced: Mark, frames: Vec<Frame>) -> Self {
        let frames = frames.into_iter().map(|frame| (frame.header.index, (sector, frame)));
        Self { generation: synced.generation, synced_end: synced.end, frames: frames.collect() }
    }

    fn add(&mut self, sector: u64, record: Record) {
        let Record { generation, synced_end, frame, .. } = record;
        if generation > self.generation {
            *self = Self { generation, ..Self::default() };
        }
        if generation == self.generation {
            self.frames.insert(frame.header.index, (sector, frame));
            self.synced_end = self.synced_end.max(synced_end);
            while self.frames.first_key_value().is_some_and(|(at, _)| *at < self.synced_end) {
                self.frames.pop_first();
            }
        }
    }

    pub(super) fn frames(&self) -> impl Iterator<Item = &Frame> {
        self.frames.values().map(|(_, frame)| frame)
    }

    pub(super) fn first_sector(&self) -> Option<u64> {
        self.frames.values().map(|(sector, _)| *sector).min()
    }

    /// The mark after the last frame.
    pub(super) fn mark(&self) -> Option<Mark> {
        let (_, last) = self.frames.values().next_back()?;
        Some(Mark { generation: self.generation, end: last.header.end_index() })
    }

    /// The length of the frames' records.
    pub(super) fn bytes(&self) -> usize {
        self.frames().map(record_bytes).sum()
    }

    pub(super) fn put_records(&self, replica: ReplicaId, out: &mut impl BufMut) {
        let Self { generation, synced_end, .. } = *self;
        for frame in self.frames().cloned() {
            put_record(out, &Record { replica, generation, synced_end, frame });
        }
    }
}

/// All that a journal contains.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) head: Head,
    /// The sector after the last complete batch.
    pub(super) end: u64,
    /// The length of a torn batch at `end`.
    pub(super) torn: Option<u16>,
    /// The last complete batch with its records, unless it is known to be durable.
    pub(super) unproven: Option<(BatchHead, Vec<u8>)>,
    pub(super) logs: BTreeMap<ReplicaId, LogFrames>,
}

impl Content {
    const fn empty(head: Head, end: u64) -> Self {
        Self { head, end, torn: None, unproven: None, logs: BTreeMap::new() }
    }

    fn add(&mut self, sector: u64, records: Vec<Record>) {
        for record in records {
            self.logs.entry(record.replica).or_default().add(sector, record);
        }
    }
}

/// The frames in a journal, for tools that do not write to it.
#[derive(Debug, Default)]
pub struct JournalContent(Option<Content>);

impl JournalContent {
    /// Reads the journal in a directory. If there is none, the result has no frames.
    ///
    /// # Errors
    /// [`JournalError`].
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, JournalError> {
        // The sectors of a running node change while they are read.
        for _ in 1..READS_MAX {
            let hint = read_hint(disk, dir);
            match read(disk, dir) {
                Err(JournalError::Damaged { .. }) if read_hint(disk, dir) != hint => {}
                read => return read.map(Self),
            }
        }
        read(disk, dir).map(Self)
    }

    /// Reads what a damaged journal still has: the frames of its whole batches.
    ///
    /// # Errors
    /// [`JournalError`], but none for damage.
    pub fn salvage(disk: &dyn Disk, dir: &Path) -> Result<Self, JournalError> {
        match read_for(Purpose::Salvage, disk, dir) {
            Err(JournalError::Damaged { .. }) => Ok(Self::default()),
            read => read.map(Self),
        }
    }

    /// Appends to a log that was just opened the frames that continue it, up to the first one that
    /// is missing, and syncs them.
    ///
    /// # Errors
    /// The disk's error.
    pub fn continue_log(&self, log: &Log) -> Result<(), LogError> {
        let own = log.end_mark();
        let found = self.0.as_ref().and_then(|it| it.logs.get(&log.identity().replica));
        let Some(found) = found.filter(|it| it.generation == own.generation) else { return Ok(()) };
        for (_, (_, frame)) in found.frames.range(own.end..) {
            if frame.header.index != log.end_index() {
                break;
            }
            match log.append_canonical(std::slice::from_ref(frame)) {
                Err(LogError::Diverged { .. }) => break,
                appended => appended?,
            }
        }
        log.sync().map(drop)
    }

    /// The node that the journal belongs to; `None` if there is no journal.
    #[must_use]
    pub fn owner(&self) -> Option<JournalOwner> {
        self.0.as_ref().map(|content| content.head.owner)
    }

    /// Returns the frames that may be missing in segments, by replica. Their position is that of
    /// their batch in the file.
    pub fn frames(&self) -> impl Iterator<Item = (ReplicaId, FrameSight<'_>)> {
        self.0.iter().flat_map(|content| {
            content.logs.iter().flat_map(move |(replica, recovered)| {
                recovered.frames.values().map(move |(sector, frame)| {
                    (*replica, sight(content.head.position(*sector), frame))
                })
            })
        })
    }

    /// Like [`verify_dir`](crate::verify_dir), for a log that the journal may continue.
    ///
    /// # Errors
    /// The same as [`verify_dir`](crate::verify_dir).
    pub fn verify(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        on_frame: &mut dyn FnMut(FrameSight<'_>),
    ) -> Result<VerifyReport, VerifyError> {
        verify_with(disk, dir, on_frame, &|identity| {
            let content = self.0.as_ref().filter(|it| it.head.owner.cluster == identity.cluster)?;
            let recovered = content.logs.get(&identity.replica)?;
            let frames = recovered.frames.values();
            let frames = frames.map(|(sector, frame)| sight(content.head.position(*sector), frame));
            Some((recovered.generation, frames.collect()))
        })
    }
}

fn sight(position: u64, frame: &Frame) -> FrameSight<'_> {
    let Frame { header, payload } = frame;
    FrameSight { segment: header.index, position, header, payload }
}

/// Reads the journal in a directory, if there is one.
pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Content>, JournalError> {
    read_for(Purpose::Judge, disk, dir)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Damage is an error.
    Judge,
    /// Damage is skipped.
    Salvage,
}

fn read_for(
    purpose: Purpose,
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<Content>, JournalError> {
    let path = super::path(dir);
    let file = match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(JournalError::io("open", &path))?,
    };
    // First, because the ring may grow beyond it meanwhile.
    let hint = read_hint(disk, dir);
    let len = file.len().map_err(JournalError::io("read", &path))?.div_ceil(SECTOR_BYTES);
    let read_range = |first, end: u64| {
        read_sectors(&*file, first, end.min(len)).map_err(JournalError::io("read", &path))
    };
    // The head is one block, which a medium can lose at once. The next sector tells this from a
    // disk that reads nothing.
    let mut heads = read_range(0, BLOCK_SECTORS + 1)?;
    heads.truncate(usize::try_from(BLOCK_SECTORS).unwrap_or(0));
    let head = heads.iter().map(|it| decode_head(it)).find(|it| *it != Err(SlotFault::Bad));
    let head = match (head, hint) {
        (Some(Ok(head)), _) => head,
        (Some(Err(_)), _) => return Err(JournalError::Newer { path }),
        // If the size is wrong, the sectors of later laps are misplaced, and so count as damaged.
        (None, Some(Hint { owner, .. })) if purpose == Purpose::Salvage => {
            Head { owner, sectors: JOURNAL_BYTES / SECTOR_BYTES }
        }
        (None, _) => return Err(JournalError::Damaged { path, position: 0 }),
    };
    let bytes = read_range(BLOCK_SECTORS, BLOCK_SECTORS + head.sectors)?;
    let sectors = (0..).zip(&bytes).map(|(at, sector)| match decode_sector(sector) {
        Found::Valid { number, .. } if number % head.sectors != at => Found::Damaged,
        found => found,
    });
    let hint = hint.filter(|hint| hint.owner == head.owner);
    let sectors = Sectors { path, head, hint, sectors: sectors.collect() };
    match purpose {
        Purpose::Judge => sectors.judge().map(Some),
        Purpose::Salvage => sectors.salvage().map(Some),
    }
}

fn read_hint(disk: &dyn Disk, dir: &Path) -> Option<Hint> {
    let file = disk.open(&dir.join(Journal::HINT_FILE), OpenMode::Read).ok()?;
    decode_hint(&file.read_bytes(0, ATOMIC_BYTES).ok()?)
}

/// Reads a range of the file's sectors. Fails if the medium is not the cause of an error, or if no
/// sector can be read: a later attempt may succeed, so this proves no loss.
fn read_sectors(file: &dyn DiskFile, first: u64, end: u64) -> io::Result<Vec<[u8; ATOMIC_BYTES]>> {
    const AT_A_TIME: usize = SCAN_CHUNK_BYTES / ATOMIC_BYTES;
    let mut sectors: Vec<_> = (first..end).map(|_| [0; ATOMIC_BYTES]).collect();
    let mut readable = sectors.len();
    for (first, chunk) in (first..).step_by(AT_A_TIME).zip(sectors.chunks_mut(AT_A_TIME)) {
        if file.read_at(chunk.as_flattened_mut(), first * SECTOR_BYTES).is_ok() {
            continue;
        }
        for (at, sector) in (first..).zip(chunk) {
            if let Err(error) = file.read_at(sector, at * SECTOR_BYTES) {
                readable -= 1;
                if readable == 0 || error.raw_os_error() != Some(EIO) {
                    return Err(error);
                }
                *sector = UNREADABLE;
            }
        }
    }
    Ok(sectors)
}

/// The sectors of a ring by their position. Those beyond the end of the file are zeros.
struct Sectors<'a> {
    path: PathBuf,
    head: Head,
    hint: Option<Hint>,
    sectors: Vec<Found<'a>>,
}

impl Sectors<'_> {
    /// Returns what is at the position of a number.
    fn at(&self, number: u64) -> Found<'_> {
        let at = usize::try_from(number % self.head.sectors).unwrap_or(usize::MAX);
        self.sectors.get(at).copied().unwrap_or(Found::Zeros)
    }

    /// Returns the sector with a number, if it is valid.
    fn get(&self, wanted: u64) -> Option<(BatchHead, &[u8])> {
        match self.at(wanted) {
            Found::Valid { number, batch, body } if number == wanted => Some((batch, body)),
            _ => None,
        }
    }

    fn damaged(&self, number: u64) -> JournalError {
        JournalError::Damaged { path: self.path.clone(), position: self.head.position(number) }
    }

    /// The batch of each valid sector.
    fn batches(&self) -> impl Iterator<Item = &BatchHead> {
        self.sectors.iter().filter_map(|found| match found {
            Found::Valid { batch, .. } => Some(batch),
            Found::Zeros | Found::Damaged => None,
        })
    }

    /// The first sector that is needed, and the one before which all are known to be durable.
    fn bounds(&self) -> (u64, u64) {
        let start = self.batches().map(|it| it.start).chain(self.hint.map(|it| it.start)).max();
        let proven = self.batches().map(|it| it.first).chain(self.hint.map(|it| it.end)).max();
        (start.unwrap_or(0), proven.unwrap_or(0))
    }

    fn salvage(&self) -> Result<Content, JournalError> {
        let (start, proven) = self.bounds();
        let needed = self.batches().filter(|batch| batch.first >= start && !batch.is_void);
        let mut content = Content::empty(self.head, proven);
        for first in needed.map(|batch| batch.first).collect::<BTreeSet<_>>() {
            match self.records(first) {
                Err(JournalError::Damaged { .. }) => {}
                read => content.add(first, read?.1),
            }
        }
        Ok(content)
    }

    fn judge(&self) -> Result<Content, JournalError> {
        let (start, proven) = self.bounds();
        let mut content = Content::empty(self.head, proven);
        match self.batches().find(|batch| batch.first == proven) {
            Some(last) if last.numbers().end - start > self.head.sectors => {
                return Err(self.damaged(proven));
            }
            Some(last) if self.is_torn(last) => content.torn = Some(last.sectors),
            Some(last) => {
                content.end = last.numbers().end;
                content.unproven = Some(self.batch(proven)?);
            }
            None => {}
        }
        // A batch of one block may be destroyed completely.
        let mut next_block = content.end..content.end + BLOCK_SECTORS;
        if next_block.all(|number| self.at(number) == Found::Damaged) {
            return Err(self.damaged(content.end));
        }
        let mut first = start;
        while first < content.end {
            let (batch, records) = self.records(first)?;
            content.add(first, records);
            first = batch.numbers().end;
        }
        Ok(content)
    }

    /// Whether a sector proves that a batch was not completely written.
    fn is_torn(&self, batch: &BatchHead) -> bool {
        batch.numbers().any(|number| match self.get(number) {
            Some((found, _)) => found.is_void,
            None => self.at(number) != Found::Damaged,
        })
    }

    /// Returns the batch that starts at a sector, and its records.
    fn records(&self, first: u64) -> Result<(BatchHead, Vec<Record>), JournalError> {
        let (batch, bytes) = self.batch(first)?;
        let records = decode_records(&bytes).map_err(|fault| match fault.is_newer() {
            true => JournalError::Newer { path: self.path.clone() },
            false => self.damaged(first),
        })?;
        Ok((batch, records))
    }

    /// Returns the batch that starts at a sector, and its joined bodies.
    fn batch(&self, first: u64) -> Result<(BatchHead, Vec<u8>), JournalError> {
        let found = self.get(first).filter(|(batch, _)| batch.first == first);
        let (batch, _) = found.ok_or_else(|| self.damaged(first))?;
        let mut bytes = Vec::new();
        for number in batch.numbers() {
            let sector = self.get(number).filter(|(found, _)| *found == batch);
            bytes.extend_from_slice(sector.ok_or_else(|| self.damaged(number))?.1);
        }
        Ok((batch, bytes))
    }
}
