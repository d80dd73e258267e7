//! The stored snapshot of a replica: reads, checks and replaces it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_log::LogError;
use duramen_types::LogIndex;

use super::Replica;
use crate::limits;
use crate::snapshot::Growth;
use crate::state_machine::StateImage;
use crate::tracker::Tracker;
use crate::types::{LogId, SnapshotFile};
use crate::wire::WireError;

/// A stored snapshot with a large state, which remains mapped after it has been read and checked.
/// openraft requests the snapshot at every attempt to send it, about once a second while a follower
/// is away, and no command is applied meanwhile.
#[derive(Debug, Default)]
pub(super) struct MappedSnapshot {
    snapshot: Option<SnapshotFile>,
    /// When the checksum was verified, on the monotonic clock.
    verified_at: Duration,
    /// How often the file may have been replaced.
    replaced: u64,
    /// Whether a read has found no file.
    was_missing: bool,
}

impl Replica {
    /// Like [`Self::snapshot`], on another thread. Most replicas never had one, and need no thread.
    pub(crate) async fn current_snapshot(self: &Arc<Self>) -> io::Result<Option<SnapshotFile>> {
        let never_stored = |mapped: &MappedSnapshot| mapped.was_missing && mapped.replaced == 0;
        if self.purged_end() == LogIndex::ZERO && never_stored(&lock(&self.mapped)) {
            return Ok(None);
        }
        let replica = Arc::clone(self);
        self.env.tasks.blocking("snapshot-read", move || replica.snapshot()).await
    }

    /// Returns the current snapshot. For a partition, this can be the state at the replay start
    /// instead of the stored snapshot. Reads from disk.
    pub(crate) fn snapshot(&self) -> io::Result<Option<SnapshotFile>> {
        // In this order: Raft purges only entries that the stored snapshot covers.
        let first = self.purged_end();
        let stored = self.stored_snapshot()?;
        let stored_end = stored.as_ref().map_or(LogIndex::ZERO, SnapshotFile::end_index);
        if stored_end < first {
            if self.machine.is_some() {
                return Err(lost("the snapshot that the log continues from is missing"));
            }
            return self.snapshot_at(first, stored.as_ref()).map(Some);
        }
        if let Some(snapshot) = &stored {
            self.check_history(snapshot)?;
        }
        Ok(stored)
    }

    /// Derives a partition's snapshot from its log, which must have the entries from the replay start
    /// up to `end`. Reads from disk.
    pub(crate) fn snapshot_at(
        &self,
        end: LogIndex,
        stored: Option<&SnapshotFile>,
    ) -> io::Result<SnapshotFile> {
        let keeps_records = self.kept_from(end, stored) < end;
        let start = self.replay_start_at(end, keeps_records)?;
        let snapshot = SnapshotFile::of_log_start(&start).map_err(io::Error::other)?;
        Ok(SnapshotFile { keeps_records, ..snapshot })
    }

    pub(super) fn stored_snapshot(&self) -> io::Result<Option<SnapshotFile>> {
        let now = self.env.clock.monotonic();
        let replaced = {
            let mapped = lock(&self.mapped);
            let is_recent =
                now.saturating_sub(mapped.verified_at) < limits::SNAPSHOT_VERIFY_INTERVAL;
            if mapped.snapshot.is_some() && is_recent {
                return Ok(mapped.snapshot.clone());
            }
            mapped.replaced
        };
        let stored = SnapshotFile::load(&*self.env.disk, &self.dir, self.log.identity())?;
        let is_large =
            |snapshot: &SnapshotFile| snapshot.state.len() as u64 > limits::SNAPSHOT_SMALL_BYTES;
        let mut mapped = lock(&self.mapped);
        mapped.was_missing |= stored.is_none();
        if mapped.replaced == replaced && stored.as_ref().is_some_and(is_large) {
            mapped.snapshot.clone_from(&stored);
            mapped.verified_at = now;
        }
        Ok(stored)
    }

    /// Checks that a snapshot belongs to the history of this log, as far as the log can tell. The
    /// file could be from another replica.
    pub(super) fn check_history(&self, snapshot: &SnapshotFile) -> io::Result<()> {
        let end = snapshot.end_index();
        let Some(last) = end.prev().filter(|_| end <= self.log.end_index()) else { return Ok(()) };
        let chain = match self.log.header_at(last) {
            Ok(header) => header.chain,
            Err(LogError::OutOfRange { .. }) => {
                let start = self.log.start();
                if start.first_index != end {
                    // Trimmed further in the meantime.
                    return Ok(());
                }
                start.prev_chain
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        if chain == snapshot.chain {
            return Ok(());
        }
        Err(lost("the snapshot belongs to another history than the log"))
    }

    /// Blocks while a snapshot is being written.
    pub(crate) fn wait_for_snapshot(&self) {
        drop(lock(&self.snapshot_end));
    }

    /// Stores a snapshot unless there is a later one, which may have been installed while this one
    /// was built. Fails once the replica is closing. Writes to disk.
    pub(crate) fn save_snapshot(
        &self,
        snapshot: &SnapshotFile,
        state: &StateImage,
    ) -> io::Result<()> {
        let mut end = lock(&self.snapshot_end);
        if self.is_closing.load(Ordering::Relaxed) {
            // The replica may already be open again, with a newer snapshot.
            return Err(io::Error::other("the replica is closed"));
        }
        if snapshot.end_index() < *end {
            return Ok(());
        }
        let saved = snapshot.save(state, &*self.env.disk, &self.dir, self.log.identity());
        {
            // After an error, the file may have been replaced as well.
            let mut mapped = lock(&self.mapped);
            mapped.snapshot = None;
            mapped.replaced += 1;
        }
        let bytes = saved?;
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
        *end = snapshot.end_index();
        self.note_trimmed(*end);
        // An interrupted transfer would otherwise keep its disk space until the next restart.
        self.inbox.clear();
        Ok(())
    }

    /// Returns whether a snapshot is due after the entries applied since the last one. If the state
    /// is large, the log must have grown by the same size, which limits the amount of data written.
    pub(crate) fn note_growth(&self, growth: Growth) -> bool {
        let snapshot_bytes = self.snapshot_bytes.load(Ordering::Relaxed);
        let is_due = self.machine.is_some()
            && (growth.entries >= self.snapshot_entries
                || growth.bytes >= limits::SNAPSHOT_AFTER_BYTES)
            && (snapshot_bytes <= limits::SNAPSHOT_SMALL_BYTES || growth.bytes >= snapshot_bytes);
        if is_due {
            self.is_snapshot_due.store(true, Ordering::Relaxed);
        }
        is_due
    }

    /// Decodes a snapshot from another replica and checks that it can be installed, because a
    /// failure during the installation would stop the group. `state` is the state if it was sent in
    /// parts.
    pub(crate) fn read_snapshot(
        &self,
        data: Bytes,
        state: Option<Bytes>,
        last: Option<LogId>,
    ) -> Result<SnapshotFile, WireError> {
        let invalid = WireError::Invalid { part: "snapshot" };
        let mut snapshot = SnapshotFile::decode(data).ok_or(invalid.clone())?;
        // The log keeps the state, and a slice would keep the connection's whole buffer with it.
        snapshot.state = state.unwrap_or_else(|| Bytes::copy_from_slice(&snapshot.state));
        let is_state = match &self.machine {
            Some(machine) => {
                !snapshot.keeps_records && lock(machine).check(&snapshot.state).is_ok()
            }
            None => Tracker::decode(&snapshot.state).is_ok(),
        };
        if is_state && snapshot.last_log_id == last { Ok(snapshot) } else { Err(invalid) }
    }
}

/// Returns the error for a replica that cannot work without its snapshot.
fn lost(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
