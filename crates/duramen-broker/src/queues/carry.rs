//! Prepares the queues of a partition before records leave its disks or its tier.

use std::sync::Arc;

use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::Queue;
use duramen_node::{MetadataError, OpenReplica};
use duramen_queue::{Call, Carry, Ledgers, Reply};
use duramen_raft::{DiskRoom, RaftGroup};
use duramen_types::{FeatureLevel, LedgerId, Offset, Term, TopicId, TopicPartition};

use super::Queues;
use super::next_starts::Announcement;
use super::shared::ReplicaQueues;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::limits;

/// Why the queues could not be prepared.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CarryError {
    #[error("could not catch up with the metadata of the queues")]
    CatchUp(#[source] MetadataError),
    #[error("could not copy the open messages of the queue {queue:?} forward")]
    Copy { queue: String, source: BrokerError },
}

/// The queues of a partition that this node leads in a term.
pub(crate) struct LedQueues<'a> {
    pub(crate) queues: &'a Queues,
    pub(crate) local: &'a Arc<ServingNode>,
    pub(crate) id: TopicPartition,
    pub(crate) handle: &'a OpenReplica,
    pub(crate) term: Term,
}

impl LedQueues<'_> {
    /// Returns when no queue needs anything before a new start. The queues skip the records before it
    /// that they have not examined, so the deletion must be confirmed.
    pub(crate) async fn prepare_deletion(&self, carry: Carry) -> Result<Announcement, CarryError> {
        // A queue that is created or reset from now on begins after the new start.
        let starts = ReplicaQueues::of(self.handle).next_starts(self.term);
        let announcement = starts.announce(carry.start_offset);
        self.call_each(carry, Call::Carry).await?;
        Ok(announcement)
    }

    /// Returns when the queues expect the records before a new start only in the tier. They may copy
    /// some records from `first` on.
    pub(crate) async fn prepare_offload(
        &self,
        carry: Carry,
        first: Offset,
    ) -> Result<(), CarryError> {
        ReplicaQueues::of(self.handle).next_starts(self.term).raise_local(carry.start_offset);
        self.call_each(carry, |carry| Call::Offload(carry, first)).await
    }

    pub(crate) async fn has_room_for_copies(&self) -> bool {
        let local = Arc::clone(self.local);
        let group = Arc::clone(&self.handle.group);
        let topic = self.id.topic;
        let checking = move || has_room_for_copies(&local, topic, &group);
        self.local.env.tasks.blocking("disk-space", checking).await
    }

    async fn call_each(
        &self,
        carry: Carry,
        call: impl Fn(Carry) -> Call,
    ) -> Result<(), CarryError> {
        let local = self.local;
        let group = &self.handle.group;
        if local.metadata().state().topic_by_id(self.id.topic).is_some_and(|it| it.is_restoring()) {
            // The queues start later, and find the records of their messages in the tier.
            return Ok(());
        }
        let known = group.with_ledgers(Ledgers::metadata_index);
        local.metadata().wait_for(known).await.map_err(CarryError::CatchUp)?;
        let had_room = may_copy(local, group);
        for (ledger, queue) in queues_of(local, self.id) {
            let failed = |source| CarryError::Copy { queue: queue.name.clone(), source };
            let mut next = Some(carry.from);
            while let Some(from) = next {
                if group.serving_term() != Some(self.term) {
                    return Err(failed(BrokerError::NoLeader));
                }
                if had_room && !may_copy(local, group) {
                    return Err(failed(BrokerError::DiskFull));
                }
                let call = call(Carry { from, ..carry });
                let reply = self.queues.call_dispatcher(local, None, self.id, ledger, call).await;
                next = match reply.map_err(failed)? {
                    Reply::Carried(next) => next,
                    _ => return Err(failed(BrokerError::UnexpectedAnswer)),
                };
            }
        }
        Ok(())
    }
}

/// Whether the disks have room for further copies of records that the tier has. Blocks.
pub(super) fn has_room_for_copies(local: &ServingNode, topic: TopicId, group: &RaftGroup) -> bool {
    if is_planted(Planted::CopyColdBacklog) || is_planted(Planted::CountCopiesAsRecords) {
        return true;
    }
    let scale = local.options.scale;
    let mut needed = local
        .options
        .disk_reserve_bytes
        .saturating_add(scale.length(limits::TIER_COPY_HEADROOM_BYTES));
    // Below this level, a queue cannot open a cold message without a copy, so only the disk limits them.
    if local.metadata().level() >= FeatureLevel::FOURTEEN {
        // A tier that is switched off cannot keep the other messages.
        let is_tiered =
            local.metadata().state().topic_by_id(topic).is_some_and(|it| it.tier().is_some());
        if is_tiered
            && group.with_ledgers(Ledgers::attached_bytes)
                >= scale.length(limits::TIER_COPIES_BYTES_MAX)
        {
            return false;
        }
        // A trim waits until it frees twice the size of a partition's copies, and then writes them again.
        let replicas = local.replicas.all();
        let copied: u64 =
            replicas.iter().map(|(_, it)| it.group.with_ledgers(Ledgers::attached_bytes)).sum();
        needed = needed.saturating_add(copied.saturating_mul(3));
    }
    local.host.may_lead_records(group)
        && local.env.disk.free_bytes(&local.options.dir).is_ok_and(|free| free >= needed)
}

/// Returns the first message that keeps the objects of a tier that is switched off.
pub(crate) fn holds_switch_off(
    local: &ServingNode,
    id: TopicPartition,
    group: &RaftGroup,
) -> Option<Offset> {
    let stored = group.tier()?.offsets();
    let start = stored.start.max(local.first_offset(id));
    let end = stored.end.min(group.local_start_offset());
    group.with_ledgers(|it| it.first_set_aside(start..end))
}

/// Returns the offset before which open messages need no copy on the disks.
pub(crate) fn uncopied_end(local: &ServingNode, uploaded_end: Offset) -> Offset {
    if is_planted(Planted::CopyColdBacklog) {
        return Offset::ZERO;
    }
    if local.metadata().level() >= FeatureLevel::FOURTEEN { uploaded_end } else { Offset::ZERO }
}

/// Whether the disks have room for copies of the partition's open messages.
pub(crate) fn may_copy(local: &ServingNode, group: &RaftGroup) -> bool {
    let tier_end = uncopied_end(local, group.uploaded_end());
    local.host.may_lead_records(group)
        || (local.host.disk_room() != DiskRoom::Exhausted
            && group.with_ledgers(|it| it.copied_messages(tier_end)) <= limits::FEW_OPEN_MESSAGES)
}

pub(crate) fn queues_of(local: &ServingNode, id: TopicPartition) -> Vec<(LedgerId, Arc<Queue>)> {
    let state = local.metadata().state();
    state.queues().of_topic(id.topic).map(|(ledger, queue)| (ledger, Arc::clone(queue))).collect()
}
