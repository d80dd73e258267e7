//! Creates the logs of new replicas, and their first entry if no leader has sent it.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use duramen_env::Env;
use duramen_log::{FrameKind, Log, LogIdentity, LogOptions, NewFrame, OpenError};
use duramen_types::{LogIndex, NodeId, ReplicaId, Term, Timestamp};

use super::{GroupOpenError, RaftHost};
use crate::types::{GroupId, Membership};
use crate::version::is_newer;
use crate::{entry, wire};

/// The entry that founds a partition's group. It is the same whichever replica writes it.
#[derive(Clone, Debug)]
pub struct FirstEntry {
    /// The first voters.
    pub voters: BTreeSet<ReplicaId>,
    /// The node that the entry names as its leader.
    pub leader: NodeId,
    /// Its append time.
    pub append_time: Timestamp,
}

struct NewLog {
    group: GroupId,
    path: PathBuf,
    identity: LogIdentity,
    options: LogOptions,
    has_voted: bool,
}

impl RaftHost {
    /// Creates the empty log of a new replica. The log is durable when this returns. An existing
    /// log is kept, but leftovers of an interrupted attempt are removed.
    ///
    /// # Errors
    /// [`GroupOpenError::Newer`] or [`GroupOpenError::Io`], the latter also if the replica has
    /// voted before but its log cannot be opened: such a replica must not be re-created.
    pub async fn create_replica(
        &self,
        id: GroupId,
        replica: ReplicaId,
        options: LogOptions,
    ) -> Result<(), GroupOpenError> {
        self.create_replicas([(id, replica, options)]).await.into_iter().collect()
    }

    /// Like [`Self::create_replica`] for several replicas, which share a thread and the sync of their
    /// parent directory. Returns a result for each.
    pub async fn create_replicas(
        &self,
        replicas: impl IntoIterator<Item = (GroupId, ReplicaId, LogOptions)>,
    ) -> Vec<Result<(), GroupOpenError>> {
        let logs = Vec::from_iter(replicas.into_iter().map(|(group, replica, options)| NewLog {
            group,
            path: self.replica_dir(group, replica),
            identity: self.log_identity(replica),
            options,
            has_voted: self.hard_state.get(group, replica).is_some(),
        }));
        let env = self.env.clone();
        self.env.tasks.blocking("replica-create", move || create_all(&env, &logs)).await
    }

    /// Gives a closed replica the first entry of its group, durably, unless it has an entry.
    /// [`Self::initialize`] cannot do that once the replica has voted.
    ///
    /// # Errors
    /// The same as [`Self::open_group`].
    pub async fn write_first_entry(
        &self,
        group: GroupId,
        replica: ReplicaId,
        options: LogOptions,
        first: &FirstEntry,
    ) -> Result<(), GroupOpenError> {
        let voters: BTreeSet<u64> = first.voters.iter().map(|id| id.get()).collect();
        let frame = NewFrame {
            kind: FrameKind::Internal(entry::MEMBERSHIP),
            term: Term::ZERO,
            leader: first.leader,
            index: LogIndex::ZERO,
            records: 0,
            append_time: first.append_time,
            max_timestamp: Timestamp::MIN,
            payload: wire::encode_membership(&Membership::from(voters)),
        };
        let log = self.open_log(group, replica, options).await?;
        let writing = move || {
            if log.end_index() == LogIndex::ZERO {
                log.append(&[frame])?;
            }
            log.close()
        };
        let written = self.env.tasks.blocking("first-entry", writing).await;
        written.map_err(|error| GroupOpenError::Io {
            group,
            action: "found",
            source: Box::new(error),
        })
    }
}

fn create_all(env: &Env, logs: &[NewLog]) -> Vec<Result<(), GroupOpenError>> {
    let prepared = Vec::from_iter(logs.iter().map(|log| log.prepare(env)));
    let parents = BTreeSet::from_iter(logs.iter().filter_map(|log| log.path.parent()));
    let synced = parents.into_iter().try_for_each(|parent| env.disk.sync_dir(parent));
    let create = |log: &NewLog, is_needed: io::Result<bool>| {
        if is_needed? {
            synced.as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()))?;
            // A new log is durable and marked as closed.
            Log::create_in(&env.disk, &env.random, &log.path, log.identity, log.options)
                .map_err(io::Error::other)?;
        }
        Ok(())
    };
    logs.iter()
        .zip(prepared)
        .map(|(log, is_needed)| create(log, is_needed).map_err(|error| log.failed(error)))
        .collect()
}

impl NewLog {
    /// Creates the empty directory. Returns `false` if an earlier attempt has completed the log.
    fn prepare(&self, env: &Env) -> io::Result<bool> {
        let path = &self.path;
        if env.disk.exists(path)? {
            match Log::open(&env.disk, &env.random, path, self.identity, self.options) {
                Ok((log, _)) => {
                    log.close().map_err(io::Error::other)?;
                    return Ok(false);
                }
                Err(error @ OpenError::Io { .. }) => return Err(io::Error::other(error)),
                Err(error) if error.is_newer() || self.has_voted => {
                    return Err(io::Error::other(error));
                }
                Err(_) => env.disk.remove_dir_all(path)?,
            }
        }
        env.disk.create_dir_all(path).map(|()| true)
    }

    fn failed(&self, error: io::Error) -> GroupOpenError {
        let (group, is_newer, source) = (self.group, is_newer(&error), Box::new(error));
        if is_newer {
            return GroupOpenError::Newer { group, path: self.path.clone(), source };
        }
        GroupOpenError::Io { group, action: "create", source }
    }
}
