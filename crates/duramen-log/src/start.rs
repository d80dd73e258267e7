//! The log start: the first retained index, a summary of everything before it, and the caller's
//! state.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::{Disk, DiskFile, OpenMode};
use duramen_types::{LogIndex, Offset, Term, Timestamp};

use crate::boundary::Boundary;
use crate::error::OpenError;
use crate::format::start::{START_BYTES_MAX, StartFault, StartFile, decode, encode};
use crate::options::LogIdentity;

const NAME: &str = "log-start";
const TEMPORARY_NAME: &str = "log-start.tmp";

/// The start of a log. All earlier frames have been trimmed and are summarized here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogStart {
    /// The first retained index.
    pub first_index: LogIndex,
    /// The base offset of the first frame, which is the log start offset.
    pub base_offset: Offset,
    /// The term of the previous frame; `None` if there never was one.
    pub prev_term: Option<Term>,
    /// The chain hash of the previous frame; 0 if there never was one.
    pub prev_chain: u64,
    /// The append time of the previous frame; [`Timestamp::MIN`] if there never was one.
    pub prev_append_time: Timestamp,
    /// The caller's state at this point, which the log does not interpret. At most
    /// [`STATE_BYTES_MAX`](crate::STATE_BYTES_MAX) bytes.
    pub state: Bytes,
}

impl LogStart {
    /// Creates the start of a log that was never trimmed, with an empty state.
    #[must_use]
    pub fn origin() -> Self {
        Self::at(Boundary::ORIGIN)
    }

    /// Creates the start at a boundary, with an empty state.
    pub(crate) fn at(boundary: Boundary) -> Self {
        Self {
            first_index: boundary.index,
            base_offset: boundary.offset,
            prev_term: boundary.term,
            prev_chain: boundary.chain,
            prev_append_time: boundary.append_time,
            state: Bytes::new(),
        }
    }

    pub(crate) fn boundary(&self) -> Boundary {
        Boundary {
            index: self.first_index,
            offset: self.base_offset,
            term: self.prev_term,
            chain: self.prev_chain,
            append_time: self.prev_append_time,
        }
    }
}

impl Default for LogStart {
    fn default() -> Self {
        Self::origin()
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

/// Writes a new log start durably to a temporary file. A failure changes nothing.
pub(crate) fn prepare(disk: &dyn Disk, dir: &Path, start: &StartFile) -> io::Result<()> {
    write(disk, &dir.join(TEMPORARY_NAME), start)?.sync_data()
}

/// Writes the start of a log that does not exist yet. The caller syncs the file and its name.
pub(crate) fn write_first(
    disk: &dyn Disk,
    dir: &Path,
    start: &StartFile,
) -> io::Result<Arc<dyn DiskFile>> {
    write(disk, &path(dir), start)
}

fn write(disk: &dyn Disk, path: &Path, start: &StartFile) -> io::Result<Arc<dyn DiskFile>> {
    if disk.exists(path)? {
        disk.remove_file(path)?;
    }
    let file = disk.open(path, OpenMode::CreateNew)?;
    file.write_at(&encode(start), 0).map(|()| file)
}

/// Replaces the current log start with the prepared one, durably.
pub(crate) fn publish(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.rename(&dir.join(TEMPORARY_NAME), &path(dir))?;
    disk.sync_dir(dir)
}

/// Reads the current log start and checks that it belongs to this log.
pub(crate) fn load(
    disk: &dyn Disk,
    dir: &Path,
    identity: LogIdentity,
) -> Result<StartFile, OpenError> {
    let file = disk.open(&path(dir), OpenMode::Read).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => OpenError::StartLost,
        _ => OpenError::io("open the log start")(error),
    })?;
    let len = file.len().map_err(OpenError::io("read the log start"))?;
    if len > START_BYTES_MAX {
        return Err(OpenError::StartLost);
    }
    let mut bytes = vec![0; usize::try_from(len).map_err(|_| OpenError::StartLost)?];
    let read = file.read_at(&mut bytes, 0).map_err(|_| OpenError::StartLost)?;
    bytes.truncate(read);
    match decode(&bytes) {
        Ok(found) if found.identity == identity => Ok(found),
        Ok(_) | Err(StartFault::Bad) => Err(OpenError::StartLost),
        Err(StartFault::Version(found)) => Err(OpenError::Version { found }),
    }
}
