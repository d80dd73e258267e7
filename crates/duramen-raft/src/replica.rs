//! The state that the parts of one replica share: its log, its vote, its tracked state and its
//! progress.
//!
//! ```text
//! snapshot ≤ applied ≤ committed ≤ log end
//! checkpoint ≤ min(applied, durable log end)
//! high watermark = end offset of the last applied entry
//! ```
//! After a restart, applied entries start at the checkpoint. So the high watermark may be lower
//! than before until the leader reports what is committed.

mod compacted;
mod partition;
mod snapshots;
mod trim;
mod truncate;
mod trust;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use bytes::Bytes;
use duramen_env::Env;
use duramen_env::panics::{lock, poisoned};
use duramen_env::witness::{self, ReplicaEvent};
use duramen_log::{Log, LogError, LogStart};
use duramen_partition::{ClusterTime, Compacted, Progress};
use duramen_types::{ErrorKind, FeatureLevel, LogIndex, NodeId, ReplicaId, Term, Timestamp};
use tokio::sync::{Notify, watch};

use self::snapshots::MappedSnapshot;
use crate::checkpoints;
use crate::disk_room::is_full;
use crate::fail_stop::FailStop;
use crate::group_commit::GroupCommit;
use crate::hard_state::HardState;
use crate::level::ClusterLevel;
use crate::limits;
use crate::liveness::{Liveness, WakeList};
use crate::log_transfer::LogInbox;
use crate::state_machine::StateMachine;
use crate::state_transfer::StateInbox;
use crate::tracker::{Checkpoint, Tracker};
use crate::types::{GroupId, LogId, SnapshotFile, log_id_before, term_of};
use crate::wire::WireError;

/// Bytes read at a time when the log is scanned to rebuild the tracker.
const SCAN_BYTES: u64 = 4 << 20;

/// Everything that the log store, the state machine and the group of one replica share.
pub(crate) struct Replica {
    pub(crate) env: Env,
    pub(crate) group: GroupId,
    pub(crate) id: ReplicaId,
    pub(crate) node: NodeId,
    pub(crate) dir: PathBuf,
    pub(crate) log: Arc<Log>,
    pub(crate) hard_state: Arc<HardState>,
    pub(crate) commit: GroupCommit,
    pub(crate) liveness: Liveness,
    pub(crate) progress: watch::Sender<Progress>,
    /// The state machine; `None` for partitions.
    pub(crate) machine: Option<Mutex<Box<dyn StateMachine>>>,
    /// Wakes the group's background work when a checkpoint can be written or the log must be
    /// trimmed.
    pub(crate) wake: Notify,
    /// Whether the log must release memory that it only uses for speed.
    pub(crate) is_to_shed: AtomicBool,
    /// Set when the replica closes. `write_when_room` then stops retrying, and no snapshot is stored.
    pub(crate) is_closing: AtomicBool,
    /// Whether this replica has sent a client to a follower since it was opened.
    pub(crate) has_follower_reads: AtomicBool,
    pub(crate) level: ClusterLevel,
    pub(crate) time: ClusterTime,
    /// Whether the log has grown enough for a new snapshot.
    pub(crate) is_snapshot_due: AtomicBool,
    /// Receives a large state from the leader.
    pub(crate) inbox: StateInbox,
    /// Receives the records before a partition's snapshot from the leader.
    pub(crate) log_inbox: LogInbox,
    /// Leader and append time of the group's first entry, if several replicas may create it.
    pub(crate) first_entry: OnceLock<(NodeId, Timestamp)>,
    pub(crate) fail_stop: FailStop,
    /// How far this replica has compacted its log.
    pub(crate) compacted: Mutex<Compacted>,
    /// Entries after which a snapshot is written.
    snapshot_entries: u64,
    /// Bytes of the state in the stored snapshot.
    snapshot_bytes: AtomicU64,
    /// The stored snapshot, if it is mapped.
    mapped: Mutex<MappedSnapshot>,
    /// One past the last index of the stored snapshot; locked while a snapshot or a checkpoint is
    /// written.
    snapshot_end: Mutex<LogIndex>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tracker: Tracker,
    /// Whether the tracker may include entries that the log has dropped.
    is_tracker_stale: bool,
    /// How often the tracker was replaced.
    rebuilds: u64,
    /// Checkpoints taken at append and not written yet, because they are not applied; the newest is
    /// the last.
    checkpoints: Vec<Checkpoint>,
    /// The newest rebuilt checkpoint for which the disk had no room.
    unsaved_checkpoint: Option<Checkpoint>,
    log_start_target: Option<LogIndex>,
    /// The log start that a restart would reach. A trim is pending while the target is later.
    trimmed_to: LogIndex,
    /// The replay start of a committed plan of compaction.
    replay_target: LogIndex,
    /// The last entry that Raft has purged. The log is trimmed later.
    purged: Option<LogId>,
    /// Since when a follower has delayed the next purge.
    purge_delayed_since: Option<tokio::time::Instant>,
    /// Why the replica needs repair, if it does.
    damage: Option<String>,
    bytes_since_checkpoint: u64,
}

impl State {
    /// Counts a new segment. Large ledgers are not saved for every small segment.
    const fn is_checkpoint_due(&mut self, segment_bytes: u64) -> bool {
        let bytes = self.bytes_since_checkpoint.saturating_add(segment_bytes);
        let is_due = bytes >= 64 * self.tracker.partition.ledgers().open_messages() as u64;
        self.bytes_since_checkpoint = if is_due { 0 } else { bytes };
        is_due
    }
}

/// Largest number of checkpoints that wait to be written. New ones replace the oldest.
const CHECKPOINTS_WAITING_MAX: usize = 4;

/// The parts of a replica that its host provides.
pub(crate) struct ReplicaParts {
    pub(crate) env: Env,
    pub(crate) group: GroupId,
    pub(crate) id: ReplicaId,
    pub(crate) node: NodeId,
    pub(crate) dir: PathBuf,
    pub(crate) log: Arc<Log>,
    pub(crate) hard_state: Arc<HardState>,
    pub(crate) commit: GroupCommit,
    pub(crate) machine: Option<Box<dyn StateMachine>>,
    pub(crate) level: ClusterLevel,
    pub(crate) time: ClusterTime,
    pub(crate) snapshot_entries: u64,
    pub(crate) fail_stop: FailStop,
    pub(crate) woken: Arc<WakeList>,
}

impl Replica {
    /// Creates the replica and updates its tracked state to the log's end. Also returns the last
    /// applied entry, in the form of a snapshot without a state. Reads the disk.
    pub(crate) fn open(parts: ReplicaParts) -> io::Result<(Self, SnapshotFile)> {
        let vote = parts.hard_state.get(parts.group, parts.id);
        let replica = Self {
            liveness: Liveness::new(parts.group, vote, parts.woken),
            env: parts.env,
            group: parts.group,
            id: parts.id,
            node: parts.node,
            dir: parts.dir,
            log: parts.log,
            hard_state: parts.hard_state,
            commit: parts.commit,
            progress: watch::Sender::new(Progress::default()),
            machine: parts.machine.map(Mutex::new),
            wake: Notify::new(),
            is_to_shed: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            has_follower_reads: AtomicBool::new(false),
            level: parts.level,
            time: parts.time,
            is_snapshot_due: AtomicBool::new(false),
            inbox: StateInbox::default(),
            log_inbox: LogInbox::default(),
            first_entry: OnceLock::new(),
            fail_stop: parts.fail_stop,
            compacted: Mutex::default(),
            snapshot_entries: parts.snapshot_entries,
            snapshot_bytes: AtomicU64::new(0),
            mapped: Mutex::default(),
            snapshot_end: Mutex::new(LogIndex::ZERO),
            state: Mutex::new(State::default()),
        };
        let applied = if replica.machine.is_some() {
            replica.open_state_machine()?
        } else {
            replica.open_partition()?
        };
        let mut tracker = replica.tracker_before(replica.log.end_index())?;
        let stable = tracker.partition.advance(applied.next_offset);
        if tracker.partition.has_compaction_plan() {
            *lock(&replica.compacted) = replica.load_compacted();
        }
        let tier = tracker.partition.advance_tier(applied.end_index());
        replica.lock().tracker = tracker;
        replica.tell_opened();
        let log_start_offset = replica.log.start().base_offset;
        replica.progress.send_replace(Progress {
            applied_end: applied.end_index(),
            high_watermark: applied.next_offset.max(log_start_offset),
            last_stable_offset: stable.max(log_start_offset),
            leader_term: applied.leader_term(),
            ..Progress::default()
        });
        replica.progress.send_modify(|progress| progress.set_stored(log_start_offset, tier));
        Ok((replica, applied))
    }

    fn open_partition(&self) -> io::Result<SnapshotFile> {
        self.resume_trim()?;
        let start =
            SnapshotFile::of_log_start(&self.log.replay_start()).map_err(io::Error::other)?;
        let start = SnapshotFile { state: Bytes::new(), ..start };
        let checkpoint = self.opening_checkpoint()?;
        Ok(checkpoint.map_or(start.clone(), |checkpoint| SnapshotFile {
            last_log_id: Some(checkpoint.log_id),
            membership: checkpoint.tracker.membership,
            next_offset: checkpoint.end_offset,
            chain: checkpoint.chain,
            ..start
        }))
    }

    fn open_state_machine(&self) -> io::Result<SnapshotFile> {
        let Some(snapshot) = self.snapshot()? else {
            return SnapshotFile::of_log_start(&LogStart::origin()).map_err(io::Error::other);
        };
        *lock(&self.snapshot_end) = snapshot.end_index();
        self.snapshot_bytes.store(snapshot.state.len() as u64, Ordering::Relaxed);
        if let Some(machine) = &self.machine {
            lock(machine).restore(&snapshot.state).map_err(io::Error::other)?;
        }
        Ok(SnapshotFile { state: Bytes::new(), ..snapshot })
    }

    /// Converts the error of an entry whose checksum is right. If a newer version of Duramen wrote
    /// it, the node stops.
    pub(crate) fn bad_entry(&self, error: WireError) -> io::Error {
        if let WireError::Newer(newer) = &error {
            self.fail_stop.fail(format!("could not read the log of {}: {newer}", self.group));
        }
        io::Error::other(error)
    }

    /// Returns the append time of the next entry, if this replica leads. Nodes of an earlier
    /// version refuse entries whose append time is lower than the previous one.
    pub(crate) fn append_time(&self) -> Timestamp {
        let may_decrease = self.level.get() >= FeatureLevel::ONE;
        self.time.append_time(self.log.last_append_time(), may_decrease)
    }

    /// Returns the tracked state before the entry at an index, which must not be before the replay
    /// start. Reads the disk.
    pub(crate) fn tracker_before(&self, end: LogIndex) -> io::Result<Tracker> {
        loop {
            let start = self.log.replay_start();
            let tracker = self.replay(&start, end);
            // Otherwise, the entries may have been trimmed or compacted while they were read.
            if self.log.replay_start().first_index == start.first_index {
                return tracker;
            }
        }
    }

    fn replay(&self, start: &LogStart, end: LogIndex) -> io::Result<Tracker> {
        if end < start.first_index {
            let (index, start, end) = (end, start.first_index, self.log.end_index());
            return Err(io::Error::other(LogError::OutOfRange { index, start, end }));
        }
        let (mut next, mut tracker) = match self.best_checkpoint(end)? {
            Some(checkpoint) => (checkpoint.index().next(), checkpoint.tracker),
            None => (start.first_index, Tracker::decode(&start.state).map_err(io::Error::other)?),
        };
        while next < end {
            for frame in self.log.read(next, end, SCAN_BYTES).map_err(io::Error::other)? {
                tracker.appended(&frame).map_err(io::Error::other)?;
                next = frame.header.end_index();
            }
        }
        Ok(tracker)
    }

    /// Returns the log start for an index, including the tracked state there. Reads the disk.
    pub(crate) fn log_start_at(&self, first: LogIndex) -> io::Result<LogStart> {
        let start = self.log.log_start_at(first).map_err(io::Error::other)?;
        let state = self.tracker_before(first)?.encode();
        Ok(LogStart { state, ..start })
    }

    pub(crate) fn lock_tracker<R>(&self, work: impl FnOnce(&mut Tracker) -> R) -> R {
        work(&mut self.lock().tracker)
    }

    /// Takes a checkpoint before the first entry of a new segment. It is written when everything in
    /// it is applied. Called while the tracked state does not include the new entry yet.
    pub(crate) fn segment_begins(&self, first: LogIndex) -> io::Result<()> {
        let segment_bytes =
            self.log.segments().iter().rfind(|it| it.sealed).map_or(0, |it| it.bytes);
        if !self.lock().is_checkpoint_due(segment_bytes) {
            return Ok(());
        }
        let start = self.log.log_start_at(first).map_err(io::Error::other)?;
        let Some(log_id) = log_id_before(&start) else { return Ok(()) };
        let (chain, end_offset) = (start.prev_chain, start.base_offset);
        let tracker = self.lock().tracker.clone();
        self.offer_checkpoint(Checkpoint { log_id, chain, end_offset, tracker, is_trusted: true });
        Ok(())
    }

    fn offer_checkpoint(&self, checkpoint: Checkpoint) {
        let mut state = self.lock();
        if state.checkpoints.len() == CHECKPOINTS_WAITING_MAX {
            state.checkpoints.remove(0);
        }
        state.checkpoints.push(checkpoint);
    }

    /// Whether a checkpoint can be written, because its entry is applied and durable.
    pub(crate) fn has_checkpoint_ready(&self) -> bool {
        let first = self.lock().checkpoints.first().map(Checkpoint::index);
        first.is_some_and(|index| index < self.checkpoint_end())
    }

    /// Takes the oldest checkpoint if it can be written.
    fn ready_checkpoint(&self) -> Option<Checkpoint> {
        let end = self.checkpoint_end();
        let mut state = self.lock();
        let is_ready = state.checkpoints.first().is_some_and(|waiting| waiting.index() < end);
        is_ready.then(|| state.checkpoints.remove(0))
    }

    /// Checkpoints before this index can be written. None can while a trim is pending, because a
    /// restart would not apply its entry again.
    fn checkpoint_end(&self) -> LogIndex {
        let end = self.durably_applied_end();
        let state = self.lock();
        if state.log_start_target > Some(state.trimmed_to) { LogIndex::ZERO } else { end }
    }

    /// Entries from here on are not applied or not durable.
    pub(crate) fn durably_applied_end(&self) -> LogIndex {
        let durable_end = self.log.durable_index().map_or(LogIndex::ZERO, LogIndex::next);
        self.progress.borrow().applied_end.min(durable_end)
    }

    /// Writes the checkpoints that are ready to the disk.
    pub(crate) fn save_checkpoints(&self) -> io::Result<()> {
        // The maintenance may still be writing when the replica is closed.
        let _one = lock(&self.snapshot_end);
        let (disk, owner) = (&*self.env.disk, self.log.identity());
        while let Some(checkpoint) = self.ready_checkpoint() {
            checkpoints::save(disk, &self.dir, owner, &checkpoint, &self.log.segments())?;
        }
        Ok(())
    }

    /// Writes a checkpoint at the log's end if everything is applied, so that the next start does
    /// not scan the log. Called for a clean shutdown. Writes to the disk.
    pub(crate) fn save_final_checkpoint(&self) -> io::Result<()> {
        if self.machine.is_some() {
            return Ok(());
        }
        let end = self.if_all_applied(|| (self.log.end_index(), self.lock().tracker.clone()));
        if let Some((end, tracker)) = end
            && let Some(last) = end.prev()
            && last >= self.log.replay_start().first_index
        {
            let header = self.log.header_at(last).map_err(io::Error::other)?;
            self.offer_checkpoint(Checkpoint::at(&header, tracker));
        }
        self.save_checkpoints()
    }

    /// Returns why the replica needs repair, if it does: Raft could not read the log, or its leader
    /// found that acknowledged entries are missing.
    pub(crate) fn damage(&self) -> Option<String> {
        self.lock().damage.clone()
    }

    /// Records why the replica needs repair. Only the first reason is kept.
    pub(crate) fn note_damage(&self, what: &dyn std::fmt::Display) {
        self.lock().damage.get_or_insert_with(|| what.to_string());
    }

    /// Records that the replica needs repair, if the error means that its log is damaged.
    pub(crate) fn note_if_corrupt(&self, error: &LogError) {
        if error.kind() == ErrorKind::Corrupt {
            self.note_damage(error);
        }
    }

    /// Whether an entry is in the log, or was committed and trimmed.
    pub(crate) fn has(&self, id: &LogId) -> bool {
        let index = LogIndex::new(id.index);
        if index < self.log.start().first_index || index >= self.log.end_index() {
            return index < self.log.end_index();
        }
        let terms = self.log.terms();
        let term = terms.iter().rev().find(|(_, first)| *first <= index).map(|(term, _)| *term);
        term == Some(term_of(id))
    }

    /// Reports an event to the witness of a simulation, which checks that the replica keeps its
    /// promises.
    pub(crate) fn report(&self, event: ReplicaEvent) {
        witness::report(&self.group, self.id, event);
    }

    fn tell_opened(&self) {
        let vote = self.hard_state.get(self.group, self.id);
        self.report(ReplicaEvent::Opened {
            node: self.node,
            start: self.log.start().first_index,
            end: self.log.end_index(),
            terms: self.log.terms(),
            vote: vote.map_or(Term::ZERO, |vote| Term::new(vote.leader_id.term)),
        });
    }

    /// Converts a log error for openraft. Stops the node if the log cannot be written any more.
    pub(crate) fn io_error(&self, error: LogError) -> io::Error {
        // Raft's readers outlast its shutdown, and may find that the replica's files are removed.
        let is_removed = self.is_closing.load(Ordering::Relaxed)
            && matches!(&error, LogError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound);
        if matches!(error, LogError::Poisoned | LogError::Io { .. }) && !is_removed {
            let group = self.group;
            self.fail_stop.fail_after(&format!("the log of {group} cannot be written"), &error);
        }
        self.note_if_corrupt(&error);
        if matches!(error, LogError::Full) {
            return io::Error::new(io::ErrorKind::StorageFull, error);
        }
        io::Error::other(error)
    }

    /// Runs an operation that writes to the disk, and repeats it while the disk is full. An error
    /// would make Raft stop the replica.
    pub(crate) async fn write_when_room<T: Send + 'static>(
        &self,
        name: &'static str,
        work: impl Fn() -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<T> {
        let work = Arc::new(work);
        loop {
            let working = Arc::clone(&work);
            match self.env.tasks.blocking(name, move || working()).await {
                Err(error) if self.is_closing.load(Ordering::Relaxed) => return Err(error),
                Err(error) if is_full(&error) && self.log.is_usable() => {
                    tracing::warn!(group = %self.group, name, "waiting for room on the disk");
                    tokio::time::sleep(limits::NO_ROOM_WAIT).await;
                }
                done => return done,
            }
        }
    }

    /// Closes the log. Stops the node if the disk fails, but not if it is only full.
    pub(crate) fn close_log(&self) -> io::Result<()> {
        self.log.close().map_err(|error| match &error {
            LogError::Io { source, .. } if !is_full(source) => self.io_error(error),
            _ => io::Error::other(error),
        })
    }

    /// Stops the node, unless the log has only been closed before the disk had room for its frames.
    pub(crate) fn sync_failed(&self, error: &io::Error) {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        if !(self.is_closing.load(Ordering::Relaxed) && matches!(cause, Some(LogError::Poisoned))) {
            self.fail_stop.fail_after(&format!("could not sync the log of {}", self.group), error);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(poisoned)
    }
}
