//! Opens a replica: recovers its log, checks it against its vote, and starts Raft.

use std::sync::{Arc, RwLock};

use duramen_env::Boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::{Log, LogError, LogIdentity, LogOptions, OpenError};
use duramen_types::{ErrorKind, ReplicaId, Term};
use openraft::Raft;

use super::error::is_corrupt;
use super::sync::LogSync;
use super::{GroupOpenError, GroupSpec, RaftHost};
use crate::group::RaftGroup;
use crate::group_commit::GroupCommit;
use crate::machine::Machine;
use crate::network::GroupNetworkFactory;
use crate::replica::{Replica, ReplicaParts};
use crate::state_machine::StateMachine;
use crate::store::LogStore;
use crate::types::GroupId;
use crate::version::is_newer;
use crate::{config, limits};

/// Returns the term of a log's last entry. If the log is empty, this is the last entry before its
/// start.
fn last_term(log: &Log) -> Result<Term, LogError> {
    let start = log.start();
    match log.end_index().prev() {
        Some(last) if last >= start.first_index => log.header_at(last).map(|header| header.term),
        _ => Ok(start.prev_term.unwrap_or(Term::ZERO)),
    }
}

impl RaftHost {
    /// Opens an existing replica and starts it.
    ///
    /// # Errors
    /// [`GroupOpenError`]; the replica is not started.
    pub fn open_group(&self, spec: GroupSpec) -> Boxed<'_, Result<Arc<RaftGroup>, GroupOpenError>> {
        Box::pin(self.start_group(spec))
    }

    async fn start_group(&self, spec: GroupSpec) -> Result<Arc<RaftGroup>, GroupOpenError> {
        let id = spec.id;
        let io = |action| {
            move |source: Box<dyn std::error::Error + Send + Sync>| GroupOpenError::Io {
                group: id,
                action,
                source,
            }
        };
        let log = self.open_log(id, spec.replica, spec.log).await?;
        self.check_vote(id, spec.replica, &log)?;
        let is_partition = spec.machine.is_none();
        let mut parts = self.parts(id, spec.replica, log, spec.machine);
        if let Some(entries) = spec.snapshot_entries {
            parts.snapshot_entries = entries;
        }
        let opening = move || Replica::open(parts);
        let opened = self.env.tasks.blocking("replica-open", opening).await;
        let (replica, applied) = opened.map_err(|error| {
            let path = self.replica_dir(id, spec.replica);
            if is_newer(&error) {
                return GroupOpenError::Newer { group: id, path, source: Box::new(error) };
            }
            if is_corrupt(&error) {
                return GroupOpenError::Unreadable { group: id, path, source: Box::new(error) };
            }
            io("open")(Box::new(error))
        })?;
        let replica = Arc::new(replica);
        let members = Arc::new(RwLock::new(spec.members));
        let network = GroupNetworkFactory::new(
            Arc::clone(&self.links),
            Arc::clone(&replica),
            Arc::clone(&members),
        );
        let acknowledged = network.acknowledged();
        let config = match spec.snapshot_entries {
            _ if is_partition => Arc::clone(&self.partition_config),
            None => Arc::clone(&self.state_machine_config),
            Some(entries) => {
                config::state_machine(entries).map_err(|error| io("configure")(Box::new(error)))?
            }
        };
        let raft = Raft::new(
            spec.replica.get(),
            config,
            network,
            LogStore::new(Arc::clone(&replica)),
            Machine::new(Arc::clone(&replica), applied),
        );
        let raft = raft.await.map_err(|error| match replica.damage() {
            Some(damage) => {
                let path = self.replica_dir(id, spec.replica);
                GroupOpenError::Unreadable { group: id, path, source: damage.into() }
            }
            None => io("start")(Box::new(error)),
        })?;
        let (condition, links) = (self.condition.subscribe(), Arc::clone(&self.links));
        let group =
            Arc::new(RaftGroup::new(replica, raft, members, acknowledged, condition, links));
        group.start(Arc::clone(&self.upkeep));
        self.groups.insert(Arc::clone(&group));
        if is_partition {
            self.finish_purge(&group).await;
        }
        Ok(group)
    }

    /// Checks that the replica's vote was not lost. A vote is durable before any entry of its term
    /// is appended.
    fn check_vote(
        &self,
        group: GroupId,
        replica: ReplicaId,
        log: &Log,
    ) -> Result<(), GroupOpenError> {
        let io = |action, source| GroupOpenError::Io { group, action, source };
        let term = last_term(log).map_err(|error| io("read the log of", Box::new(error)))?;
        let vote = self.hard_state.get(group, replica);
        if vote.is_none_or(|vote| vote.leader_id.term < term.get())
            && term > Term::ZERO
            && !is_planted(Planted::ForgetVote)
        {
            let given_up = self.hard_state.give_up();
            given_up.map_err(|error| io("move aside the votes for", Box::new(error)))?;
            // The metadata group is opened first, and its caller can give the node a new identity
            // at once.
            if group != GroupId::Metadata {
                let reason = format!("a vote of {group} is lost: no vote here can be trusted");
                self.fail_stop.fail(reason);
            }
            return Err(GroupOpenError::VoteLost { group, term });
        }
        Ok(())
    }

    /// Finishes a partition's purge, if a crash interrupted it after its snapshot was written.
    async fn finish_purge(&self, group: &RaftGroup) {
        let Ok(Some(snapshot)) = group.replica.current_snapshot().await else {
            return;
        };
        if snapshot.end_index() > group.replica.log.start().first_index
            && let Some(last) = snapshot.end_index().prev()
            && group.raft().trigger().purge_log(last.get()).await.is_err()
        {
            tracing::warn!(group = %group.id(), "the group stopped while it was opened");
        }
    }

    pub(super) async fn open_log(
        &self,
        group: GroupId,
        replica: ReplicaId,
        options: LogOptions,
    ) -> Result<Arc<Log>, GroupOpenError> {
        self.env.tasks.blocking("log-open", self.log_opener(group, replica, options)).await
    }

    /// Returns the blocking work that opens a log and adds its frames from the journal.
    fn log_opener(
        &self,
        group: GroupId,
        replica: ReplicaId,
        options: LogOptions,
    ) -> impl FnOnce() -> Result<Arc<Log>, GroupOpenError> + use<> {
        let (env, path) = (self.env.clone(), self.replica_dir(group, replica));
        let identity = self.log_identity(replica);
        let (journal, fail_stop) = (Arc::clone(&self.journal), self.fail_stop.clone());
        let memory = Arc::clone(&self.groups.memory);
        move || {
            journal.close_log(replica);
            let opened = Log::open(&env.disk, &env.random, &path, identity, options);
            let (log, recovery) = opened.map_err(|source| match source {
                newer if newer.is_newer() => {
                    GroupOpenError::Newer { group, path: path.clone(), source: Box::new(newer) }
                }
                // An I/O error does not prove that the log is damaged.
                OpenError::Io { .. } => GroupOpenError::Io {
                    group,
                    action: "read the log of",
                    source: Box::new(source),
                },
                _ => GroupOpenError::Lost { group, path: path.clone(), source: Box::new(source) },
            })?;
            if log.is_damaged() && !is_planted(Planted::VoteWhenDamaged) {
                return Err(GroupOpenError::Damaged { group, path, ranges: recovery.damaged });
            }
            if let Some(torn) = &recovery.torn {
                tracing::info!(%group, ?torn, "truncated a torn write at the end of the log");
            }
            log.set_memory(memory);
            log.on_failure(move |error| {
                fail_stop.fail_after(&format!("the log of {group} cannot be written"), error);
            });
            match journal.replay(&log) {
                Ok(()) => Ok(log),
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    Err(GroupOpenError::Unreadable { group, path, source: Box::new(error) })
                }
                Err(error) => {
                    Err(GroupOpenError::Io { group, action: "open", source: Box::new(error) })
                }
            }
        }
    }

    pub(super) fn log_identity(&self, replica: ReplicaId) -> LogIdentity {
        LogIdentity { cluster: self.local.origin, replica }
    }

    pub(super) fn parts(
        &self,
        group: GroupId,
        id: ReplicaId,
        log: Arc<Log>,
        machine: Option<Box<dyn StateMachine>>,
    ) -> ReplicaParts {
        let (clock, times) = (Arc::clone(&self.env.clock), Arc::clone(&self.sync_times));
        let journal = (group != GroupId::Metadata).then(|| Arc::clone(&self.journal));
        let sync = LogSync { log: Arc::clone(&log), clock, times, journal };
        let tasks = self.env.tasks.clone();
        let commit = GroupCommit::new("log-sync", tasks, Arc::clone(&self.syncs), sync);
        commit.report_to(&self.sync_watch);
        ReplicaParts {
            env: self.env.clone(),
            group,
            id,
            node: self.local.node,
            dir: self.replica_dir(group, id),
            log,
            hard_state: Arc::clone(&self.hard_state),
            commit,
            machine,
            level: self.level.clone(),
            time: self.time.clone(),
            snapshot_entries: limits::SNAPSHOT_AFTER_ENTRIES,
            fail_stop: self.fail_stop.clone(),
            woken: Arc::clone(&self.groups.woken),
        }
    }
}
