//! Receives the state of a state machine that is too large for one message. Its parts are stored in
//! a file until the snapshot is installed.
//!
//! Parts are appended in order, so the position of the next one tells which parts have arrived.
//! After a lost connection, the leader resumes there. A part of another state starts a new file.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::{Disk, DiskFile, OpenMode};
use duramen_proto::internal as pb;

use crate::limits;
use crate::types::{LogId, Vote};
use crate::wire::{self, WireError};

/// The file with the parts. It is unlinked as soon as it is open, so that nothing remains of it
/// after a crash.
const NAME: &str = "state-received";

/// Returns how long a leader waits until a replica has installed a state of this size.
pub(crate) fn install_timeout(bytes: u64) -> Duration {
    limits::CALL_TIMEOUT + limits::transfer_time(bytes)
}

/// Identifies a state during its transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateId {
    /// The leader's vote.
    pub(crate) vote: Vote,
    /// The last log entry whose effects the state contains.
    pub(crate) last: Option<LogId>,
    /// Size of the whole state.
    pub(crate) bytes: u64,
}

/// A part of a state.
#[derive(Clone, Debug)]
pub(crate) struct StatePart {
    pub(crate) state: StateId,
    pub(crate) position: u64,
    pub(crate) data: Bytes,
}

impl StatePart {
    pub(crate) fn from_wire(part: pb::SnapshotPart) -> Result<Self, WireError> {
        let state = StateId {
            vote: wire::vote_from_wire(part.vote)?,
            last: part.last_log_id.map(wire::log_id_from_wire).transpose()?,
            bytes: part.state_bytes,
        };
        Ok(Self { state, position: part.position, data: part.data })
    }

    pub(crate) fn to_wire(&self) -> pb::SnapshotPart {
        pb::SnapshotPart {
            vote: Some(wire::vote_to_wire(&self.state.vote)),
            last_log_id: self.state.last.map(wire::log_id_to_wire),
            state_bytes: self.state.bytes,
            position: self.position,
            data: self.data.clone(),
        }
    }
}

/// Why a part or a whole state is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("a state of {bytes} bytes is too large")]
    TooLarge { bytes: u64 },
    #[error("the disk has no room for a state of {bytes} bytes")]
    NoRoom { bytes: u64 },
    #[error("the part extends beyond the end of its state")]
    BeyondEnd,
    #[error("parts of the state are missing or damaged")]
    Incomplete,
    #[error("could not store a part of a state")]
    Io(#[from] io::Error),
}

/// Stores the parts of one state at a time.
#[derive(Debug, Default)]
pub(crate) struct StateInbox(Mutex<Option<Incoming>>);

#[derive(Debug)]
struct Incoming {
    state: StateId,
    file: Arc<dyn DiskFile>,
    received: u64,
    crc: crc32fast::Hasher,
}

impl StateInbox {
    /// Stores a part if all parts before it have arrived. Returns the position of the next one.
    /// Blocks while it writes to disk.
    pub(crate) fn take_part(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        part: &StatePart,
    ) -> Result<u64, TransferError> {
        let mut inbox = lock(&self.0);
        let incoming = match inbox.take().filter(|incoming| incoming.state == part.state) {
            Some(incoming) => inbox.insert(incoming),
            None => inbox.insert(Incoming::begin(disk, dir, part.state)?),
        };
        // A repeated part may overlap the stored ones.
        let known = incoming.received.checked_sub(part.position);
        let known = known.and_then(|known| usize::try_from(known).ok());
        let Some(new) = known.and_then(|known| part.data.get(known..)) else {
            return Ok(incoming.received);
        };
        let end = incoming.received.saturating_add(new.len() as u64);
        if end > part.state.bytes {
            return Err(TransferError::BeyondEnd);
        }
        incoming.file.write_at(new, incoming.received)?;
        incoming.crc.update(new);
        incoming.received = end;
        Ok(end)
    }

    /// Returns the whole state, mapped from its file. Fails if a part is missing or the checksum
    /// differs. The inbox is empty afterwards in either case.
    pub(crate) fn take_state(&self, state: StateId, crc: u32) -> Result<Bytes, TransferError> {
        let incoming = lock(&self.0).take().ok_or(TransferError::Incomplete)?;
        let is_whole = incoming.state == state && incoming.received == state.bytes;
        if !is_whole || incoming.crc.finalize() != crc {
            return Err(TransferError::Incomplete);
        }
        Ok(incoming.file.map(state.bytes)?)
    }

    /// Discards the stored parts and frees their disk space.
    pub(crate) fn clear(&self) {
        lock(&self.0).take();
    }
}

impl Incoming {
    fn begin(disk: &dyn Disk, dir: &Path, state: StateId) -> Result<Self, TransferError> {
        let bytes = state.bytes;
        if bytes > limits::SNAPSHOT_STATE_BYTES_MAX {
            return Err(TransferError::TooLarge { bytes });
        }
        // Twice, because the snapshot is written while the parts still exist.
        if disk.free_bytes(dir)? < 2 * bytes {
            return Err(TransferError::NoRoom { bytes });
        }
        let path = dir.join(NAME);
        if disk.exists(&path)? {
            disk.remove_file(&path)?;
        }
        let file = disk.open(&path, OpenMode::CreateNew)?;
        disk.remove_file(&path)?;
        Ok(Self { state, file, received: 0, crc: crc32fast::Hasher::new() })
    }
}

#[cfg(test)]
mod tests {
    use duramen_env::{RealDisk, SimDisk};

    use super::*;

    fn state(index: u64, bytes: u64) -> StateId {
        StateId {
            vote: Vote::new_committed(3, 1),
            last: Some(LogId::new_term_index(3, index)),
            bytes,
        }
    }

    fn part(state: StateId, position: u64, data: &'static [u8]) -> StatePart {
        StatePart { state, position, data: Bytes::from_static(data) }
    }

    fn check(disk: &dyn Disk, dir: &Path) {
        let inbox = StateInbox::default();
        let take = |part| inbox.take_part(disk, dir, &part).unwrap();
        let first = state(40, 9);
        assert_eq!(take(part(first, 0, b"abc")), 3);
        assert_eq!(take(part(first, 6, b"ghi")), 3, "the part before it is missing");
        assert_eq!(take(part(first, 0, b"abc")), 3, "repeated");
        assert_eq!(take(part(first, 2, b"cdef")), 6, "partly repeated");
        // A part of another state discards the stored ones.
        let second = state(50, 6);
        assert_eq!(take(part(second, 3, b"def")), 0);
        assert!(matches!(
            inbox.take_part(disk, dir, &part(second, 0, b"abcdefg")),
            Err(TransferError::BeyondEnd)
        ));
        assert_eq!(take(part(second, 0, b"abc")), 3);
        let crc = crc32fast::hash(b"abcdef");
        let early = inbox.take_state(second, crc);
        assert!(matches!(early, Err(TransferError::Incomplete)));
        assert_eq!(take(part(second, 0, b"abcdef")), 6);
        assert!(matches!(inbox.take_state(second, crc ^ 1), Err(TransferError::Incomplete)));
        assert_eq!(take(part(second, 0, b"abcdef")), 6);
        assert_eq!(inbox.take_state(second, crc).unwrap(), &b"abcdef"[..]);
        assert_eq!(disk.list(dir).unwrap(), [], "nothing is left in the directory");
    }

    #[test]
    fn state_is_complete_despite_lost_and_repeated_parts() {
        let dir = tempfile::tempdir().unwrap();
        check(&RealDisk, dir.path());
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/replica")).unwrap();
        check(&disk, Path::new("/replica"));
    }

    #[test]
    fn states_that_are_too_large_for_a_replica_or_its_disk_are_rejected() {
        let inbox = StateInbox::default();
        let disk = SimDisk::new(1);
        let huge = part(state(40, u64::MAX), 0, b"a");
        let refused = inbox.take_part(&disk, Path::new("/"), &huge);
        assert!(matches!(refused, Err(TransferError::TooLarge { .. })));
        disk.set_capacity(Some(99));
        let large = part(state(40, 50), 0, b"a");
        let refused = inbox.take_part(&disk, Path::new("/"), &large);
        assert!(matches!(refused, Err(TransferError::NoRoom { bytes: 50 })));
    }
}
