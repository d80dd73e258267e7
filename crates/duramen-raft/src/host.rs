//! All Raft groups of a node. Opens, closes and removes replicas, and connects them to other nodes.

mod changes;
mod creating;
mod error;
mod files;
mod health;
mod journal;
mod offline;
mod opening;
mod stopping;
mod stored;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::{lock, poisoned};
use duramen_env::{Env, Scale, TaskHandle};
use duramen_log::{LogMemoryLimits, LogOptions};
use duramen_partition::{Clocks, ClusterTime};
use duramen_types::{FeatureLevel, NodeId, ReplicaId};
use futures::StreamExt as _;
use openraft::Config;
use tokio::sync::{Semaphore, watch};
use tonic::service::Routes;

pub(crate) use self::changes::Changes;
pub use self::changes::SeenChanges;
pub use self::creating::FirstEntry;
pub use self::error::{GroupOpenError, HostError};
use self::files::{PARTITIONS, has_replicas};
pub use self::journal::read_journal;
use self::journal::{JournalParts, JournalUse, NodeJournal};
pub use self::offline::{LogEnd, OfflineReplica};
pub use self::stored::read_state_machine;
use self::sync::SyncTimes;
use crate::condition::NodeCondition;
use crate::fail_stop::FailStop;
use crate::group::RaftGroup;
use crate::hard_state::{HardState, Owner};
use crate::health::{CopyHistory, Monitor, Past, SyncWatch};
use crate::level::ClusterLevel;
use crate::liveness::Mark;
use crate::network::Links;
use crate::network::service::{PeerHandler, PeerServer};
use crate::registry::RaftGroups;
use crate::state_machine::StateMachine;
use crate::types::GroupId;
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
    sync_watch: Arc<SyncWatch>,
    copying: Arc<CopyHistory>,
    condition: watch::Sender<NodeCondition>,
    level: ClusterLevel,
    time: ClusterTime,
    fail_stop: FailStop,
    partition_config: Arc<Config>,
    state_machine_config: Arc<Config>,
    journal: Arc<NodeJournal>,
    /// The ticker, and the task that makes room in the journal.
    tasks: Mutex<Vec<TaskHandle<()>>>,
}

impl std::fmt::Debug for RaftHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftHost").field("local", &self.local).finish_non_exhaustive()
    }
}

impl RaftHost {
    /// Opens the votes and the journal of a data directory, and starts the ticker. Reads the disk.
    ///
    /// # Errors
    /// [`HostError`]; the node must not start.
    pub fn open(
        env: &Env,
        dir: &Path,
        local: NodeIdentity,
        fail_stop: FailStop,
    ) -> Result<Arc<Self>, HostError> {
        Self::open_at_scale(env, dir, local, fail_stop, Scale::FULL)
    }

    /// Like [`Self::open`], with limits of this scale.
    ///
    /// # Errors
    /// The same as [`Self::open`].
    pub fn open_at_scale(
        env: &Env,
        dir: &Path,
        local: NodeIdentity,
        fail_stop: FailStop,
        scale: Scale,
    ) -> Result<Arc<Self>, HostError> {
        Self::open_with(env, dir, local, fail_stop, JournalUse::Open, scale)
    }

    fn open_with(
        env: &Env,
        dir: &Path,
        local: NodeIdentity,
        fail_stop: FailStop,
        journal: JournalUse,
        scale: Scale,
    ) -> Result<Arc<Self>, HostError> {
        let partitions = dir.join(PARTITIONS);
        let prepared = env.disk.create_dir_all(&partitions).and_then(|()| env.disk.sync_dir(dir));
        prepared.map_err(|source| HostError::Prepare { path: partitions, source })?;
        let has_replicas = has_replicas(env, dir)
            .map_err(|source| HostError::Prepare { path: dir.to_owned(), source })?;
        let owner = Owner { cluster: local.origin, node: local.node };
        let tasks = env.tasks.clone();
        let hard_state = Arc::new(HardState::open(&env.disk, dir, owner, has_replicas, tasks)?);
        let (level, sync_times) = (ClusterLevel::default(), Arc::<SyncTimes>::default());
        let sync_watch = SyncWatch::new(Arc::clone(&env.clock));
        hard_state.report_to(&sync_watch);
        let condition = watch::Sender::default();
        let parts = JournalParts {
            condition: condition.subscribe(),
            env: env.clone(),
            dir: dir.into(),
            owner,
            hard_state: Arc::clone(&hard_state),
            level: level.clone(),
            scale,
            times: Arc::clone(&sync_times),
            watch: Arc::clone(&sync_watch),
        };
        let journal = NodeJournal::open(parts, journal)?;
        let releasing = Arc::clone(&journal).release(fail_stop.clone());
        let groups = Arc::new(RaftGroups::default());
        let links = Arc::new(Links::new(env, local, scale));
        let copying = Arc::<CopyHistory>::default();
        let monitor = Monitor {
            own: local.node,
            syncs: Arc::clone(&sync_watch),
            copying: Arc::clone(&copying),
            condition: condition.clone(),
            fail_stop: fail_stop.clone(),
            past: Past::default(),
        };
        let ticking = ticker::run(Arc::clone(&groups), Arc::clone(&links), monitor);
        let ticker = env.tasks.critical("group-ticker", ticking);
        let tasks = vec![ticker, env.tasks.critical("journal-release", releasing)];
        Ok(Arc::new(Self {
            env: env.clone(),
            dir: dir.into(),
            local,
            sync_times,
            sync_watch,
            copying,
            links,
            groups,
            hard_state,
            syncs: Arc::new(Semaphore::new(limits::SYNCS_IN_PARALLEL)),
            upkeep: Arc::new(Semaphore::new(scale.count(limits::UPKEEP_IN_PARALLEL))),
            condition,
            level,
            time: ClusterTime::new(Arc::clone(&env.clock)),
            fail_stop,
            partition_config: config::partition()?,
            state_machine_config: config::state_machine(limits::SNAPSHOT_AFTER_ENTRIES)?,
            journal,
            tasks: Mutex::new(tasks),
        }))
    }

    /// The peer service, for the listener that other nodes reach.
    #[must_use]
    pub fn peer_routes(&self, handler: Arc<dyn PeerHandler>) -> Routes {
        let (groups, condition) = (Arc::clone(&self.groups), self.condition.subscribe());
        PeerServer::routes(&self.env, self.local, groups, condition, handler)
    }

    /// Sets the size of the journal, unless it exists already.
    pub fn set_journal_bytes(&self, bytes: u64) {
        self.journal.set_bytes(bytes);
    }

    /// Limits the memory that all logs share, and that of all links.
    pub fn set_memory_limits(&self, limits: LogMemoryLimits, link_bytes: usize) {
        self.links.set_memory(link_bytes);
        self.groups.memory.set_limits(limits);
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

    /// Whether a majority of the nodes is connected, but answers too late for the leases of leaders.
    #[must_use]
    pub fn has_slow_links(&self) -> bool {
        self.links.majority_round_trip().is_some_and(|time| time >= limits::ROUND_TRIP_SLOW)
    }

    /// Whether a node has been unreachable for `time`. The count starts when this node starts.
    #[must_use]
    pub fn is_node_down_for(&self, node: NodeId, time: Duration) -> bool {
        self.links.is_down_for(node, time)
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
        let reachable = self.links.reachable_count();
        let clocks = self.links.clocks().await;
        let compared = self.time.compare(self.local.node, clocks, nodes);
        self.time.note_asked(reachable);
        compared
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

    /// Limits the number of replicas that do their background work at a time.
    #[cfg(test)]
    pub(crate) const fn upkeep(&self) -> &Arc<Semaphore> {
        &self.upkeep
    }

    /// Sees all syncs.
    #[cfg(test)]
    pub(crate) const fn sync_watch(&self) -> &Arc<SyncWatch> {
        &self.sync_watch
    }

    /// Stops all replicas cleanly, unless the disk hangs.
    pub async fn shutdown(&self) {
        lock(&self.tasks).clear();
        tokio::select! {
            biased;
            () = self.close_all() => {}
            () = self.fail_on_hang() => {}
        }
    }

    async fn close_all(&self) {
        let ids: Vec<_> = self.groups.all().iter().map(|group| group.id()).collect();
        let close = |id| self.close_group(id);
        futures::stream::iter(ids).for_each_concurrent(limits::UPKEEP_IN_PARALLEL, close).await;
        let journal = Arc::clone(&self.journal);
        if let Err(error) = self.env.tasks.blocking("journal-close", move || journal.close()).await
        {
            tracing::warn!(%error, "could not remove the journal");
        }
    }
}
