//! Surveys the data directory of a stopped node, and applies a plan to it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_env::{DirLock, Env, OpenMode};
use duramen_log::LogOptions;
use duramen_metadata::State;
use duramen_node::{
    Founder, Identity, MetadataCopy, RECOVERY_MARKER, is_recovering, metadata_log, partition_log,
};
use duramen_raft::{
    ClusterLevel, FailStop, GroupId, GroupMembers, GroupOpenError, LogEnd, NodeIdentity,
    OfflineReplica, RaftHost,
};
use duramen_types::{FeatureLevel, LogIndex, NodeId, ReplicaId, TopicPartition};
use tokio::sync::watch;

use super::error::RecoveryError;
use super::format::{Survey, SurveyedReplica, Surveys};
use super::offsets;
use super::plan::Plan;
use crate::groups::shard::ShardCopy;
use crate::limits;

const TEMPORARY: &str = "recovery.new";

/// The locked data directory of a stopped node. All methods block on the disk, and return a
/// [`RecoveryError`] if it fails.
#[derive(Debug)]
pub struct Survivor {
    env: Env,
    dir: PathBuf,
    identity: Identity,
    host: Arc<RaftHost>,
    /// Whether the journal is damaged or missing. Any partition may then lack its last entries.
    has_lost_journal: bool,
    fail_stop: FailStop,
    _lock: Box<dyn DirLock>,
}

impl Survivor {
    /// Opens and locks a directory.
    pub fn open(env: &Env, dir: &Path) -> Result<Self, RecoveryError> {
        // Read first, so that no lock file is created in a wrong directory.
        let identity = Identity::load(&*env.disk, dir)?;
        let locked = env.disk.lock(&dir.join("lock"));
        let lock = locked.map_err(|error| RecoveryError::Locked(dir.into(), error))?;
        let ids = identity.cluster().zip(identity.origin());
        let (cluster, origin) = ids.ok_or_else(|| RecoveryError::Unused(dir.into()))?;
        let (node, incarnation, level) =
            (identity.node(), identity.incarnation(), FeatureLevel::NEWEST);
        let own = NodeIdentity { cluster, origin, node, incarnation, boot_id: 0, level };
        let fail_stop = FailStop::new();
        let (host, has_lost_journal) =
            RaftHost::open_for_recovery(env, dir, own, fail_stop.clone())?;
        Ok(Self {
            env: env.clone(),
            dir: dir.into(),
            identity,
            host,
            has_lost_journal,
            fail_stop,
            _lock: lock,
        })
    }

    /// The directory's node.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.identity.node()
    }

    /// Whether the plan of these surveys has been applied to the directory.
    #[must_use]
    pub fn is_recovered(&self, surveys: &Surveys) -> bool {
        self.identity.cluster() == Some(surveys.cluster)
    }

    /// Returns the surveys of an interrupted recovery, which must be finished first.
    pub fn unfinished(&self) -> Result<Option<Surveys>, RecoveryError> {
        if !is_recovering(&*self.env.disk, &self.dir)? {
            return Ok(None);
        }
        let file = self.env.disk.open(&self.dir.join(RECOVERY_MARKER), OpenMode::Read)?;
        let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
        Surveys::decode(&file.read_bytes(0, len)?).map(Some)
    }

    /// Reads the metadata and the end of every log. Like the start of a node, this discards torn
    /// writes. `progress` receives the numbers of finished replicas and of all replicas.
    pub async fn survey(&self, progress: impl Fn(usize, usize)) -> Result<Survey, RecoveryError> {
        let NodeIdentity { cluster, node, incarnation, .. } = *self.host.identity();
        let copy = empty_metadata();
        let metadata = self.describe(incarnation, self.open_metadata(&copy).await)?;
        let state = copy.state().clone();
        let metadata = metadata.filter(|_| state.cluster_id().is_some());
        let metadata = metadata.map(|replica| (replica, state.encode().to_vec()));
        let (mut replicas, mut damaged) = (Vec::new(), BTreeSet::new());
        let on_disk = BTreeSet::from_iter(self.host.replicas_on_disk()?);
        for (done, &(id, replica)) in on_disk.iter().enumerate() {
            progress(done, on_disk.len());
            let opened = self.open_partition(&state, (id, replica), &ShardCopy::new()).await;
            let found = self.describe(replica, opened)?;
            damaged.extend((found.is_none() || self.has_lost_journal).then_some(id));
            replicas.extend(found.map(|found| (id, found)));
        }
        Ok(Survey { node, incarnation, cluster, metadata, replicas, damaged })
    }

    /// Closes a replica. Returns `None` if it is damaged.
    fn describe(
        &self,
        id: ReplicaId,
        opened: Result<OfflineReplica, GroupOpenError>,
    ) -> Result<Option<SurveyedReplica>, RecoveryError> {
        if opened.as_ref().is_err_and(GroupOpenError::is_loss) {
            return Ok(None);
        }
        let LogEnd { last, offset: end_offset, append_time, voters, has_learners } =
            opened?.close()?;
        let node = self.node();
        Ok(Some(SurveyedReplica { node, end_offset, append_time, id, last, voters, has_learners }))
    }

    async fn open_metadata(
        &self,
        copy: &Arc<MetadataCopy>,
    ) -> Result<OfflineReplica, GroupOpenError> {
        let machine = Some(copy.machine(self.fail_stop.clone()));
        let id = (GroupId::Metadata, self.identity.incarnation());
        self.host.open_offline(id, metadata_log(), machine).await
    }

    /// Opens a replica. If it belongs to a group shard, `shard` receives its state.
    async fn open_partition(
        &self,
        state: &State,
        (id, replica): (TopicPartition, ReplicaId),
        shard: &Arc<ShardCopy>,
    ) -> Result<OfflineReplica, GroupOpenError> {
        let topic = state.topic_by_id(id.topic);
        let options = topic.map_or_else(LogOptions::default, |topic| partition_log(topic));
        let is_shard = topic.is_some_and(|topic| topic.is_internal());
        let machine = is_shard.then(|| shard.machine(self.fail_stop.clone()));
        self.host.open_offline((GroupId::Partition(id), replica), options, machine).await
    }

    /// Stores the surveys in the directory. The node cannot start until [`Self::finish`] succeeds.
    pub fn begin(&self, surveys: &Surveys) -> Result<(), RecoveryError> {
        let (disk, temporary) = (&self.env.disk, self.dir.join(TEMPORARY));
        if disk.exists(&temporary)? {
            disk.remove_file(&temporary)?;
        }
        let file = disk.open(&temporary, OpenMode::CreateNew)?;
        file.write_at(surveys.encode().as_bytes(), 0)?;
        file.sync_data()?;
        disk.rename(&temporary, &self.dir.join(RECOVERY_MARKER))?;
        Ok(disk.sync_dir(&self.dir)?)
    }

    /// Applies the plan of the surveys that [`Self::begin`] has stored, unless it is applied already.
    pub async fn finish(
        self,
        plan: &Plan,
        progress: impl Fn(usize, usize),
    ) -> Result<(), RecoveryError> {
        let disk = &*self.env.disk;
        if self.identity.cluster() != Some(plan.cluster) {
            let aside = self.dir.join(format!("quarantine-recovery-{}", plan.cluster));
            disk.create_dir_all(&aside)?;
            disk.sync_dir(&self.dir)?;
            if self.has_lost_journal {
                self.host.give_up_journal(&aside)?;
            }
            let on_disk = self.host.replicas_on_disk()?;
            for (done, replica) in on_disk.iter().enumerate() {
                progress(done, on_disk.len());
                self.rewrite_partition(plan, *replica, &aside).await?;
            }
            self.forget_moved_replicas().await?;
            self.rewrite_metadata(plan, &aside).await?;
            let founders = plan.state.nodes().map(|node| Founder {
                node: node.id.get(),
                incarnation: node.incarnation.get(),
                peer_address: node.peer_address.clone(),
            });
            self.identity.save_recovered(disk, &self.dir, plan.cluster, founders.collect())?;
        }
        disk.remove_file(&self.dir.join(RECOVERY_MARKER))?;
        Ok(disk.sync_dir(&self.dir)?)
    }

    async fn rewrite_partition(
        &self,
        plan: &Plan,
        (id, replica): (TopicPartition, ReplicaId),
        aside: &Path,
    ) -> Result<(), RecoveryError> {
        let placed = plan.state.partition(id);
        if !placed.is_some_and(|placed| placed.next_replica_ids().contains(&replica)) {
            return Ok(self.move_aside(GroupId::Partition(id), replica, aside)?);
        }
        let alone = plan.partitions.get(&id).filter(|partition| !partition.is_intact);
        let Some(best) = alone.and_then(|partition| partition.best.as_ref()) else { return Ok(()) };
        let shard = ShardCopy::new();
        let opened = self.open_partition(&plan.state, (id, replica), &shard).await?;
        let end = |id| plan.end_offset(id);
        let mut commands = offsets::lower(&shard.state(), end);
        commands.extend(offsets::end_transactions(&shard.state(), end));
        let commands = commands.iter().map(|command| command.encode().into()).collect();
        Ok(opened.continue_alone(best.next_term(), commands).await?)
    }

    /// Forgets the replicas that were moved aside, so that the journal does not keep their frames.
    async fn forget_moved_replicas(&self) -> io::Result<()> {
        let on_disk = BTreeSet::from_iter(self.host.replicas_on_disk()?);
        for (id, replica) in self.host.known_replicas()?.difference(&on_disk) {
            self.host.forget_replica(GroupId::Partition(*id), *replica).await?;
        }
        Ok(())
    }

    async fn rewrite_metadata(&self, plan: &Plan, aside: &Path) -> Result<(), RecoveryError> {
        let own = self.identity.incarnation();
        self.move_aside(GroupId::Metadata, own, aside)?;
        self.host.create_replica(GroupId::Metadata, own, metadata_log()).await?;
        let mut nodes = plan.state.nodes().map(|node| node.incarnation);
        let voters = nodes.by_ref().take(limits::METADATA_VOTERS_MAX).collect();
        let members = GroupMembers { voters, learners: nodes.collect() };
        let last = (plan.metadata.next_term(), LogIndex::new(plan.state.applied().get()));
        let opened = self.open_metadata(&empty_metadata()).await?;
        Ok(opened.start_from(last, &members, plan.state.encode()).await?)
    }

    /// Moves a replica's directory into `aside`, durably.
    fn move_aside(&self, group: GroupId, replica: ReplicaId, aside: &Path) -> io::Result<()> {
        let (disk, from) = (&self.env.disk, self.host.replica_dir(group, replica));
        let to = aside.join(from.file_name().unwrap_or_default());
        match (disk.exists(&from)?, disk.exists(&to)?) {
            (false, _) => {}
            (true, false) => disk.rename(&from, &to)?,
            // An interrupted attempt has moved the original and created this one.
            (true, true) => disk.remove_dir_all(&from)?,
        }
        disk.sync_dir(aside)?;
        from.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
    }
}

fn empty_metadata() -> Arc<MetadataCopy> {
    MetadataCopy::new(ClusterLevel::default(), FeatureLevel::NEWEST, watch::Sender::default())
}
