//! The node's journal: when it exists, and how the partitions share its syncs.
//!
//! The journal is created for the first small write at [`FeatureLevel::SEVEN`], and removed by a
//! clean stop. The vote file records that it exists, so that its loss is noticed, and so that no
//! version without a journal starts on logs that lack frames.

mod release;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::{Disk, Env, Scale};
use duramen_log::{
    JOURNAL_BYTES, Journal, JournalContent, JournalError, JournalOwner, Log, LogError,
};
use duramen_types::{FeatureLevel, ReplicaId};
use tokio::sync::{Notify, watch};

use self::writer::Waiting;
use super::HostError;
use super::files::replicas_in;
use super::sync::SyncTimes;
use crate::condition::NodeCondition;
use crate::disk_room::{DiskRoom, is_full};
use crate::group_commit::Turn;
use crate::hard_state::HardState;
use crate::health::SyncWatch;
use crate::level::ClusterLevel;
use crate::limits;

/// Reads the journal in the data directory of a stopped node. Writes nothing.
///
/// # Errors
/// [`JournalError`], also if the journal is missing or another node's.
pub fn read_journal(disk: &dyn Disk, dir: &Path) -> Result<JournalContent, JournalError> {
    let (path, content) = (dir.join(Journal::FILE), JournalContent::read(disk, dir)?);
    let Some((own, is_marked)) = HardState::peek(disk, dir) else {
        return Ok(content);
    };
    match content.owner() {
        None if is_marked => Err(JournalError::Missing { path }),
        Some(owner) if owner != own => Err(JournalError::OtherOwner { path, owner }),
        _ => Ok(content),
    }
}

/// What a host does with a journal that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JournalUse {
    Open,
    /// The journal is damaged or missing. Logs get the frames that it still has for them.
    Salvage,
}

/// What the journal needs from its host.
pub(super) struct JournalParts {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    pub(super) owner: JournalOwner,
    pub(super) hard_state: Arc<HardState>,
    pub(super) level: ClusterLevel,
    pub(super) scale: Scale,
    pub(super) times: Arc<SyncTimes>,
    pub(super) watch: Arc<SyncWatch>,
    pub(super) condition: watch::Receiver<NodeCondition>,
}

/// The journal of a node, and the logs that wait for it.
pub(super) struct NodeJournal {
    parts: JournalParts,
    journal: OnceLock<Journal>,
    salvaged: Option<JournalContent>,
    /// The size of a journal that is created.
    bytes: AtomicU64,
    /// The monotonic time from which a journal may be created. Locked while one is created or removed.
    create_at: Mutex<Duration>,
    queue: Mutex<Queue>,
    /// Notified after each batch.
    used: Notify,
    /// Notified when logs should be synced at once.
    sync_wanted: Notify,
}

#[derive(Default)]
struct Queue {
    /// At most one for each log.
    waiting: Waiting,
    is_writing: bool,
    /// The replica that has asked for the latest syncs, and their number.
    streak: Option<(ReplicaId, u32)>,
}

impl NodeJournal {
    /// Opens the journal that the previous process has left behind, if it has. Reads the disk.
    pub(super) fn open(parts: JournalParts, wanted: JournalUse) -> Result<Arc<Self>, HostError> {
        let JournalParts { env, dir, owner, hard_state, .. } = &parts;
        let path = dir.join(Journal::FILE);
        let unprepared = |source| HostError::Prepare { path: path.clone(), source };
        let mut journal = OnceLock::new();
        let exists = hard_state.has_journal() || env.disk.exists(&path).map_err(unprepared)?;
        if exists && wanted == JournalUse::Open {
            // A directory that is missing although its replica has voted may come back.
            let on_disk = replicas_in(env, dir).map_err(unprepared)?;
            let known = on_disk.into_iter().chain(hard_state.partitions());
            let known: BTreeSet<_> = known.map(|(_, replica)| replica).collect();
            match Journal::open(&env.disk, dir, *owner, |it| known.contains(&it)) {
                // Without partitions, no frame matters.
                Err(error) if error.is_loss() && known.is_empty() => {
                    let unmarked = hard_state.mark_journal(false);
                    unmarked.and_then(|()| Journal::remove(&*env.disk, dir)).map_err(unprepared)?;
                }
                opened => {
                    journal = OnceLock::from(opened?);
                    // The previous process may have ended before its mark was durable.
                    hard_state.mark_journal(true).map_err(unprepared)?;
                }
            }
        }
        let salvaged =
            (wanted == JournalUse::Salvage).then(|| JournalContent::salvage(&*env.disk, dir));
        let salvaged = salvaged.transpose()?.filter(|content| content.owner() == Some(*owner));
        let used = Notify::new();
        used.notify_one();
        Ok(Arc::new(Self {
            parts,
            journal,
            salvaged,
            bytes: JOURNAL_BYTES.into(),
            create_at: Mutex::default(),
            queue: Mutex::default(),
            used,
            sync_wanted: Notify::new(),
        }))
    }

    pub(super) fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// See [`Journal::close_log`].
    pub(super) fn close_log(&self, replica: ReplicaId) {
        self.journal.get().inspect(|journal| journal.close_log(replica));
    }

    /// Whether the remaining space is that of the spare file, which retention needs.
    fn is_disk_exhausted(&self) -> bool {
        self.parts.condition.borrow().room == DiskRoom::Exhausted
    }

    /// See [`Journal::replay`].
    pub(super) fn replay(&self, log: &Arc<Log>) -> Result<(), LogError> {
        match &self.salvaged {
            Some(content) => content.continue_log(log),
            None => self.journal.get().map_or(Ok(()), |journal| journal.replay(log)),
        }
    }

    /// See [`Journal::forget`].
    pub(super) fn forget(&self, replica: ReplicaId) {
        self.journal.get().inspect(|journal| journal.forget(replica));
    }

    /// Takes the next sync of a log. Returns the turn if the log should sync its segment instead.
    pub(super) fn offer(self: &Arc<Self>, log: &Arc<Log>, turn: Turn) -> Option<Turn> {
        let is_allowed =
            self.journal.get().is_some() || self.parts.level.get() >= FeatureLevel::SEVEN;
        if !is_allowed || !log.suits_journal() {
            return Some(turn);
        }
        // The journal must leave the spare room to retention, and so must elections.
        let is_exhausted = self.is_disk_exhausted();
        if is_exhausted && !log.adds_only_empty_frames_to_journal() {
            return Some(turn);
        }
        let replica = log.identity().replica;
        let mut queue = lock(&self.queue);
        let streak = queue.streak.filter(|(last, _)| *last == replica).map_or(0, |(_, it)| it);
        if streak >= limits::JOURNAL_STREAK && !is_exhausted {
            return Some(turn);
        }
        queue.streak = Some((replica, streak.saturating_add(1)));
        queue.waiting.push_back((Arc::clone(log), turn));
        if !std::mem::replace(&mut queue.is_writing, true) {
            drop(queue);
            self.start_writer();
        }
        None
    }

    fn create(&self) -> Result<&Journal, LogError> {
        let JournalParts { env, dir, owner, hard_state, .. } = &self.parts;
        let (mut create_at, now) = (lock(&self.create_at), env.clock.monotonic());
        if now < *create_at {
            return Err(LogError::Full);
        }
        let created = Journal::create(&env.disk, dir, *owner, self.bytes.load(Ordering::Relaxed));
        if created.as_ref().is_err_and(is_full) {
            *create_at = now + limits::NO_ROOM_WAIT;
            return Err(LogError::Full);
        }
        // No other journal may replace one that the vote file could know of.
        *create_at = Duration::MAX;
        let marked = created.and_then(|journal| hard_state.mark_journal(true).map(|()| journal));
        let journal =
            marked.map_err(|source| LogError::Io { action: "create the journal", source })?;
        Ok(self.journal.get_or_init(|| journal))
    }

    /// Ends the use of the journal, and removes it if all logs have synced their frames. Blocks.
    pub(super) fn close(&self) -> io::Result<()> {
        let mut create_at = lock(&self.create_at);
        *create_at = Duration::MAX;
        if self.journal.get().is_some_and(Journal::close) {
            self.parts.hard_state.mark_journal(false)?;
            Journal::remove(&*self.parts.env.disk, &self.parts.dir)?;
        }
        Ok(())
    }
}
