//! Makes this node's replicas match the metadata.
//!
//! A new replica is created, and marked as formed before it joins its group. From then on, a
//! missing directory is a lost replica, and never a reason to create a new log. A lost or damaged
//! replica is taken out of service, reported, and replaced (`repair`). To decide whether a replica
//! is new, the node needs metadata that includes all marks of its earlier processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::{Command, FormedMark, Topic};
use duramen_raft::{GroupId, GroupOpenError, GroupSpec, StateMachine};
use duramen_types::{ReplicaId, TopicId, TopicPartition};
use futures::StreamExt as _;

use super::{initialize, repair};
use crate::error::with_causes;
use crate::local_node::open_replica::OpenReplica;
use crate::local_node::refresh::catch_up;
use crate::local_node::scan::{Scan, Scanned};
use crate::local_node::{LocalNode, partition_log};
use crate::services::Services;
use crate::{files, limits};

/// Wait before the next attempt if some work could not be done.
const RETRY: Duration = Duration::from_millis(500);

/// A replica that this node should serve according to the metadata.
#[derive(Clone)]
pub(super) struct Placed {
    pub(super) id: TopicPartition,
    pub(super) replica: ReplicaId,
    pub(super) formed: bool,
    pub(super) topic: Arc<Topic>,
}

/// The version of each topic that its open replicas have.
type Applied = BTreeMap<TopicId, Arc<Topic>>;

/// Never returns.
pub(crate) async fn run(local: &LocalNode, services: &dyn Services) {
    let mut changes = local.metadata().layout_changes();
    let (mut initializer, mut scan) = (initialize::Initializer::default(), Scan::default());
    let mut applied = Applied::new();
    loop {
        changes.borrow_and_update();
        local.follow_nodes();
        let settled = reconcile(local, services, &mut initializer, &mut applied).await;
        local.pause_after_pass().await;
        loop {
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return } else { break },
                () = local.replicas.damaged() => break,
                () = tokio::time::sleep(if settled { RETRY * 2 } else { RETRY }) => {}
            }
            let (losses, has_stopped) = {
                let replicas = scan.next(local);
                (repair::losses(&replicas), has_stopped(&replicas))
            };
            if !settled || has_stopped || !repair::run(local, losses).await {
                break;
            }
        }
    }
}

/// Whether a replica has stopped by itself.
fn has_stopped(replicas: &Scanned) -> bool {
    let is_stopped =
        |handle: &OpenReplica| handle.group.damage().is_some() || handle.group.status().stopped;
    replicas.values().any(|handle| is_stopped(handle))
}

/// Does one pass. Returns whether everything matches the metadata.
async fn reconcile(
    local: &LocalNode,
    services: &dyn Services,
    initializer: &mut initialize::Initializer,
    applied: &mut Applied,
) -> bool {
    let placed = local.placed();
    close_damaged(local).await;
    let removed = remove_deleted(local, &placed).await;
    let formed = form(local, &placed).await;
    let opened = open_all(local, services, &placed).await;
    let created = initializer.run(local, services, &placed).await;
    let losses = repair::losses(&local.replicas.all().into_iter().collect());
    let repaired = repair::run(local, losses).await;
    *applied = apply_configuration(local, &placed, applied);
    removed && formed && opened && created && repaired
}

impl LocalNode {
    /// Limits the rate of work that visits all replicas.
    pub(super) async fn pause_after_pass(&self) {
        let replicas = u32::try_from(self.replicas.count()).unwrap_or(u32::MAX);
        let pause = limits::PASS_PAUSE_PER_REPLICA * replicas;
        // A timer cannot measure less.
        if pause >= Duration::from_millis(1) {
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns all replicas that the metadata places on this node.
    fn placed(&self) -> Vec<Placed> {
        let node = self.host.identity().node;
        let state = self.metadata().state();
        let topics = state.topics().flat_map(|topic| {
            topic.partitions().filter_map(move |(partition, placement)| {
                let replica = placement.served_on(node)?;
                Some(Placed {
                    id: TopicPartition { topic: topic.id, partition },
                    replica: replica.id,
                    formed: replica.formed,
                    topic: Arc::clone(topic),
                })
            })
        });
        topics.collect()
    }

    /// Tells a partition's group on which nodes its members are now.
    pub(super) fn place_members(&self, id: TopicPartition) {
        if let Some(partition) = self.metadata().state().partition(id) {
            let members = partition.members().map(|held| (held.id, held.node)).collect();
            self.host.set_members(GroupId::Partition(id), members);
        }
    }

    /// Waits once until the copy of the metadata includes everything that earlier processes of this
    /// node did. If it lacked a mark, this node could replace an existing log by a new one.
    async fn await_current_metadata(&self) -> bool {
        if self.is_fresh.load(Ordering::Relaxed) {
            return true;
        }
        match catch_up(self).await {
            Ok(()) => {
                self.is_fresh.store(true, Ordering::Relaxed);
                true
            }
            Err(error) => {
                if self.sickness().is_none() {
                    tracing::warn!(%error, "new replicas wait for current metadata");
                }
                false
            }
        }
    }
}

/// Closes replicas that were found damaged while they were open, and keeps their files.
async fn close_damaged(local: &LocalNode) {
    for (id, handle) in local.replicas.all() {
        let replica = handle.group.replica();
        if let Some(damage) = handle.group.damage()
            && !local.replicas.is_out(id, replica)
        {
            local.replicas.take_out(id, replica, damage);
        }
        if local.replicas.is_out(id, replica) {
            local.replicas.remove(id);
            drop(handle);
            local.host.close_group(GroupId::Partition(id)).await;
        }
    }
}

/// Closes and removes replicas of deleted topics.
async fn remove_deleted(local: &LocalNode, placed: &[Placed]) -> bool {
    let wanted: BTreeSet<_> = placed.iter().map(|placed| (placed.id, placed.replica)).collect();
    let mut settled = true;
    for (id, handle) in local.replicas.all() {
        let replica = handle.group.replica();
        if wanted.contains(&(id, replica)) {
            continue;
        }
        local.replicas.remove(id);
        drop(handle);
        let is_kept = {
            let state = local.metadata().state();
            state.partition(id).is_some_and(|partition| partition.member(replica).is_some())
        };
        if is_kept {
            // The replica is being replaced. Its files are removed after that.
            local.host.close_group(GroupId::Partition(id)).await;
        } else if let Err(error) = local.host.remove_replica(GroupId::Partition(id), replica).await
        {
            tracing::warn!(partition = %id, %error, "could not remove a deleted replica yet");
            settled = false;
        }
    }
    settled
}

/// Creates the logs of new replicas, and marks them as formed before they join their groups.
async fn form(local: &LocalNode, placed: &[Placed]) -> bool {
    if placed.iter().all(|placed| placed.formed) {
        return true;
    }
    if !local.await_current_metadata().await {
        return false;
    }
    let is_unformed = |it: &&Placed| is_formed(local, it) == Some(false);
    let new: Vec<_> = placed.iter().filter(|it| !it.formed).filter(is_unformed).cloned().collect();
    let count = new.len();
    let batch = count.div_ceil(limits::OPENED_IN_PARALLEL).clamp(1, limits::LOGS_CREATED_TOGETHER);
    let creating: Vec<_> = new.chunks(batch).map(|batch| create(local, batch)).collect();
    // Syncs that run at the same time share a commit of the file system's journal.
    let created = futures::stream::iter(creating).buffered(limits::OPENED_IN_PARALLEL);
    let marks = created.concat().await;
    let settled = marks.len() == count;
    mark(local, marks).await && settled
}

/// Creates the logs of replicas, and returns their marks. A directory without a mark comes from an
/// interrupted attempt. It has never been used, and may be incomplete.
async fn create(local: &LocalNode, batch: &[Placed]) -> Vec<FormedMark> {
    debug_assert!(batch.iter().all(|it| !it.formed), "an empty log replaces a formed replica");
    let replicas: Vec<_> = batch
        .iter()
        .map(|new| (GroupId::Partition(new.id), new.replica, partition_log(&new.topic)))
        .collect();
    let created = local.host.create_replicas(replicas).await;
    batch.iter().zip(created).filter_map(|(new, created)| mark_for(local, new, created)).collect()
}

fn mark_for(
    local: &LocalNode,
    new: &Placed,
    created: Result<(), GroupOpenError>,
) -> Option<FormedMark> {
    if let Err(error) = created {
        stop_if_newer(local, &error);
        let error = with_causes(&error);
        tracing::warn!(partition = %new.id, error, "could not create a replica yet");
        return None;
    }
    let (topic, partition) = (new.id.topic, new.id.partition);
    Some(FormedMark { topic, partition, replica: Some(new.replica) })
}

/// Records marks in the metadata. Returns whether they are recorded.
pub(super) async fn mark(local: &LocalNode, marks: Vec<FormedMark>) -> bool {
    for part in marks.chunks(limits::MARKS_MAX) {
        if let Err(error) = local.writer.propose(&Command::MarkFormed(part.to_vec())).await {
            if local.sickness().is_none() {
                tracing::warn!(%error, "could not record that replicas are formed");
            }
            return false;
        }
    }
    true
}

/// Opens replicas that are formed but not open, and reopens those that have stopped by themselves.
async fn open_all(local: &LocalNode, services: &dyn Services, placed: &[Placed]) -> bool {
    let due = placed.iter().filter(|it| is_due(local, it) && is_formed(local, it) == Some(true));
    let mut due: Vec<_> = due.cloned().collect();
    let has_files = leave_without_files(local, &mut due);
    let replicas = local.replicas.count() + due.len();
    local.places.set_limit(files::connections_max(local.options.files_max, replicas)).await;
    let pool_files = files::pool_files(local.options.files_max, replicas);
    local.env.disk.file_pool().set_limit(local.options.scale.count(pool_files));
    let opening = due.into_iter().map(|placed| open(local, services, placed));
    let opened = futures::stream::iter(opening).buffer_unordered(limits::OPENED_IN_PARALLEL);
    // A failure does not cancel the others, whose work on the disk would continue.
    opened.fold(has_files, |all, opened| async move { all && opened }).await
}

/// Removes replicas from `due` for which the process may not open enough files. Returns `false` if
/// there are any.
fn leave_without_files(local: &LocalNode, due: &mut Vec<Placed>) -> bool {
    let files_max = local.options.files_max;
    let room = files::replicas_max(files_max).saturating_sub(local.replicas.count());
    let without = due.len().saturating_sub(room);
    if local.without_files.swap(without, Ordering::Relaxed) != without && without > 0 {
        tracing::error!(
            replicas = without,
            files_max,
            "replicas are not opened: the process may not open enough files (ulimit -n); raise the \
             limit and restart the node"
        );
    }
    due.truncate(room);
    without == 0
}

/// Asks the current metadata. Returns `None` if it no longer has the replica.
fn is_formed(local: &LocalNode, placed: &Placed) -> Option<bool> {
    Some(local.metadata().state().partition(placed.id)?.member(placed.replica)?.formed)
}

fn is_due(local: &LocalNode, placed: &Placed) -> bool {
    match local.replicas.get(placed.id) {
        Some(handle) => handle.group.status().stopped,
        // A lost or damaged replica cannot be repaired by opening it again.
        None => !local.replicas.is_out(placed.id, placed.replica),
    }
}

pub(super) async fn open(local: &LocalNode, services: &dyn Services, placed: Placed) -> bool {
    let group = GroupId::Partition(placed.id);
    if local.replicas.get(placed.id).is_some() {
        tracing::warn!(partition = %placed.id, "a replica stopped by itself: opening it again");
        local.replicas.remove(placed.id);
        local.host.close_group(group).await;
    }
    let new = services.prepare_replica(placed.id, &placed.topic);
    let mut opened = local.host.open_group(spec(local, &placed, new.machine())).await;
    if is_planted(Planted::ReuseReplicaId) && matches!(opened, Err(GroupOpenError::Lost { .. })) {
        let log = partition_log(&placed.topic);
        drop(local.host.remove_replica(group, placed.replica).await);
        drop(local.host.create_replica(group, placed.replica, log).await);
        opened = local.host.open_group(spec(local, &placed, new.machine())).await;
    }
    match opened {
        Ok(group) => {
            if placed.topic.restored_from().is_some() {
                let group = Arc::clone(&group);
                local.env.tasks.blocking("trim-skipped", move || group.trim_skipped()).await;
            }
            let attachments = new.attach(&group);
            local.replicas.insert(placed.id, OpenReplica::new(group, attachments));
            true
        }
        Err(error) if error.is_loss() => {
            local.replicas.take_out(placed.id, placed.replica, with_causes(&error));
            true
        }
        Err(error) => {
            stop_if_newer(local, &error);
            tracing::warn!(
                partition = %placed.id,
                error = with_causes(&error),
                "could not open a replica"
            );
            false
        }
    }
}

/// Stops the node if a newer version of Duramen wrote a replica.
fn stop_if_newer(local: &LocalNode, error: &GroupOpenError) {
    if matches!(error, GroupOpenError::Newer { .. }) {
        local.fail_stop.fail(with_causes(error));
    }
}

fn spec(local: &LocalNode, placed: &Placed, machine: Option<Box<dyn StateMachine>>) -> GroupSpec {
    let replicas = placed.topic.partition(placed.id.partition);
    let members = replicas.into_iter().flat_map(duramen_metadata::Partition::members);
    GroupSpec {
        id: GroupId::Partition(placed.id),
        replica: placed.replica,
        members: members.map(|replica| (replica.id, replica.node)).collect(),
        log: partition_log(&placed.topic),
        machine,
        snapshot_entries: local.options.snapshot_entries,
    }
}

/// Applies changed topic configurations to the logs, and changed placements to Raft.
fn apply_configuration(local: &LocalNode, placed: &[Placed], applied: &Applied) -> Applied {
    let is_applied =
        |it: &Placed| applied.get(&it.id.topic).is_some_and(|topic| Arc::ptr_eq(topic, &it.topic));
    for placed in placed.iter().filter(|it| !is_applied(it)) {
        if let Some(handle) = local.replicas.get(placed.id) {
            local.place_members(placed.id);
            handle.group.set_log_options(partition_log(&placed.topic));
        }
    }
    let topics = placed.chunk_by(|a, b| a.id.topic == b.id.topic);
    topics.map(|run| (run[0].id.topic, Arc::clone(&run[0].topic))).collect()
}
