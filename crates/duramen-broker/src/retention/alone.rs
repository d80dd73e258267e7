//! The trim of a replica whose disk is exhausted. It does not wait for the leader's command, which
//! may be behind records that it cannot store.
//!
//! The entry that empties the tier may be behind them too, so the replica asks the leader before it
//! relies on an upload.

use std::sync::Arc;

use duramen_env::rare::Rare;
use duramen_node::{choose_node, with_causes};
use duramen_queue::Ledgers;
use duramen_raft::{DiskRoom, Hold, QueueTrim};
use duramen_types::{FeatureLevel, LogIndex, MetadataIndex, Offset, TopicPartition};

use crate::access::serving_node::ServingNode;
use crate::deletion::{Confirmed, Deletion as _, Trim};
use crate::error::BrokerError;
use crate::forward::format::{Answer, LeaderTier, PeerCall};
use crate::forward::send::send;
use crate::queues::carry::{queues_of, uncopied_end};
use crate::queues::next_starts::kept_in_tier;
use crate::queues::shared::ReplicaQueues;

/// Whether this replica would free a segment if the leader agreed with it about the tier.
pub(super) fn is_due(local: &ServingNode, trim: &Trim) -> bool {
    local.host.disk_room() == DiskRoom::Exhausted
        && spare_queues(local, trim, trim.bound, trim.uploaded_end).is_some()
}

/// Trims this replica, if its disk is exhausted.
pub(super) async fn execute(local: &ServingNode, trim: &Confirmed<Trim>) {
    if !is_due(local, trim) {
        return;
    }
    let (bound, cold_end) = match confirm_uploads(local, trim).await {
        // If the tier is switched off, the leader copies only the messages that have left its disk.
        Some(leader) => (trim.bound, leader.local_start.min(trim.uploaded_end)),
        None => (trim.total_bound, Offset::ZERO),
    };
    // The answer may have taken long. If the retention was raised meanwhile, the records stay.
    if trim.has_lost_uploads() || !trim.is_allowed(&local.metadata().state()) {
        return;
    }
    let Some(QueueTrim { target, carry }) = spare_queues(local, trim, bound, cold_end) else {
        return;
    };
    tracing::info!(partition = %trim.id, bytes = target.bytes, "trimming the log of this replica");
    Rare::ReplicaTrimsAlone.reach();
    let group = &trim.handle.group;
    if let Some(term) = group.serving_term() {
        // This cannot be taken back, even if the replicated trim is abandoned.
        let starts = ReplicaQueues::of(&trim.handle).next_starts(term);
        starts.note_committed(carry.start_offset, kept_in_tier(group, trim.tier));
    }
    trim.apply_locally(target);
}

/// Shortens a trim until it is certain that no queue needs its segments. Queues find the records
/// before `cold_end` in the tier.
fn spare_queues(
    local: &ServingNode,
    trim: &Trim,
    bound: LogIndex,
    cold_end: Offset,
) -> Option<QueueTrim> {
    let group = &trim.handle.group;
    let from = uncopied_end(local, cold_end);
    let hold = Hold { bytes: u64::MAX, may_copy: false, backlog_from: from, open_from: from };
    let read = || {
        let limited = group.limit_trim(trim.target_at(bound), hold);
        (limited, group.with_ledgers(Ledgers::metadata_index))
    };
    // The entries that ended the last open messages of a segment could still be truncated.
    let without_ledgers = || Some(read()).filter(|(_, known)| *known == MetadataIndex::ZERO);
    let (limited, known) = group.if_all_applied(read).or_else(without_ledgers)?;
    let has_all_ledgers = queues_of(local, trim.id).iter().all(|it| it.0.get() <= known.get());
    has_all_ledgers.then_some(limited?)
}

/// Returns the leader's tier, if it has the uploads on which a trim relies.
async fn confirm_uploads(local: &ServingNode, trim: &Trim) -> Option<LeaderTier> {
    if trim.uploaded_end == Offset::ZERO {
        return None;
    }
    let leader = ask_leader(local, trim.id).await?;
    let own = trim.handle.group.tier()?;
    if leader.generation != own.generation || leader.uploaded_end < trim.uploaded_end {
        return None;
    }
    Some(leader)
}

async fn ask_leader(local: &ServingNode, id: TopicPartition) -> Option<LeaderTier> {
    let node = choose_node(local, id)?;
    if node == local.host.identity().node {
        return describe_tier(local, id).await.ok();
    }
    if local.metadata().level() < FeatureLevel::FOURTEEN {
        return None;
    }
    match send(local, node, PeerCall::Tier(id)).await {
        Ok(Answer::Tier(tier)) => Some(tier),
        _ => None,
    }
}

/// Describes the tier of a partition that this node leads.
pub(crate) async fn describe_tier(
    local: &ServingNode,
    id: TopicPartition,
) -> Result<LeaderTier, BrokerError> {
    let handle = local.replicas.get(id).ok_or(BrokerError::NoLeader)?;
    let group = Arc::clone(&handle.group);
    let reading = move || group.read_next_start_offset();
    let next_start = local.env.tasks.blocking("tier-start", reading).await;
    let next_start =
        next_start.map_err(|error| BrokerError::Storage { reason: with_causes(&error) })?;
    let group = &handle.group;
    group.read_lease().ok_or(BrokerError::NoLeader)?;
    Ok(LeaderTier {
        generation: group.tier().map_or(0, |list| list.generation),
        uploaded_end: group.uploaded_end(),
        local_start: next_start.unwrap_or_default().max(group.local_start_offset()),
    })
}
