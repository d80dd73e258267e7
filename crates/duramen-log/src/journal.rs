//! The journal: one write and one sync make the small appends of many logs durable.
//!
//! A [`Batch`] copies the new frames of some logs to a ring in one file. The frames also stay in the
//! memory of their logs, until a sync of each log writes them to its segment. Only then does the ring
//! reuse their sectors. After a crash, [`Journal::replay`] appends them to their logs again.
//!
//! `docs/internals/format/journal.md` describes the file and its recovery.

mod batch;
mod claims;
mod content;
mod error;
mod ring;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_env::{Disk, DiskFile, OpenMode};
use duramen_types::{ClusterId, NodeId, ReplicaId};

pub use self::batch::{Added, Batch, Committed};
use self::claims::Claims;
pub use self::content::JournalContent;
pub use self::error::JournalError;
use self::ring::Ring;
use crate::error::{LogError, is_full};
use crate::format::journal::{BLOCK_SECTORS, Head, Hint, SECTOR_BYTES, encode_head, encode_hint};
use crate::limits::JOURNAL_BYTES_MAX;
use crate::log::Log;
use crate::segment::remove_if_there;

const TEMPORARY: &str = "journal.tmp";

/// The node that a journal belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalOwner {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
}

/// The journal of a data directory. Dropping it is like a crash.
///
/// Locks are acquired in this order: `ring`, `hint`, `claims`, and the state of a log. There is no
/// I/O while `claims` is locked.
#[derive(Debug)]
pub struct Journal {
    head: Head,
    ring: Mutex<Ring>,
    /// The file of the hint, and the last hint that was written to it.
    hint: Mutex<(Arc<dyn DiskFile>, Option<Hint>)>,
    claims: Mutex<Claims>,
}

impl Journal {
    /// The name of the file with the ring.
    pub const FILE: &str = "journal";

    /// The name of the file with the hint for recovery.
    pub const HINT_FILE: &str = "journal-hint";

    /// Creates an empty journal durably, and replaces any other. It grows up to about `bytes`.
    ///
    /// # Errors
    /// The disk's error.
    pub fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        owner: JournalOwner,
        bytes: u64,
    ) -> io::Result<Self> {
        Self::remove(disk.as_ref(), dir)?;
        let blocks = bytes.min(JOURNAL_BYTES_MAX) / SECTOR_BYTES / BLOCK_SECTORS;
        let head = Head { owner, sectors: blocks.max(1) * BLOCK_SECTORS };
        let file = disk.open(&dir.join(TEMPORARY), OpenMode::CreateNew)?;
        let copies: Vec<_> = (0..BLOCK_SECTORS).flat_map(|_| encode_head(&head)).collect();
        file.write_at(&copies, 0)?;
        file.sync_data()?;
        let hint = disk.open(&dir.join(Self::HINT_FILE), OpenMode::CreateNew)?;
        disk.rename(&dir.join(TEMPORARY), &path(dir))?;
        disk.sync_dir(dir)?;
        let ring = Ring::open(disk.as_ref(), &path(dir), head, 0, None)?;
        Ok(Self::new(head, ring, hint, Claims::default()))
    }

    /// Opens the journal that a process has left behind. Its frames are durable when this returns.
    /// It keeps those of the replicas that `exists` accepts, until their logs have synced them.
    ///
    /// # Errors
    /// [`JournalError`].
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        owner: JournalOwner,
        exists: impl Fn(ReplicaId) -> bool,
    ) -> Result<Self, JournalError> {
        let path = path(dir);
        let Some(found) = content::read(disk.as_ref(), dir)? else {
            return Err(JournalError::Missing { path });
        };
        let head = found.head;
        if head.owner != owner {
            return Err(JournalError::OtherOwner { path, owner: head.owner });
        }
        let io = |action| JournalError::io(action, &path);
        let mut ring =
            Ring::open(disk.as_ref(), &path, head, found.end, found.torn).map_err(io("open"))?;
        if let Some((batch, records)) = &found.unproven {
            // It may come from the page cache of a process whose sync has failed.
            ring.put(batch, records.as_slice()).map_err(io("rewrite"))?;
        }
        let hint = disk.open(&dir.join(Self::HINT_FILE), OpenMode::OpenOrCreate);
        let mut logs = found.logs;
        logs.retain(|replica, _| exists(*replica));
        let claims = Claims::recovered(found.end, logs);
        let journal = Self::new(head, ring, hint.map_err(io("open the hint of"))?, claims);
        journal.write_hint();
        Ok(journal)
    }

    fn new(head: Head, ring: Ring, hint: Arc<dyn DiskFile>, claims: Claims) -> Self {
        let hint = Mutex::new((hint, None));
        Self { head, ring: Mutex::new(ring), hint, claims: Mutex::new(claims) }
    }

    /// Deletes the files of a journal durably, if there are any.
    ///
    /// # Errors
    /// The disk's error.
    pub fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        for name in [Self::FILE, Self::HINT_FILE, TEMPORARY] {
            remove_if_there(disk, &dir.join(name))?;
        }
        disk.sync_dir(dir)
    }

    /// Appends to a log that was just opened the frames that it had only in the journal. Nothing
    /// else may be appended before. [`Journal::due`] may return the log from then on.
    ///
    /// # Errors
    /// [`LogError::EndLost`] or [`LogError::Diverged`] if the frames do not continue the log.
    /// [`LogError::Poisoned`] if this process had the log open before, and its frames are gone.
    pub fn replay(&self, log: &Arc<Log>) -> Result<(), LogError> {
        let recovered = lock(&self.claims).frames_of(log.identity().replica);
        if let Some((generation, frames)) = recovered {
            log.replay(generation, &frames)?;
        }
        lock(&self.claims).hand_to(log)
    }

    /// Closes the log that the journal has for a replica, in case its owner has dropped it. Call this
    /// before its directory is opened or deleted, because a sync could still write to it. Blocks.
    pub fn close_log(&self, replica: ReplicaId) {
        let log = lock(&self.claims).log_of(replica);
        if let Some(Err(error)) = log.map(|log| log.close()) {
            tracing::debug!(%error, %replica, "the journal keeps the frames of a log");
        }
    }

    /// Releases the frames of a replica whose log was deleted durably.
    pub fn forget(&self, replica: ReplicaId) {
        lock(&self.claims).forget(replica);
    }

    /// Begins the next batch. Blocks while there is another one.
    ///
    /// # Errors
    /// The same as [`Batch::commit`].
    pub fn begin(&self) -> Result<Batch<'_>, LogError> {
        Batch::begin(self)
    }

    /// Records for a recovery which sectors are needed and durable. This does not sync.
    pub fn write_hint(&self) {
        let mut guard = lock(&self.hint);
        let (file, written) = &mut *guard;
        let needed = lock(&self.claims).needed();
        let hint = Hint { owner: self.head.owner, start: needed.start, end: needed.end };
        if written.replace(hint) != Some(hint)
            && let Err(error) = file.write_at(&encode_hint(&hint), 0)
            && !is_full(&error)
        {
            tracing::warn!(%error, "could not write the hint of the journal");
        }
    }

    /// The position after the last batch, for [`Journal::older_than`].
    #[must_use]
    pub fn end(&self) -> u64 {
        lock(&self.claims).needed().end
    }

    /// Whether all frames are synced in their segments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        lock(&self.claims).is_empty()
    }

    /// Returns up to `count` logs that should be synced now, because they have collected enough
    /// frames, or hold the older half of the ring.
    #[must_use]
    pub fn due(&self, count: usize) -> Vec<Arc<Log>> {
        let mut claims = lock(&self.claims);
        let half = claims.needed().end.saturating_sub(self.head.sectors / 2);
        let oldest = claims.before(half, count);
        if oldest.is_empty() { claims.ripe(count) } else { oldest }
    }

    /// Returns up to `count` logs with frames before a position, oldest first.
    #[must_use]
    pub fn older_than(&self, end: u64, count: usize) -> Vec<Arc<Log>> {
        lock(&self.claims).before(end, count)
    }

    /// Refuses all further batches. Returns whether the journal is empty, and may be removed.
    #[must_use]
    pub fn close(&self) -> bool {
        lock(&self.ring).close();
        self.write_hint();
        self.is_empty()
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join(Journal::FILE)
}
