//! openraft's state machine. For partitions, it only moves the high watermark. For other groups, it
//! applies commands.
//!
//! Applying a committed entry has the same outcome on every replica, or stops the node.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::{Frame, FrameKind};
use duramen_partition::kinds;
use duramen_partition::tier::Change;
use duramen_types::{LogIndex, MetadataIndex};
use futures::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use crate::entry;
use crate::limits;
use crate::liveness::Mark;
use crate::replica::Replica;
use crate::snapshot::Growth;
use crate::state_machine::StateImage;
use crate::store;
use crate::types::{
    Applied, LogId, Snapshot, SnapshotFile, SnapshotMeta, StoredMembership, TypeConfig, log_id,
};
use crate::version::NewerVersion;

/// The state machine of one replica, as openraft sees it.
pub(crate) struct Machine {
    replica: Arc<Replica>,
    /// The last applied entry, in the form of a snapshot without a state.
    at: SnapshotFile,
    growth: Growth,
}

impl Machine {
    /// Creates the state machine with the last applied entry that `Replica::open` returned.
    pub(crate) fn new(replica: Arc<Replica>, at: SnapshotFile) -> Self {
        Self { replica, at, growth: Growth::default() }
    }

    /// Executes a command. A large one keeps a processor busy for milliseconds, which would delay
    /// the heartbeats of all groups on an async thread.
    async fn execute(&self, index: MetadataIndex, command: &Bytes) -> Bytes {
        let Some(machine) = &self.replica.machine else { return Bytes::new() };
        if command.len() <= limits::APPLIED_IN_PLACE_BYTES
            && let Some(outcome) = lock(machine).apply_if_quick(index, command)
        {
            return outcome;
        }
        let (replica, command) = (Arc::clone(&self.replica), command.clone());
        let executing =
            move || replica.machine.as_ref().map(|machine| lock(machine).apply(index, &command));
        let outcome = self.replica.env.tasks.blocking("command-apply", executing).await;
        outcome.unwrap_or_default()
    }

    /// Applies an entry. `outcome` is the outcome of its command, if it contains one.
    fn apply_one(&mut self, entry: &crate::types::Entry, outcome: Bytes) -> io::Result<Applied> {
        let frame = entry.frame.as_ref().ok_or_else(|| io::Error::other("entry without frame"))?;
        let header = &frame.header;
        let index = MetadataIndex::new(header.index.get());
        self.at.last_log_id = Some(entry.log_id);
        self.at.next_offset = header.end_offset();
        self.at.chain = header.chain;
        self.at.append_time = header.append_time;
        self.growth.entries += 1;
        self.growth.bytes += frame.payload.len() as u64;
        match header.kind {
            FrameKind::Internal(entry::MEMBERSHIP) => {
                if let crate::types::LogPayload::Membership(membership) = &entry.payload {
                    let id = log_id(header.term, header.index);
                    self.at.membership = StoredMembership::new(Some(id), membership.clone());
                }
            }
            FrameKind::Internal(entry::LOG_START) => {
                if let Some(target) = kinds::decode_log_start(&frame.payload) {
                    self.move_log_start(frame, target);
                }
            }
            FrameKind::Internal(entry::TIER) => {
                if let Some(Change::Trim(_, target, _)) = Change::decode(&frame.payload) {
                    self.move_log_start(frame, target);
                }
            }
            FrameKind::Data
            | FrameKind::Internal(
                entry::BLANK
                | entry::COMMAND
                | entry::REJECTED
                | entry::LEDGER
                | entry::RESTORED
                | entry::COMPACT
                | entry::TRANSACTION,
            ) => {}
            FrameKind::Internal(kind) => {
                return Err(self.replica.bad_entry(NewerVersion::of_entry(kind).into()));
            }
            FrameKind::Gap { .. } => return Err(io::Error::other("a removed entry was applied")),
        }
        let (base_offset, append_time) = (header.base_offset, header.append_time);
        let rejected = header.kind == FrameKind::Internal(entry::REJECTED);
        Ok(Applied { base_offset, append_time, outcome, rejected, index })
    }

    fn move_log_start(&self, frame: &Frame, target: LogIndex) {
        if target > self.replica.log.start().first_index && target <= frame.header.index {
            self.replica.set_log_start_target(target);
        }
    }

    fn publish(&self, last: &Frame) {
        let header = &last.header;
        if let Some(machine) = &self.replica.machine {
            lock(machine).advanced(MetadataIndex::new(header.index.get()));
        }
        let (stable, tier) = self.replica.lock_tracker(|it| {
            (
                it.partition.advance(header.end_offset()),
                it.partition.advance_tier(header.index.next()),
            )
        });
        let stable =
            if is_planted(Planted::IgnoreOpenTransactions) { header.end_offset() } else { stable };
        self.replica.progress.send_modify(|progress| {
            progress.applied_end = header.index.next();
            progress.last_stable_offset = progress.last_stable_offset.max(stable);
            progress.high_watermark = progress.high_watermark.max(header.end_offset());
            progress.leader_term = header.term;
            progress.set_stored(progress.local_start_offset, tier);
        });
        self.replica.liveness.attention.mark(Mark::Changed);
        if self.replica.has_checkpoint_ready() || self.replica.note_growth(self.growth) {
            self.replica.wake.notify_one();
        }
    }

    fn builder(&mut self) -> SnapshotBuilder {
        self.growth = Growth::default();
        // The state is captured now, so that it matches the last applied entry. It is written on
        // another thread.
        let state = self.replica.machine.as_ref().map(|machine| lock(machine).snapshot());
        SnapshotBuilder { replica: Arc::clone(&self.replica), at: self.at.clone(), state }
    }
}

/// openraft drops it when the replica has stopped.
impl Drop for Machine {
    fn drop(&mut self) {
        self.replica.liveness.attention.mark(Mark::Check);
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.at.last_log_id, self.at.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut last: Option<Frame> = None;
        let mut answers = Vec::new();
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let index = entry.log_id.index;
            let is_new = self.at.last_log_id.is_none_or(|last| last.index < index);
            assert!(is_new, "entry {index} is applied twice or out of order");
            let command = entry.frame.as_ref();
            let command =
                command.filter(|frame| frame.header.kind == FrameKind::Internal(entry::COMMAND));
            let outcome = match command {
                Some(Frame { header, payload }) => {
                    let outcome =
                        self.execute(MetadataIndex::new(header.index.get()), payload).await;
                    // No snapshot may include a command that the state machine could not execute.
                    self.replica.fail_stop.check()?;
                    outcome
                }
                None => Bytes::new(),
            };
            let applied = self.apply_one(&entry, outcome)?;
            if let Some(responder) = responder {
                answers.push((responder, applied));
            }
            last = entry.frame.or(last);
        }
        if let Some(last) = last {
            self.publish(&last);
        }
        // The responses follow the high watermark, so that clients can fetch acknowledged records
        // at once.
        for (responder, applied) in answers {
            responder.send(applied);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SnapshotBuilder> {
        Some(self.builder())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.builder()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        if snapshot.last_log_id != meta.last_log_id {
            return Err(io::Error::other("the snapshot does not match its metadata"));
        }
        let at = SnapshotFile { state: Bytes::new(), ..snapshot.clone() };
        let replica = Arc::clone(&self.replica);
        let installing = move || install(&replica, &snapshot);
        self.replica.write_when_room("snapshot-install", installing).await?;
        self.at = at;
        self.replica.liveness.attention.mark(Mark::Changed);
        self.growth = Growth::default();
        let tier = self.replica.lock_tracker(|it| it.partition.advance_tier(self.at.end_index()));
        self.replica.progress.send_modify(|progress| {
            progress.applied_end = self.at.end_index();
            progress.set_stored(progress.local_start_offset, tier);
            progress.leader_term = self.at.leader_term();
        });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.replica.current_snapshot().await?.map(SnapshotFile::into_raft))
    }
}

/// Stores a received snapshot and moves the log's start to it.
fn install(replica: &Replica, snapshot: &SnapshotFile) -> io::Result<()> {
    if let Some(machine) = &replica.machine {
        lock(machine).restore(&snapshot.state).map_err(io::Error::other)?;
        let last = snapshot.end_index().prev().unwrap_or_default();
        lock(machine).advanced(MetadataIndex::new(last.get()));
    }
    let is_ahead = replica.log.end_index() < snapshot.end_index();
    if !snapshot.keeps_records {
        replica.save_snapshot(snapshot, &snapshot.state.clone().into())?;
        if is_ahead {
            return store::reset(replica, snapshot);
        }
    } else if is_ahead {
        replica.log_inbox.install(replica, snapshot)?;
    } else {
        replica.log.sync().map_err(|error| replica.io_error(error))?;
    }
    // The log keeps its entries beyond the snapshot. openraft purges the others.
    let stable = replica.lock_tracker(|it| it.partition.advance(snapshot.next_offset));
    replica.progress.send_modify(|progress| {
        progress.high_watermark = progress.high_watermark.max(snapshot.next_offset);
        progress.last_stable_offset = progress.last_stable_offset.max(stable);
    });
    Ok(())
}

/// Builds one snapshot.
#[derive(Clone)]
pub(crate) struct SnapshotBuilder {
    replica: Arc<Replica>,
    at: SnapshotFile,
    state: Option<StateImage>,
}

impl SnapshotBuilder {
    /// Writes a snapshot. The state of a state machine is only written to the file, and openraft
    /// reads it when it needs it.
    fn build(&self) -> io::Result<SnapshotFile> {
        let replica = &self.replica;
        if let Some(state) = &self.state {
            replica.save_snapshot(&self.at, state)?;
            return Ok(self.at.clone());
        }
        let Some(target) = replica.snapshot_target() else {
            return replica.snapshot_at(replica.purged_end(), None);
        };
        let snapshot = replica.snapshot_at(target, None)?;
        // Otherwise, nothing is deleted until the log has stored the state as its replay start.
        if !snapshot.keeps_records {
            replica.save_snapshot(&snapshot, &snapshot.state.clone().into())?;
        }
        Ok(snapshot)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let builder = self.clone();
        let building = move || builder.build();
        let snapshot = self.replica.write_when_room("snapshot-build", building).await?;
        // Keeps streams to unreachable members from delaying the trim that follows.
        self.replica.liveness.attention.mark(Mark::Used);
        Ok(snapshot.into_raft())
    }
}
