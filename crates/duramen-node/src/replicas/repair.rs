//! Replaces lost and damaged replicas. The new replica has an id that was never used before. A
//! majority of the partition's replicas is needed to add it.
//!
//! A replica that lost acknowledged entries does not know this, but its leader does, and requests
//! the replacement. The node of the damaged replica learns this from the metadata.
//!
//! The damaged files are kept until the new replica is complete and votes. They are only removed if
//! the metadata says that the replica was replaced, never because the metadata does not mention it.

use std::collections::BTreeSet;

use duramen_metadata::{Outcome, plan_repair};
use duramen_raft::GroupId;
use duramen_types::{ReplicaId, TopicPartition};

use crate::error::with_causes;
use crate::local_node::scan::Scanned;
use crate::local_node::{LocalNode, partition_log};

/// Does one pass, with the losses that [`losses`] has found. Returns whether nothing is left to do.
pub(super) async fn run(local: &LocalNode, losses: Losses) -> bool {
    examine_replaced(local).await;
    let state = local.metadata().state().clone();
    local.replicas.forget_replaced(&state);
    let asked = replace(local, losses).await;
    sweep(local).await && asked
}

/// Determines what is wrong with replicas that are being replaced on this node. This is necessary
/// after a restart during a replacement, and if the leader requested the replacement.
async fn examine_replaced(local: &LocalNode) {
    let node = local.host.identity().node;
    let state = local.metadata().state().clone();
    for (id, partition) in state.partitions().filter(|(_, it)| it.replacement.is_some()) {
        let Some(topic) = state.topic_by_id(id.topic) else { continue };
        let (Some(held), Some(now)) = (partition.replica_on(node), &partition.replacement) else {
            continue;
        };
        let old = held.id;
        let is_here = now.old.contains(&old) && now.new.iter().any(|new| new.node == node);
        // A replica that is still open is closed first, in the next pass.
        let is_open = local.replicas.get(id).is_some_and(|open| open.group.replica() == old);
        if !is_here || is_open || local.replicas.is_out(id, old) {
            continue;
        }
        let (group, options) = (GroupId::Partition(id), partition_log(topic));
        let reason = match local.host.examine(group, old, options).await {
            Ok(()) => "it was damaged while it was open, or it lost entries that it had \
                       acknowledged to its leader"
                .to_owned(),
            Err(error) => with_causes(&error),
        };
        local.replicas.take_out(id, old, reason);
    }
}

/// Replicas of other nodes that lost entries which they had acknowledged to this node.
pub(super) type Losses = BTreeSet<(TopicPartition, ReplicaId)>;

pub(super) fn losses(replicas: &Scanned) -> Losses {
    let mut losses = Losses::new();
    for (id, handle) in replicas {
        losses.extend(handle.group.losses().iter().map(|loss| (*id, loss.replica)));
    }
    losses
}

/// Requests the replacement of these replicas, and of those of this node that are out of service.
async fn replace(local: &LocalNode, mut due: Losses) -> bool {
    if !local.is_registered() {
        return false;
    }
    let mut settled = true;
    due.append(&mut local.replicas.out_of_service());
    for (id, replica) in due {
        let mut random = || local.env.random.next_u64();
        let command = plan_repair(&local.metadata().state(), id, replica, &mut random);
        let Some(command) = command else { continue };
        match local.writer.propose(&command).await {
            Ok((_, Outcome::ReplacementSet { replica: new })) => {
                tracing::warn!(
                    partition = %id, %replica, %new,
                    "a lost or damaged replica is being replaced by a new one"
                );
            }
            Ok((_, outcome)) => {
                tracing::debug!(partition = %id, ?command, ?outcome, "no replacement was started");
                settled = false;
            }
            Err(error) => {
                tracing::warn!(partition = %id, %error, "could not request a replacement");
                settled = false;
            }
        }
    }
    settled
}

/// Removes the files of replicas that were replaced or abandoned according to the metadata, and
/// those of deleted topics.
async fn sweep(local: &LocalNode) -> bool {
    let applied = local.metadata().applied();
    if *local.swept.borrow() == applied {
        return true;
    }
    let host = std::sync::Arc::clone(&local.host);
    let listed = local.env.tasks.blocking("replicas-list", move || host.known_replicas()).await;
    let found = match listed {
        Ok(found) => found,
        Err(error) => {
            tracing::warn!(%error, "could not list the replicas on disk");
            return false;
        }
    };
    let mut settled = true;
    for (id, replica) in found {
        let is_gone = {
            let state = local.metadata().state();
            state.is_removed(replica) || state.is_deleted(id.topic)
        };
        // A replica that is still open must be closed first.
        let is_open = local.replicas.get(id).is_some_and(|open| open.group.replica() == replica);
        if !is_gone || is_open {
            continue;
        }
        match local.host.remove_replica(GroupId::Partition(id), replica).await {
            Ok(()) if local.metadata().state().is_deleted(id.topic) => {}
            Ok(()) => tracing::info!(partition = %id, %replica, "a replaced replica was removed"),
            Err(error) => {
                tracing::warn!(partition = %id, %replica, %error, "could not remove a replica yet");
                settled = false;
            }
        }
    }
    if settled {
        local.swept.send_replace(applied);
    }
    settled
}
