//! Reads and rewrites the replicas of a stopped node, after their groups have lost the majority.
//!
//! The changes bypass Raft. They are safe only if the group's other replicas can never reach this
//! one again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::{Env, Scale};
use duramen_log::{FrameKind, Journal, LogOptions, LogStart, NewFrame};
use duramen_types::{LogIndex, MetadataIndex, Offset, ReplicaId, Term, Timestamp};
use openraft::vote::leader_id_std::LeaderId;

use super::error::is_corrupt;
use super::journal::JournalUse;
use super::{GroupOpenError, HostError, RaftHost};
use crate::membership::GroupMembers;
use crate::replica::Replica;
use crate::state_machine::StateMachine;
use crate::types::{GroupId, Membership, SnapshotFile, StoredMembership, Vote, log_id};
use crate::version::is_newer;
use crate::{FailStop, NodeIdentity, entry, limits, store, wire};

/// The state of a replica after its last entry, committed or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The term and index of the last entry; `None` if there never was one.
    pub last: Option<(Term, LogIndex)>,
    /// The log end offset.
    pub offset: Offset,
    /// The append time of the last entry.
    pub append_time: Timestamp,
    /// The voters. There are two sets while they change.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// Whether the group has learners.
    pub has_learners: bool,
}

/// A replica that is open without Raft. All of its methods block on the disk.
pub struct OfflineReplica {
    replica: Replica,
    /// A snapshot beyond the log's end, whose installation was interrupted.
    ahead: Option<SnapshotFile>,
}

impl std::fmt::Debug for OfflineReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OfflineReplica").field("id", &self.replica.id).finish_non_exhaustive()
    }
}

impl RaftHost {
    /// Opens a replica without starting it. A state machine receives all commands of the log,
    /// because any of them may have been acknowledged.
    ///
    /// # Errors
    /// The same as [`RaftHost::open_group`].
    pub async fn open_offline(
        &self,
        (group, id): (GroupId, ReplicaId),
        options: LogOptions,
        machine: Option<Box<dyn StateMachine>>,
    ) -> Result<OfflineReplica, GroupOpenError> {
        let log = self.open_log(group, id, options).await?;
        let opened = Replica::open(self.parts(group, id, log, machine));
        let opened = opened.and_then(|(replica, applied)| {
            apply_from(&replica, applied.end_index())?;
            let ahead = replica.snapshot()?.filter(|it| it.end_index() > replica.log.end_index());
            Ok(OfflineReplica { replica, ahead })
        });
        opened.map_err(|error| {
            if is_corrupt(&error) && !is_newer(&error) {
                let path = self.replica_dir(group, id);
                return GroupOpenError::Unreadable { group, path, source: Box::new(error) };
            }
            GroupOpenError::Io { group, action: "open", source: Box::new(error) }
        })
    }

    /// Like [`RaftHost::open`], but accepts a damaged or missing journal. Also returns whether that
    /// was the case, so that any partition may lack its last entries.
    ///
    /// # Errors
    /// [`HostError`].
    pub fn open_for_recovery(
        env: &Env,
        dir: &Path,
        local: NodeIdentity,
        fail_stop: FailStop,
    ) -> Result<(Arc<Self>, bool), HostError> {
        match Self::open(env, dir, local, fail_stop.clone()) {
            Err(HostError::Journal(error)) if error.is_loss() => Ok((
                Self::open_with(env, dir, local, fail_stop, JournalUse::Salvage, Scale::FULL)?,
                true,
            )),
            opened => Ok((opened?, false)),
        }
    }

    /// Moves a journal that [`RaftHost::open_for_recovery`] could not read to a directory, durably.
    ///
    /// # Errors
    /// The disk's error.
    pub fn give_up_journal(&self, aside: &Path) -> io::Result<()> {
        let disk = &self.env.disk;
        if disk.exists(&self.dir.join(Journal::FILE))? {
            disk.rename(&self.dir.join(Journal::FILE), &aside.join(Journal::FILE))?;
            disk.sync_dir(aside)?;
        }
        Journal::remove(&**disk, &self.dir)?;
        self.hard_state.mark_journal(false)
    }
}

fn apply_from(replica: &Replica, mut next: LogIndex) -> io::Result<()> {
    let Some(machine) = &replica.machine else { return Ok(()) };
    let end = replica.log.end_index();
    while next < end {
        let frames = replica.log.read(next, end, limits::APPEND_BYTES_MAX);
        for frame in frames.map_err(io::Error::other)? {
            if frame.header.kind == FrameKind::Internal(entry::COMMAND) {
                lock(machine).apply(MetadataIndex::new(frame.header.index.get()), &frame.payload);
            }
            next = frame.header.index.next();
        }
    }
    replica.fail_stop.check()
}

impl OfflineReplica {
    /// Closes the replica and returns where its log ends.
    ///
    /// # Errors
    /// The disk's error.
    pub fn close(self) -> io::Result<LogEnd> {
        let log = &self.replica.log;
        let (last, offset, append_time, stored) = match self.ahead {
            Some(it) => {
                let last = it.end_index().prev().map(|index| (it.leader_term(), index));
                (last, it.next_offset, it.append_time, it.membership)
            }
            None => {
                let stored = self.replica.lock_tracker(|tracker| tracker.membership.clone());
                (log.last(), log.end_offset(), log.last_append_time(), stored)
            }
        };
        log.close().map_err(io::Error::other)?;
        let sets = stored.membership().get_joint_config().iter();
        let voters = sets.map(|set| set.iter().copied().map(ReplicaId::new).collect()).collect();
        let has_learners = stored.membership().non_write_voter_ids().next().is_some();
        Ok(LogEnd { last, offset, append_time, voters, has_learners })
    }

    /// Appends commands, and makes this replica the only voter of its group. At its next start it
    /// commits its whole log. `term` must be at least that of the last entry. The result is durable,
    /// and the call can be repeated.
    ///
    /// # Errors
    /// The disk's error.
    pub async fn continue_alone(self, term: Term, commands: Vec<Bytes>) -> io::Result<()> {
        let Replica { log, id, node, .. } = &self.replica;
        self.vote_after(term).await?;
        if let Some(snapshot) = &self.ahead {
            store::reset(&self.replica, snapshot)?;
        }
        let alone = membership(&GroupMembers { voters: [*id].into(), ..GroupMembers::default() })?;
        let commands = commands.into_iter().map(|command| (entry::COMMAND, command));
        for (kind, payload) in
            commands.chain([(entry::MEMBERSHIP, wire::encode_membership(&alone))])
        {
            let frame = NewFrame {
                kind: FrameKind::Internal(kind),
                term,
                leader: *node,
                index: log.end_index(),
                records: 0,
                append_time: log.last_append_time(),
                max_timestamp: Timestamp::MIN,
                payload,
            };
            log.append(&[frame]).map_err(io::Error::other)?;
        }
        log.close().map_err(io::Error::other)
    }

    /// Gives the empty replica of a state machine a snapshot, durably. All members must get the same
    /// one.
    ///
    /// # Errors
    /// The disk's error.
    pub async fn start_from(
        self,
        (term, index): (Term, LogIndex),
        members: &GroupMembers,
        state: Bytes,
    ) -> io::Result<()> {
        self.vote_after(term).await?;
        let last_log_id = Some(log_id(term, index));
        let snapshot = SnapshotFile {
            last_log_id,
            membership: StoredMembership::new(last_log_id, membership(members)?),
            chain: crc32fast::hash(&state).into(),
            ..SnapshotFile::of_log_start(&LogStart::origin()).map_err(io::Error::other)?
        };
        self.replica.save_snapshot(&snapshot, &state.into())?;
        store::reset(&self.replica, &snapshot)?;
        self.replica.log.close().map_err(io::Error::other)
    }

    /// Saves a vote for a later term, so that no leader writes further entries in `term`.
    async fn vote_after(&self, term: Term) -> io::Result<()> {
        let Replica { hard_state, group, id, .. } = &self.replica;
        let voted = hard_state.get(*group, *id).map_or(0, |vote| vote.leader_id.term);
        let term = voted.max(term.get()).saturating_add(1);
        let vote = Vote { leader_id: LeaderId { term, voted_for: id.get() }, committed: false };
        hard_state.save(*group, *id, vote).await
    }
}

fn membership(members: &GroupMembers) -> io::Result<Membership> {
    let voters = members.voters.iter().map(|id| id.get()).collect();
    let all = members.voters.union(&members.learners).map(|id| (id.get(), ()));
    Membership::new(vec![voters], all.collect::<BTreeMap<_, _>>()).map_err(io::Error::other)
}
