//! Votes and terms of all groups of a node, in one append-only file with group commit.
//!
//! Invariant: a vote is durable before [`HardState::save`] returns, and Raft saves a vote before
//! it appends an entry of that term, so no entry is ever acknowledged in a term whose vote could
//! be forgotten.
//!
//! Recovery: a record never crosses the boundary of a 512-byte sector, which a disk writes
//! completely or not at all. So an invalid record that is not all zeros is damaged. Zeros are a
//! lost record if the head or a valid record says that this record was durable. In both cases a
//! vote is lost, and the node must not start under its old identity. Any other zeros were never
//! acknowledged, and the records after them are cleared.
//!
//! One loss is not visible in this file: the last record together with the head that counted it.
//! The logs reveal it, because no log has entries of a later term than its replica's vote. If both
//! heads are invalid, the whole file is lost, because it is created by a rename after its head is
//! durable.

mod file;
pub(crate) mod format;
mod vote_store;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::{Disk, OpenMode, Tasks};
use duramen_types::{ClusterId, NodeId, ReplicaId, TopicPartition};
use tokio::sync::Semaphore;

use self::file::{VoteFile, prepare, publish, rewrite, unless_full};
pub(crate) use self::file::{recover, scan};
pub(crate) use self::format::Owner;
use self::format::{HEAD_BYTES, RECORD_BYTES, Record, Slot, Votes};
pub use self::vote_store::{SavedVote, VoteStore};
use crate::disk_room::is_full;
use crate::group_commit::{GroupCommit, Synced};
use crate::types::{GroupId, Vote};

const FILE: &str = "hardstate";
const TEMPORARY: &str = "hardstate.new";
const GIVEN_UP: &str = "hardstate.lost";

/// The file grows by this much whenever less than half of it is left. So most syncs do not change
/// the length of the file, and hundreds of votes can still be saved on a full disk.
const EXTENT_BYTES: u64 = 64 << 10;

/// The file is rewritten when it holds more than twice the live records, and at least this many.
const COMPACT_RECORDS_MIN: u64 = 8_192;

/// Why the hard state could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum HardStateError {
    /// A durable vote is no longer readable, so no vote of this node can be trusted.
    #[error(
        "could not read the votes in {path}: record {record} of {durable} durable ones is damaged; \
         this node must not vote under its identity again: move its data directory away and let \
         it join again"
    )]
    LostVote {
        /// The file.
        path: PathBuf,
        /// The first damaged record.
        record: u64,
        /// The number of records known to be durable.
        durable: u64,
    },
    /// The file does not exist although there are replicas: it was lost or discarded.
    #[error(
        "could not find the votes in {path}, and there are replicas: this node must not vote under \
         its identity again: move its data directory away and let it join again"
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The file belongs to another node.
    #[error(
        "the votes in {path} are those of node {node} of cluster {cluster}, not this node's: put \
         its own file back, or move its data directory away and let it join again"
    )]
    OtherOwner {
        /// The file.
        path: PathBuf,
        /// The node that it belongs to.
        node: NodeId,
        /// The cluster of that node.
        cluster: ClusterId,
    },
    /// The disk reported an error.
    #[error("could not {action} {path}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The disk's error.
        #[source]
        source: io::Error,
    },
}

/// Votes of all groups of one data directory.
#[derive(Debug)]
pub(crate) struct HardState {
    shared: Arc<Shared>,
    commit: GroupCommit,
}

/// Locks are acquired in this order: `file`, `votes`.
#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    owner: Owner,
    compact_records_min: u64,
    /// Only locked by the thread that syncs.
    file: Mutex<VoteFile>,
    /// Locked only for a moment, and not during disk access.
    votes: Mutex<CastVotes>,
}

/// The votes in memory.
#[derive(Debug)]
struct CastVotes {
    live: Votes,
    /// Votes that are not in the file yet, in order.
    unwritten: Vec<Record>,
}

/// How a vote file is opened.
#[derive(Clone, Copy, Debug)]
struct Settings {
    owner: Owner,
    /// Whether there are replicas. If so, the file must exist.
    has_replicas: bool,
    compact_records_min: u64,
}

impl HardState {
    /// Opens the file in a directory, or creates it if it is missing and the node has no replicas.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        owner: Owner,
        has_replicas: bool,
        tasks: Tasks,
    ) -> Result<Self, HardStateError> {
        let settings = Settings { owner, has_replicas, compact_records_min: COMPACT_RECORDS_MIN };
        Self::open_with(disk, dir, settings, tasks)
    }

    fn open_with(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        settings: Settings,
        tasks: Tasks,
    ) -> Result<Self, HardStateError> {
        let path = dir.join(FILE);
        let fail = |action| {
            let path = path.clone();
            move |source| HardStateError::Io { action, path, source }
        };
        let Settings { owner, has_replicas, compact_records_min } = settings;
        if !disk.exists(&path).map_err(fail("look for"))? {
            if has_replicas {
                return Err(HardStateError::Missing { path });
            }
            let prepared = prepare(disk.as_ref(), dir, (owner, false), &Votes::new());
            prepared.and_then(|_| publish(disk.as_ref(), dir)).map_err(fail("create"))?;
        }
        let file = disk.open(&path, OpenMode::Write).map_err(fail("open"))?;
        // The name may not be durable yet if the previous process failed after the rename.
        disk.sync_dir(dir).map_err(fail("sync the directory of"))?;
        let (heads, slots) = scan(&*file).map_err(fail("read"))?;
        let sound = || heads.iter().flatten();
        if let Some(head) = sound().find(|head| head.owner != owner) {
            let Owner { cluster, node } = head.owner;
            return Err(HardStateError::OtherOwner { path, node, cluster });
        }
        let Some(durable) = sound().map(|head| head.durable).max() else {
            return Err(HardStateError::LostVote { path, record: 0, durable: 0 });
        };
        let (live, written) = match recover(&slots, durable) {
            Ok(recovered) => recovered,
            Err((record, durable)) => {
                return Err(HardStateError::LostVote { path, record, durable });
            }
        };
        let end = HEAD_BYTES + written * RECORD_BYTES;
        let behind = slots.get(usize::try_from(written).unwrap_or(usize::MAX)..);
        let behind = behind.unwrap_or_default();
        if behind.iter().any(|slot| *slot != Slot::Empty) {
            // Records after a gap were never acknowledged and must not reappear. They are
            // overwritten and not cut off, because the disk may be full.
            let zeros = vec![0; behind.len() * size_of::<[u8; 64]>()];
            file.write_at(&zeros, end).map_err(fail("clear"))?;
        }
        // The records may not be durable yet. They are written again before the sync: if a sync of
        // the previous process failed, the kernel considers these pages clean, and another sync
        // would not write them.
        rewrite(&*file, HEAD_BYTES + durable * RECORD_BYTES..end).map_err(fail("rewrite"))?;
        file.sync_data().map_err(fail("sync"))?;
        // The next head replaces the older or invalid one.
        let next_slot = u64::from(heads[1].is_none_or(|head| head.durable < durable));
        let mut file = VoteFile {
            file,
            next_slot,
            durable,
            written,
            allocated: slots.len() as u64 * RECORD_BYTES,
            compact_at: compact_records_min,
            has_journal: sound().any(|head| head.has_journal),
            poisoned: false,
        };
        file.reserve().or_else(unless_full).map_err(fail("extend"))?;
        file.mark_durable(owner).map_err(fail("write the head of"))?;
        let shared = Arc::new(Shared {
            disk: Arc::clone(disk),
            dir: dir.into(),
            owner,
            compact_records_min,
            file: Mutex::new(file),
            votes: Mutex::new(CastVotes { live, unwritten: Vec::new() }),
        });
        let syncing = Arc::clone(&shared);
        let permits = Arc::new(Semaphore::new(1));
        let commit = GroupCommit::new("hard-state-sync", tasks, permits, move || syncing.sync());
        Ok(Self { shared, commit })
    }

    pub(crate) fn report_to(&self, watch: &Arc<crate::health::SyncWatch>) {
        self.commit.report_to(watch);
    }

    /// Returns the vote of a replica, if it has ever voted.
    pub(crate) fn get(&self, group: GroupId, replica: ReplicaId) -> Option<Vote> {
        lock(&self.shared.votes).live.get(&(group, replica)).copied()
    }

    /// Saves a vote durably. Waits while the disk is full.
    pub(crate) async fn save(
        &self,
        group: GroupId,
        replica: ReplicaId,
        vote: Vote,
    ) -> io::Result<()> {
        self.shared.add(group, replica, Some(vote));
        if is_planted(Planted::ForgetVote) {
            return Ok(());
        }
        self.commit.synced().await
    }

    /// Forgets a removed replica's vote.
    pub(crate) async fn forget(&self, group: GroupId, replica: ReplicaId) -> io::Result<()> {
        self.shared.add(group, replica, None);
        self.commit.synced().await
    }

    /// The replicas of partitions that have voted.
    pub(crate) fn partitions(&self) -> Vec<(TopicPartition, ReplicaId)> {
        let of_partition = |(group, replica): &(GroupId, ReplicaId)| match group {
            GroupId::Partition(id) => Some((*id, *replica)),
            GroupId::Metadata => None,
        };
        lock(&self.shared.votes).live.keys().filter_map(of_partition).collect()
    }

    /// Reads the owner of a directory's vote file, and whether it has a journal. Writes nothing.
    pub(crate) fn peek(disk: &dyn Disk, dir: &Path) -> Option<(Owner, bool)> {
        let file = disk.open(&dir.join(FILE), OpenMode::Read).ok()?;
        let (heads, _) = scan(&*file).ok()?;
        let owner = heads.iter().flatten().next()?.owner;
        Some((owner, heads.iter().flatten().any(|head| head.has_journal)))
    }

    /// Whether the node has a journal. Blocks.
    pub(crate) fn has_journal(&self) -> bool {
        lock(&self.shared.file).has_journal
    }

    /// Records durably whether the node has a journal. Blocks.
    pub(crate) fn mark_journal(&self, has_journal: bool) -> io::Result<()> {
        lock(&self.shared.file).mark_journal(self.shared.owner, has_journal)
    }

    /// Renames the file durably, because its votes cannot be trusted and the next start must not
    /// use them.
    pub(crate) fn give_up(&self) -> io::Result<()> {
        let Shared { disk, dir, .. } = &*self.shared;
        disk.rename(&dir.join(FILE), &dir.join(GIVEN_UP))?;
        disk.sync_dir(dir)
    }
}

impl Shared {
    /// Changes the vote of a replica in memory. The next sync writes it.
    fn add(&self, group: GroupId, replica: ReplicaId, vote: Option<Vote>) {
        let record = Record { group, replica, vote, durable: 0 };
        let mut votes = lock(&self.votes);
        record.apply(&mut votes.live);
        votes.unwritten.push(record);
    }

    /// Writes the votes that are not in the file yet, and makes them durable.
    fn sync(&self) -> io::Result<Synced> {
        let mut file = lock(&self.file);
        file.check_usable()?;
        let synced = self.write_all(&mut file);
        // After an error, votes may be missing in the file that no later call would write.
        file.poisoned |= synced.is_err();
        synced
    }

    fn write_all(&self, file: &mut VoteFile) -> io::Result<Synced> {
        let (unwritten, live) = {
            let mut votes = lock(&self.votes);
            let unwritten = std::mem::take(&mut votes.unwritten);
            let records = file.written + unwritten.len() as u64;
            let is_due = records >= file.compact_at && records > 2 * votes.live.len() as u64;
            (unwritten, is_due.then(|| votes.live.clone()))
        };
        if let Some(live) = live
            && self.compact(file, &live)?
        {
            return Ok(Synced::Done);
        }
        let mut unwritten = unwritten.into_iter();
        while let Some(record) = unwritten.next() {
            match file.append(record) {
                Err(error) if is_full(&error) => {
                    let rest = std::iter::once(record).chain(unwritten);
                    drop(lock(&self.votes).unwritten.splice(..0, rest));
                    return Ok(Synced::NoRoom);
                }
                appended => appended?,
            }
        }
        file.sync(self.owner)?;
        Ok(Synced::Done)
    }

    /// Replaces the file by one that contains only the live votes. Returns `false` if the disk has
    /// no room for both, and tries again later.
    fn compact(&self, file: &mut VoteFile, live: &Votes) -> io::Result<bool> {
        let (disk, dir) = (self.disk.as_ref(), &*self.dir);
        let prepared = match prepare(disk, dir, (self.owner, file.has_journal), live) {
            Err(error) if is_full(&error) => {
                file.compact_at = file.written + self.compact_records_min;
                return match disk.remove_file(&dir.join(TEMPORARY)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                    _ => Ok(false),
                };
            }
            prepared => prepared.and_then(|file| publish(disk, dir).map(|()| file)),
        };
        let count = live.len() as u64;
        *file = VoteFile {
            file: prepared.inspect_err(|_| file.poisoned = true)?,
            next_slot: 0,
            durable: count,
            written: count,
            allocated: count * RECORD_BYTES + EXTENT_BYTES,
            compact_at: self.compact_records_min,
            has_journal: file.has_journal,
            poisoned: false,
        };
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
