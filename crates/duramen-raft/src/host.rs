//! All Raft groups of a node. Opens, closes and removes replicas, and connects them to other nodes.

mod changes;
mod error;
mod files;
mod offline;
mod stopping;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock};

use duramen_env::panics::{lock, poisoned};
use duramen_env::planted::{Planted, is_planted};
use duramen_env::{Boxed, Env, TaskHandle};
use duramen_log::{Log, LogError, LogIdentity, LogOptions, OpenError};
use duramen_types::{FeatureLevel, NodeId, ReplicaId, Term};
use futures::StreamExt as _;
use openraft::{Config, Raft};
use tokio::sync::{Semaphore, watch};
use tonic::service::Routes;

pub(crate) use self::changes::Changes;
pub use self::changes::SeenChanges;
use self::error::is_corrupt;
pub use self::error::{GroupOpenError, HostError};
use self::files::{PARTITIONS, has_replicas};
pub use self::offline::{LogEnd, OfflineReplica};
use self::sync::{LogSync, SyncTimes};
use crate::condition::NodeCondition;
use crate::fail_stop::FailStop;
use crate::group::RaftGroup;
use crate::group_commit::GroupCommit;
use crate::hard_state::{HardState, Owner};
use crate::level::ClusterLevel;
use crate::liveness::Mark;
use crate::machine::Machine;
use crate::network::service::{PeerHandler, PeerServer};
use crate::network::{GroupNetworkFactory, Links};
use crate::registry::RaftGroups;
use crate::replica::{Replica, ReplicaParts};
use crate::state_machine::StateMachine;
use crate::store::LogStore;
use crate::time::{Clocks, ClusterTime};
use crate::types::GroupId;
use crate::version::is_newer;
use crate::{DiskRoom, NodeIdentity, config, limits, ticker};

/// A replica to open.
pub struct GroupSpec {
    /// Its group.
    pub id: GroupId,
    /// Its incarnation.
    pub replica: ReplicaId,
    /// The node of each replica of the group.
    pub members: BTreeMap<ReplicaId, NodeId>,
    /// Options of its log.
    pub log: LogOptions,
    /// The state machine; `None` for partitions.
    pub machine: Option<Box<dyn StateMachine>>,
    /// Entries after which a snapshot is written; `None` for the default.
    pub snapshot_entries: Option<u64>,
}

impl std::fmt::Debug for GroupSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupSpec").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Returns the term of a log's last entry. If the log is empty, this is the last entry before its
/// start.
fn last_term(log: &Log) -> Result<Term, LogError> {
    let start = log.start();
    match log.end_index().prev() {
        Some(last) if last >= start.first_index => log.header_at(last).map(|header| header.term),
        _ => Ok(start.prev_term.unwrap_or(Term::ZERO)),
    }
}

/// All Raft groups of a node.
pub struct RaftHost {
    env: Env,
    dir: PathBuf,
    local: NodeIdentity,
    links: Arc<Links>,
    groups: Arc<RaftGroups>,
    hard_state: Arc<HardState>,
    syncs: Arc<Semaphore>,
    upkeep: Arc<Semaphore>,
    sync_times: Arc<SyncTimes>,
    condition: watch::Sender<NodeCondition>,
    level: ClusterLevel,
    time: ClusterTime,
    fail_stop: FailStop,
    partition_config: Arc<Config>,
    state_machine_config: Arc<Config>,
    ticker: Mutex<Option<TaskHandle<()>>>,
}

impl std::fmt::Debug for RaftHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftHost").field("local", &self.local).finish_non_exhaustive()
    }
}

impl RaftHost {
    /// Opens the votes of a data directory and starts the ticker. Reads the disk.
    ///
    /// # Errors
    /// [`HostError`]; the node must not start.
    pub fn open(
        env: &Env,
        dir: &Path,
        local: NodeIdentity,
        fail_stop: FailStop,
    ) -> Result<Arc<Self>, HostError> {
        let partitions = dir.join(PARTITIONS);
        let prepared = env.disk.create_dir_all(&partitions).and_then(|()| env.disk.sync_dir(dir));
        prepared.map_err(|source| HostError::Prepare { path: partitions, source })?;
        let has_replicas = has_replicas(env, dir)
            .map_err(|source| HostError::Prepare { path: dir.to_owned(), source })?;
        let owner = Owner { cluster: local.origin, node: local.node };
        let tasks = env.tasks.clone();
        let hard_state = HardState::open(&env.disk, dir, owner, has_replicas, tasks)?;
        let groups = Arc::new(RaftGroups::default());
        let links = Arc::new(Links::new(env, local));
        let ticking = ticker::run(Arc::clone(&groups), Arc::clone(&links));
        let ticker = env.tasks.critical("group-ticker", ticking);
        Ok(Arc::new(Self {
            env: env.clone(),
            dir: dir.into(),
            local,
            sync_times: Arc::default(),
            links,
            groups,
            hard_state: Arc::new(hard_state),
            syncs: Arc::new(Semaphore::new(limits::SYNCS_IN_PARALLEL)),
            upkeep: Arc::new(Semaphore::new(limits::UPKEEP_IN_PARALLEL)),
            condition: watch::Sender::default(),
            level: ClusterLevel::default(),
            time: ClusterTime::new(Arc::clone(&env.clock)),
            fail_stop,
            partition_config: config::partition()?,
            state_machine_config: config::state_machine(limits::SNAPSHOT_AFTER_ENTRIES)?,
            ticker: Mutex::new(Some(ticker)),
        }))
    }

    /// The peer service, for the listener that other nodes reach.
    #[must_use]
    pub fn peer_routes(&self, handler: Arc<dyn PeerHandler>) -> Routes {
        let (groups, condition) = (Arc::clone(&self.groups), self.condition.subscribe());
        PeerServer::routes(&self.env, self.local, groups, condition, handler)
    }

    /// The identity of this node.
    #[must_use]
    pub const fn identity(&self) -> &NodeIdentity {
        &self.local
    }

    /// Sets the address of a node's peer listener.
    pub fn set_node_address(&self, node: NodeId, address: &str) {
        self.links.set_address(node, address);
    }

    /// Closes the links to all nodes except `nodes`, the current nodes of the cluster.
    pub fn retain_nodes(&self, nodes: &BTreeSet<NodeId>) {
        self.links.retain(nodes);
    }

    /// Returns the address of a node's peer listener, if known.
    #[must_use]
    pub fn node_address(&self, node: NodeId) -> Option<String> {
        self.links.address(node)
    }

    /// Whether a node is currently reachable.
    #[must_use]
    pub fn is_node_up(&self, node: NodeId) -> bool {
        self.links.is_up(node)
    }

    /// The newest feature level that a node supports; `None` if it is not reachable.
    #[must_use]
    pub fn node_level(&self, node: NodeId) -> Option<FeatureLevel> {
        self.links.level(node)
    }

    /// The cluster's feature level.
    #[must_use]
    pub const fn cluster_level(&self) -> &ClusterLevel {
        &self.level
    }

    /// The cluster's time.
    #[must_use]
    pub const fn time(&self) -> &ClusterTime {
        &self.time
    }

    /// Compares this node's clock with those of the other nodes that can be reached. `nodes` is the
    /// number of nodes in the cluster, or 0 if it is not known yet.
    pub async fn compare_clocks(&self, nodes: usize) -> Clocks {
        let clocks = self.links.clocks().await;
        self.time.compare(self.local.node, clocks, nodes)
    }

    /// Sets how much room the disk has for records, and notifies the other nodes.
    pub fn set_disk_room(&self, room: DiskRoom) {
        let has_changed =
            |known: &mut NodeCondition| std::mem::replace(&mut known.room, room) != room;
        self.condition.send_if_modified(has_changed);
    }

    /// Whether the disk has room for records.
    #[must_use]
    pub fn disk_room(&self) -> DiskRoom {
        self.condition.borrow().room
    }

    /// Whether a replica may accept new records if it leads: this node and a majority of the
    /// replicas' nodes must have room for them. If no majority can be reached, Raft decides.
    #[must_use]
    pub fn may_lead_records(&self, group: &RaftGroup) -> bool {
        self.disk_room() == DiskRoom::Enough
            && (!self.links.is_any_short_of_space()
                || group.has_majority(|node| self.has_room(node))
                || !group.has_majority(|node| self.links.is_up(node)))
    }

    /// The replica that should lead a group instead of this one, because this node is short of
    /// space and a majority of the replicas' nodes is not.
    #[must_use]
    pub fn successor_with_room(&self, group: &RaftGroup) -> Option<ReplicaId> {
        let has_room = |node| self.has_room(node);
        let is_needed = self.disk_room() != DiskRoom::Enough && group.has_majority(has_room);
        if is_needed { group.successor(has_room) } else { None }
    }

    /// Whether a node can be reached and has room for records.
    #[must_use]
    pub fn has_room(&self, node: NodeId) -> bool {
        if node == self.local.node {
            self.disk_room() == DiskRoom::Enough
        } else {
            self.links.has_room(node)
        }
    }

    /// The replica of a group, if it is open here.
    #[must_use]
    pub fn group(&self, id: GroupId) -> Option<Arc<RaftGroup>> {
        self.groups.get(id)
    }

    /// Returns all replicas that are open on this node.
    #[must_use]
    pub fn groups(&self) -> Vec<Arc<RaftGroup>> {
        self.groups.all()
    }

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
        let replica = Arc::clone(&group.replica);
        let reading = move || replica.snapshot();
        let Ok(Some(snapshot)) = self.env.tasks.blocking("snapshot-read", reading).await else {
            return;
        };
        if snapshot.end_index() > group.replica.log.start().first_index
            && let Some(last) = snapshot.end_index().prev()
            && group.raft().trigger().purge_log(last.get()).await.is_err()
        {
            tracing::warn!(group = %group.id(), "the group stopped while it was opened");
        }
    }

    async fn open_log(
        &self,
        group: GroupId,
        replica: ReplicaId,
        options: LogOptions,
    ) -> Result<Arc<Log>, GroupOpenError> {
        let (env, path) = (self.env.clone(), self.replica_dir(group, replica));
        let identity = self.log_identity(replica);
        let dir = path.clone();
        let opening = move || Log::open(&env.disk, &env.random, &dir, identity, options);
        let opened = self.env.tasks.blocking("log-open", opening).await;
        let (log, recovery) = opened.map_err(|source| match source {
            newer if newer.is_newer() => {
                GroupOpenError::Newer { group, path: path.clone(), source: Box::new(newer) }
            }
            // An I/O error does not prove that the log is damaged.
            OpenError::Io { .. } => {
                GroupOpenError::Io { group, action: "read the log of", source: Box::new(source) }
            }
            _ => GroupOpenError::Lost { group, path: path.clone(), source: Box::new(source) },
        })?;
        if log.is_damaged() && !is_planted(Planted::VoteWhenDamaged) {
            return Err(GroupOpenError::Damaged { group, path, ranges: recovery.damaged });
        }
        if let Some(torn) = &recovery.torn {
            tracing::info!(%group, ?torn, "truncated a torn write at the end of the log");
        }
        Ok(log)
    }

    fn log_identity(&self, replica: ReplicaId) -> LogIdentity {
        LogIdentity { cluster: self.local.origin, replica }
    }

    fn parts(
        &self,
        group: GroupId,
        id: ReplicaId,
        log: Arc<Log>,
        machine: Option<Box<dyn StateMachine>>,
    ) -> ReplicaParts {
        let (clock, times) = (Arc::clone(&self.env.clock), Arc::clone(&self.sync_times));
        let sync = LogSync { log: Arc::clone(&log), clock, times };
        let tasks = self.env.tasks.clone();
        ReplicaParts {
            env: self.env.clone(),
            group,
            id,
            node: self.local.node,
            dir: self.replica_dir(group, id),
            log,
            hard_state: Arc::clone(&self.hard_state),
            commit: GroupCommit::new("log-sync", tasks, Arc::clone(&self.syncs), sync),
            machine,
            level: self.level.clone(),
            time: self.time.clone(),
            snapshot_entries: limits::SNAPSHOT_AFTER_ENTRIES,
            fail_stop: self.fail_stop.clone(),
            woken: Arc::clone(&self.groups.woken),
        }
    }

    /// Creates a group with its first voters. Called once, on one replica with an empty log.
    ///
    /// # Errors
    /// If the group exists already or the replica has stopped.
    pub async fn initialize(
        &self,
        group: &RaftGroup,
        voters: &BTreeSet<ReplicaId>,
    ) -> Result<(), GroupOpenError> {
        let voters: BTreeMap<u64, ()> = voters.iter().map(|id| (id.get(), ())).collect();
        // This starts an election. The ticker should not start another one right away.
        group.restart_election_timeout();
        let done = group.raft().initialize(voters).await;
        done.map_err(|error| GroupOpenError::Io {
            group: group.id(),
            action: "found",
            source: Box::new(error),
        })
    }

    /// Sets the node of each replica of a group.
    pub fn set_members(&self, id: GroupId, members: BTreeMap<ReplicaId, NodeId>) {
        if let Some(group) = self.groups.get(id) {
            let mut known = group.members().write().unwrap_or_else(poisoned);
            if *known != members {
                *known = members;
                group.replica.liveness.attention.mark(Mark::Check);
            }
        }
    }

    /// Stops a replica and keeps its data.
    pub async fn close_group(&self, id: GroupId) {
        if let Some(group) = self.groups.remove(id) {
            group.close().await;
        }
    }

    /// Limits the number of concurrent syncs.
    #[cfg(test)]
    pub(crate) const fn syncs(&self) -> &Arc<Semaphore> {
        &self.syncs
    }

    /// Stops all replicas cleanly.
    pub async fn shutdown(&self) {
        drop(lock(&self.ticker).take());
        let ids: Vec<_> = self.groups.all().iter().map(|group| group.id()).collect();
        let close = |id| self.close_group(id);
        futures::stream::iter(ids).for_each_concurrent(limits::UPKEEP_IN_PARALLEL, close).await;
    }
}
