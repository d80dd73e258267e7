//! A segment: its state in memory, and its file, which is opened and mapped on demand.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::poisoned;
use duramen_env::{Disk, DiskFile, OpenMode, PooledFile};
use duramen_types::{LogIndex, Offset, Term, Timestamp};

use crate::boundary::Boundary;
use crate::error::FrameFault;
use crate::format::index::{self, INDEX_HEAD_BYTES, IndexHead};
use crate::format::segment::SEGMENT_HEAD_BYTES;
use crate::frame::FrameHeader;
use crate::limits::HEADER_CHUNK_BYTES;
use crate::mappings::{Mapping, MappingPool, PooledMapping};
use crate::segment_id::SegmentId;
use crate::sparse::{self, SparseEntry, Target};
use crate::window::Window;

/// A description of a segment for retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The index of its first frame.
    pub first_index: LogIndex,
    /// The index of its last frame.
    pub last_index: LogIndex,
    /// The offset of its first record.
    pub base_offset: Offset,
    /// The offset after its last record.
    pub end_offset: Offset,
    /// Its length in bytes, without preallocated space.
    pub bytes: u64,
    /// Its length without the frames that hold no records. After a truncation, this may be too low.
    pub record_bytes: u64,
    /// The append time of its first frame.
    pub first_append_time: Timestamp,
    /// The append time of its last frame.
    pub last_append_time: Timestamp,
    /// The largest record timestamp; [`Timestamp::MIN`] if there are no records.
    pub max_timestamp: Timestamp,
    /// Whether the segment is sealed, so that it accepts no more frames.
    pub sealed: bool,
}

/// A summary of a segment's frames.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    /// The boundary before its first frame.
    pub(crate) base: Boundary,
    /// The boundary after its last frame.
    pub(crate) end: Boundary,
    /// The total size of the head and the frames in bytes, which is the position of the next frame.
    pub(crate) bytes: u64,
    /// The size of the frames without records. It may include some that were truncated.
    pub(crate) internal_bytes: u64,
    /// The append time of the first frame.
    pub(crate) first_append_time: Timestamp,
    /// The largest record timestamp.
    pub(crate) max_timestamp: Timestamp,
    /// The first index of each term within the segment.
    pub(crate) terms: Vec<(Term, LogIndex)>,
    /// The sparse entries; empty if they are in an index file.
    pub(crate) sparse: Vec<SparseEntry>,
}

impl Summary {
    /// Creates the summary of a segment without frames.
    pub(crate) fn new(base: Boundary) -> Self {
        Self {
            base,
            end: base,
            bytes: SEGMENT_HEAD_BYTES as u64,
            internal_bytes: 0,
            first_append_time: Timestamp::MIN,
            max_timestamp: Timestamp::MIN,
            terms: Vec::new(),
            sparse: Vec::new(),
        }
    }

    /// Whether there are no frames.
    pub(crate) fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// Adds the frame at a position. If `spacing.force_entry` is set, it always gets a sparse
    /// entry.
    pub(crate) fn push(&mut self, header: &FrameHeader, position: u64, spacing: Spacing) {
        if self.terms.last().is_none_or(|(term, _)| *term != header.term) {
            if self.terms.is_empty() {
                self.first_append_time = header.append_time;
            }
            self.terms.push((header.term, header.index));
        }
        let far = self.sparse.last().is_none_or(|last| position >= last.position + spacing.bytes);
        if far || spacing.force_entry {
            self.sparse.push(SparseEntry {
                index: header.index,
                offset: header.base_offset,
                position,
                max_before: self.max_timestamp,
                term: header.term,
                payload_len: header.payload_len,
                payload_crc: header.payload_crc,
            });
        }
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
        if !header.is_data() {
            self.internal_bytes += header.frame_bytes();
        }
        self.end = Boundary::after(header);
        self.bytes = position + header.frame_bytes();
    }
}

/// When to create sparse entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spacing {
    /// The minimum distance between entries, in bytes.
    pub(crate) bytes: u64,
    /// Whether to create an entry regardless of the distance.
    pub(crate) force_entry: bool,
}

/// The state of a segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) id: SegmentId,
    pub(crate) summary: Summary,
    /// The number of bytes that are in the file. Later frames are only in memory.
    pub(crate) written_bytes: u64,
    /// Whether the segment accepts no more frames.
    pub(crate) sealed: bool,
    /// Whether there is an index file with the sparse entries.
    pub(crate) indexed: bool,
    /// Whether some frames are damaged. In this case, no index is written, so that the next open
    /// finds the damage again.
    pub(crate) damaged: bool,
    /// The number of the last unsynced write.
    pub(crate) dirty: Option<u64>,
}

impl Segment {
    pub(crate) fn info(&self) -> SegmentInfo {
        let Summary { base, end, bytes, internal_bytes, max_timestamp, .. } = &self.summary;
        let has_records = end.offset > base.offset;
        SegmentInfo {
            first_index: base.index,
            last_index: end.index.saturating_sub(1),
            base_offset: base.offset,
            end_offset: end.offset,
            bytes: *bytes,
            record_bytes: if has_records { bytes.saturating_sub(*internal_bytes) } else { 0 },
            first_append_time: self.summary.first_append_time,
            last_append_time: end.append_time,
            max_timestamp: *max_timestamp,
            sealed: self.sealed,
        }
    }

    /// Assumes that the frames between two known positions have the same size.
    pub(crate) fn bytes_from(&self, next: LogIndex) -> u64 {
        let Summary { base, end, bytes, sparse, .. } = &self.summary;
        let next = next.clamp(base.index, end.index);
        let (before, after) = sparse.split_at(sparse.partition_point(|it| it.index <= next));
        let (first, from) = before.last().map_or((base.index, 0), |it| (it.index, it.position));
        let (last, to) = after.first().map_or((end.index, *bytes), |it| (it.index, it.position));
        let between = to.saturating_sub(from).saturating_mul(last.distance_from(next));
        bytes.saturating_sub(to) + between / last.distance_from(first).max(1)
    }

    /// Creates the head of the segment's index file.
    pub(crate) fn index_head(&self, generation: u64) -> IndexHead {
        let Summary { base, end, bytes, first_append_time, max_timestamp, terms, .. } =
            self.summary.clone();
        let (id, sealed) = (self.id, self.sealed);
        IndexHead {
            id,
            generation,
            bytes,
            internal_bytes: self.summary.internal_bytes,
            sealed,
            base,
            end,
            first_append_time,
            max_timestamp,
            terms,
            entries: 0,
            entries_crc: 0,
        }
    }
}

/// Replaces `.log` in the name of a segment that is being imported.
pub(crate) const IMPORT_EXTENSION: &str = ".import";

/// Returns the name of a segment's file.
pub(crate) fn log_name(first_index: LogIndex) -> String {
    format!("{first_index:020}.log")
}

fn index_name(first_index: LogIndex) -> String {
    format!("{first_index:020}.index")
}

/// Parses the first index from the name of a segment or index file.
pub(crate) fn parse_name(name: &str, extension: &str) -> Option<LogIndex> {
    let digits = name.strip_suffix(extension)?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok().map(LogIndex::new)
}

/// The file of a segment. It is opened and mapped on demand, and everything can be released while
/// there are no unsynced writes.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    index_path: PathBuf,
    file: PooledFile,
    /// Keeps the file open from a write until its sync.
    written: Mutex<Option<Arc<dyn DiskFile>>>,
    held: Mutex<Held>,
    /// The open file, once its name may refer to a rewritten segment.
    pinned: OnceLock<Arc<dyn DiskFile>>,
}

#[derive(Debug, Default)]
struct Held {
    map: Option<PooledMapping>,
    sparse: Option<SparseIndex>,
}

/// The sparse entries of a sealed segment.
#[derive(Debug)]
enum SparseIndex {
    Mapped(PooledMapping),
    /// Replaces a damaged index file.
    Rebuilt(Vec<SparseEntry>),
}

impl SegmentFile {
    pub(crate) fn new(disk: &Arc<dyn Disk>, dir: &Path, first_index: LogIndex) -> Self {
        Self {
            disk: Arc::clone(disk),
            path: dir.join(log_name(first_index)),
            index_path: dir.join(index_name(first_index)),
            file: PooledFile::default(),
            written: Mutex::new(None),
            held: Mutex::new(Held::default()),
            pinned: OnceLock::new(),
        }
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(poisoned)
    }

    /// Creates the file. An existing file with this name is a leftover and is replaced.
    pub(crate) fn create(&self) -> io::Result<Arc<dyn DiskFile>> {
        self.file.close();
        self.file.get(self.disk.file_pool(), || {
            match self.disk.open(&self.path, OpenMode::CreateNew) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    self.disk.remove_file(&self.path)?;
                    self.disk.open(&self.path, OpenMode::CreateNew)
                }
                other => other,
            }
        })
    }

    /// Returns the open file.
    pub(crate) fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        // The lock waits for a concurrent `pin`.
        let _held = self.held();
        if let Some(file) = self.pinned.get() {
            return Ok(Arc::clone(file));
        }
        self.file.get(self.disk.file_pool(), || self.disk.open(&self.path, OpenMode::Write))
    }

    /// Returns the file, and keeps it open until [`Self::synced`].
    pub(crate) fn file_to_write(&self) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.file()?;
        *self.written.lock().unwrap_or_else(poisoned) = Some(Arc::clone(&file));
        Ok(file)
    }

    /// Allows the file to be closed, because all writes to it are synced.
    pub(crate) fn synced(&self) {
        *self.written.lock().unwrap_or_else(poisoned) = None;
    }

    /// Keeps the file open for as long as this value exists, so that readers never find another file
    /// under its name.
    pub(crate) fn pin(&self) -> io::Result<()> {
        // The lock waits for a concurrent `file`, which opens by name.
        let _held = self.held();
        let file = self.disk.open(&self.path, OpenMode::Write)?;
        self.pinned.get_or_init(|| file);
        Ok(())
    }

    /// Returns the file for direct writes in a slot, if the file system supports them.
    pub(crate) fn direct(&self, slot: &PooledFile) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let mut is_supported = true;
        let file = slot.get(self.disk.file_pool(), || {
            let file = self.disk.open_direct(&self.path)?;
            is_supported = file.is_some();
            file.ok_or_else(|| io::ErrorKind::Unsupported.into())
        });
        if is_supported { file.map(Some) } else { Ok(None) }
    }

    /// Maps the first `len` bytes, if the pool has room. The caller guarantees that the segment is
    /// sealed at this length and completely committed, so that these bytes never change.
    pub(crate) fn map(&self, len: u64, pool: &Arc<MappingPool>) -> io::Result<Option<Mapping>> {
        if let Some(mapping) = self.mapping() {
            return Ok(Some(mapping));
        }
        let Some(pooled) = pool.keep(self.file()?.map(len)?) else { return Ok(None) };
        let mut held = self.held();
        // The mapping stays valid without the file descriptor.
        self.file.close();
        Ok(held.map.insert(pooled).get())
    }

    fn mapping(&self) -> Option<Mapping> {
        self.held().map.as_ref()?.get()
    }

    /// Whether the first `len` bytes are mapped and all of their frames were verified recently.
    pub(crate) fn is_known_sound(&self, len: u64, now: Duration) -> bool {
        let frames = SEGMENT_HEAD_BYTES as u64..len;
        self.mapping().is_some_and(|mapping| mapping.checked.covers(&frames, now))
    }

    /// Releases the file descriptor, the mapping and the index.
    pub(crate) fn shed(&self) {
        *self.held() = Held::default();
        self.file.close();
    }

    /// Returns the position for starting a search in a sealed segment with an index file. If the
    /// index is damaged, it is rebuilt from the first `len` bytes of the segment.
    /// Without a pool, the index file does not stay mapped.
    pub(crate) fn seek(
        &self,
        id: SegmentId,
        target: Target,
        len: u64,
        pool: Option<&Arc<MappingPool>>,
    ) -> io::Result<u64> {
        let first = SEGMENT_HEAD_BYTES as u64;
        let mapping = match &self.held().sparse {
            Some(SparseIndex::Rebuilt(entries)) => {
                return Ok(sparse::seek(entries, target).unwrap_or(first));
            }
            Some(SparseIndex::Mapped(pooled)) => pooled.get(),
            None => None,
        };
        let position;
        if let Some(mapping) = mapping {
            position = sparse::seek_encoded(&mapping.bytes, target);
        } else if let Some(entries) = self.load_sparse(id) {
            position = sparse::seek_encoded(&entries, target);
            let pooled = pool.and_then(|pool| pool.keep(entries));
            self.held().sparse = pooled.map(SparseIndex::Mapped);
        } else {
            let entries = self.rebuild_sparse(len)?;
            position = sparse::seek(&entries, target);
            self.held().sparse = Some(SparseIndex::Rebuilt(entries));
        }
        Ok(position.unwrap_or(first))
    }

    /// Reads the head of the index file if it is valid.
    pub(crate) fn load_head(&self) -> Option<IndexHead> {
        index::decode_head(&self.read_index_head()?)
    }

    /// Returns the format version of the index file if a newer version of Duramen wrote it.
    pub(crate) fn newer_index(&self) -> Option<u32> {
        index::newer_version(&self.read_index_head()?)
    }

    fn read_index_head(&self) -> Option<Vec<u8>> {
        let file = self.disk.open(&self.index_path, OpenMode::Read).ok()?;
        let mut bytes = vec![0; INDEX_HEAD_BYTES];
        let read = file.read_at(&mut bytes, 0).ok()?;
        let head_len = index::head_bytes(bytes.get(..read)?)?;
        if head_len > file.len().ok()? {
            return None;
        }
        bytes.resize(usize::try_from(head_len).ok()?, 0);
        let read = file.read_at(&mut bytes, 0).ok()?;
        bytes.truncate(read);
        Some(bytes)
    }

    /// Maps the sparse entries of the index file if they are valid and belong to the segment with
    /// this id.
    fn load_sparse(&self, id: SegmentId) -> Option<Bytes> {
        let head = self.load_head().filter(|head| head.id == id)?;
        let file = self.disk.open(&self.index_path, OpenMode::Read).ok()?;
        let map = file.map(u64::try_from(head.file_bytes()).ok()?).ok()?;
        let entries = map.slice(head.entries_position().min(map.len())..);
        (crc32fast::hash(&entries) == head.entries_crc).then_some(entries)
    }

    /// Reads the sparse entries of the index file if they are valid.
    pub(crate) fn load_entries(&self, id: SegmentId) -> Option<Vec<SparseEntry>> {
        let bytes = self.load_sparse(id)?;
        (0..bytes.len() / index::ENTRY_BYTES).map(|at| index::decode_entry(&bytes, at)).collect()
    }

    /// Returns the sparse entries from the index file, or from the first `len` bytes of the
    /// segment.
    pub(crate) fn entries(&self, id: SegmentId, len: u64) -> io::Result<Vec<SparseEntry>> {
        self.load_entries(id).map_or_else(|| self.rebuild_sparse(len), Ok)
    }

    /// Creates the sparse entries from the frame headers. Stops at the first invalid header, which
    /// readers will report.
    fn rebuild_sparse(&self, len: u64) -> io::Result<Vec<SparseEntry>> {
        tracing::warn!(path = %self.index_path.display(), "rebuilding a damaged index in memory");
        let mut window = Window::of_file(self.file()?, len, HEADER_CHUNK_BYTES);
        let mut summary = Summary::new(Boundary::ORIGIN);
        let spacing = Spacing { bytes: crate::limits::INDEX_INTERVAL_BYTES, force_entry: false };
        while let Ok::<_, FrameFault>((_, header)) = window.head(summary.bytes) {
            summary.push(&header, summary.bytes, spacing);
        }
        Ok(summary.sparse)
    }

    /// Writes the index file without syncing it, because it can be rebuilt. An existing file is
    /// replaced and not overwritten, because it may be mapped.
    pub(crate) fn write_index(
        &self,
        mut head: IndexHead,
        entries: &[SparseEntry],
    ) -> io::Result<()> {
        let entry_bytes = index::encode_entries(entries);
        head.entries = u32::try_from(entries.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        head.entries_crc = crc32fast::hash(&entry_bytes);
        let mut bytes = index::encode_head(&head);
        bytes.extend_from_slice(&entry_bytes);
        let temporary = self.index_path.with_extension("index.tmp");
        if self.disk.exists(&temporary)? {
            self.disk.remove_file(&temporary)?;
        }
        self.disk.open(&temporary, OpenMode::CreateNew)?.write_at(&bytes, 0)?;
        self.disk.rename(&temporary, &self.index_path)?;
        self.held().sparse = None;
        Ok(())
    }

    /// Deletes the index file, if there is one.
    pub(crate) fn remove_index(&self) -> io::Result<()> {
        self.held().sparse = None;
        remove_if_there(self.disk.as_ref(), &self.index_path)
    }

    /// Deletes the index file but continues to use its contents, so that the next open scans the
    /// segment.
    pub(crate) fn forget_index(&self) -> io::Result<()> {
        remove_if_there(self.disk.as_ref(), &self.index_path)
    }

    /// Deletes the segment and its index. Readers with open files can continue.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.remove_index()?;
        remove_if_there(self.disk.as_ref(), &self.path)
    }
}

pub(crate) fn remove_if_there(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
