//! A running node in this process, without a network.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::{Env, NoNet, SeededRandom, SimClock, SimDisk, Tasks};
use duramen_log::LogOptions;
use duramen_raft::{
    FailStop, GroupId, GroupSpec, NodeIdentity, RaftGroup, RaftHost, RestoreError, StateImage,
    StateMachine,
};
use duramen_record::split_batches;
use duramen_types::{ClusterId, FeatureLevel, MetadataIndex, NodeId, Offset, ReplicaId, Timestamp};

use super::{DIR, Replicas};
use crate::crashpoints::small_segments;
use crate::crashpoints::subject::{Violation, chain};

const INCARNATION: ReplicaId = ReplicaId::new(1);

/// The commands that the state machine has applied, in order.
pub(super) type CommandList = Arc<Mutex<Vec<Bytes>>>;

/// A node with its own runtime.
pub(super) struct Running {
    pub(super) host: Arc<RaftHost>,
    pub(super) fail_stop: FailStop,
    pub(super) command_list: CommandList,
    runtime: tokio::runtime::Runtime,
}

/// Runs all tasks that are ready, without advancing time.
pub(super) async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

/// Waits with a timeout in virtual time.
pub(super) async fn within<T>(future: impl Future<Output = T>) -> Result<T, String> {
    let waited = tokio::time::timeout(Duration::from_secs(20), future).await;
    waited.map_err(|_| "timed out after 20 s".to_owned())
}

impl Running {
    /// Starts a node without any open group.
    pub(super) fn start(sim: &SimDisk, node: NodeId) -> Result<Self, Violation> {
        let builder = &mut tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| Violation::refused(chain(&error)))?;
        let seed = sim.mutations();
        duramen_raft::seed_elections(seed);
        let env = Env {
            clock: Arc::new(SimClock::new(Timestamp::from_millis(1_000))),
            random: Arc::new(SeededRandom::new(seed)),
            disk: Arc::new(sim.clone()),
            net: Arc::new(NoNet),
            tasks: Tasks::inline(),
        };
        let local = NodeIdentity {
            cluster: ClusterId::from_bytes([7 + u8::try_from(node.get()).unwrap_or(0); 16]),
            origin: ClusterId::from_bytes([7 + u8::try_from(node.get()).unwrap_or(0); 16]),
            node,
            incarnation: INCARNATION,
            boot_id: seed,
            level: FeatureLevel::NEWEST,
        };
        let fail_stop = FailStop::new();
        let opening = async { RaftHost::open(&env, Path::new(DIR), local, fail_stop.clone()) };
        let host = runtime.block_on(opening).map_err(|error| Violation::refused(chain(&error)))?;
        host.cluster_level().raise(FeatureLevel::NEWEST);
        host.set_journal_bytes(64 << 10);
        Ok(Self { host, fail_stop, command_list: CommandList::default(), runtime })
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(super) fn group(&self, id: GroupId) -> Result<Arc<RaftGroup>, String> {
        self.host.group(id).ok_or_else(|| format!("{id} is not open"))
    }

    /// Creates a replica, initializes its group, and waits until it is available.
    pub(super) async fn found_group(&self, id: GroupId, replica: ReplicaId) -> Result<(), String> {
        let created = self.host.create_replica(id, replica, options()).await;
        created.map_err(|error| chain(&error))?;
        self.open(id, replica).await.map_err(|error| chain(&error))?;
        let group = self.group(id)?;
        let founded = self.host.initialize(&group, &BTreeSet::from([replica])).await;
        founded.map_err(|error| chain(&error))?;
        self.serving(id).await
    }

    async fn open(
        &self,
        id: GroupId,
        replica: ReplicaId,
    ) -> Result<(), duramen_raft::GroupOpenError> {
        let lines = Arc::clone(&self.command_list);
        let machine = (id == GroupId::Metadata)
            .then(|| Box::new(CommandListMachine { lines }) as Box<dyn StateMachine>);
        let members = BTreeMap::from([(replica, self.host.identity().node)]);
        let spec =
            GroupSpec { id, replica, members, log: options(), machine, snapshot_entries: None };
        self.host.open_group(spec).await.map(drop)
    }

    /// Opens all replicas that must exist, and those that may exist if they do. Partly created ones
    /// are removed, as the cluster would request. Returns the open replicas.
    pub(super) async fn open_all(
        &self,
        certain: &Replicas,
        doubtful: &Replicas,
    ) -> Result<Replicas, Violation> {
        let mut open = Replicas::new();
        for (id, replica) in certain.iter().chain(doubtful) {
            let (id, replica) = (*id, *replica);
            if open.contains_key(&id) {
                continue;
            }
            let is_doubtful = doubtful.get(&id) == Some(&replica);
            match self.open(id, replica).await {
                Ok(()) if is_doubtful && !self.is_founded(id) => {
                    let removed = self.host.remove_replica(id, replica).await;
                    removed.map_err(|error| Violation::refused(chain(&error)))?;
                }
                Ok(()) => {
                    open.insert(id, replica);
                    self.serving(id).await.map_err(Violation::refused)?;
                }
                Err(_) if is_doubtful => {
                    let removed = self.host.remove_replica(id, replica).await;
                    removed.map_err(|error| Violation::refused(chain(&error)))?;
                }
                Err(error) => return Err(Violation::refused(chain(&error))),
            }
        }
        Ok(open)
    }

    /// Continues the removals that a crash interrupted.
    pub(super) async fn remove_all(&self, removing: &Replicas) -> Result<(), Violation> {
        for (id, replica) in removing {
            let removed = self.host.remove_replica(*id, *replica).await;
            removed.map_err(|error| Violation::refused(chain(&error)))?;
        }
        Ok(())
    }

    fn is_founded(&self, id: GroupId) -> bool {
        self.host.group(id).is_some_and(|group| !group.membership().voters.is_empty())
    }

    async fn serving(&self, id: GroupId) -> Result<(), String> {
        let group = self.group(id)?;
        let mut progress = group.progress();
        within(async {
            while group.serving_term().is_none() {
                if progress.changed().await.is_err() {
                    return Err(format!("{id} stopped"));
                }
            }
            Ok(())
        })
        .await?
    }

    /// Returns all committed records of a partition by offset.
    pub(super) async fn records(&self, id: GroupId) -> Result<BTreeMap<Offset, Bytes>, String> {
        let group = self.group(id)?;
        let mut records = BTreeMap::new();
        let mut next = group.progress().borrow().log_start_offset;
        loop {
            let fetched = group.read(next, 1 << 20).await.map_err(|error| chain(&error))?;
            if fetched.batches.is_empty() {
                return Ok(records);
            }
            next = fetched.next_offset;
            for batch in fetched.batches.into_iter().flat_map(split_batches) {
                let batch = batch.map_err(|error| chain(&error))?;
                batch.view().validate().map_err(|error| chain(&error))?;
                let payload = batch.payload(1 << 20).map_err(|error| chain(&error))?;
                for record in batch.records(&payload) {
                    let record = record.map_err(|error| chain(&error))?;
                    let value = Bytes::copy_from_slice(record.value.unwrap_or_default());
                    if records.insert(record.offset, value).is_some() {
                        return Err(format!("offset {} was returned twice", record.offset));
                    }
                }
            }
        }
    }

    /// Returns the commands that the metadata group has applied.
    pub(super) fn commands(&self) -> Vec<Bytes> {
        self.command_list.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn options() -> LogOptions {
    small_segments()
}

/// A state machine that stores all commands.
struct CommandListMachine {
    lines: CommandList,
}

impl StateMachine for CommandListMachine {
    fn apply(&mut self, index: MetadataIndex, command: &[u8]) -> Bytes {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        lines.push(Bytes::copy_from_slice(command));
        Bytes::from(index.get().to_string())
    }

    fn snapshot(&self) -> StateImage {
        let lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        Bytes::from(lines.join(&b'\n')).into()
    }

    fn check(&self, _: &[u8]) -> Result<(), RestoreError> {
        // Every content is valid.
        Ok(())
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), RestoreError> {
        let lines = state.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let mut own = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        *own = lines.map(Bytes::copy_from_slice).collect();
        Ok(())
    }

    fn advanced(&mut self, _: MetadataIndex) {}
}
