//! Retention. The leader of each partition decides what is deleted, and proposes it as a command,
//! so that all replicas have the same log start. Only a replica whose disk is exhausted deletes old
//! segments on its own, because the command may be behind records that it cannot store.
//!
//! Age counts from the append time, not from the records' own timestamps, so old data can be
//! loaded. Retention by time pauses while this node's clock may be wrong.
//!
//! Queues hold retention back up to `retention.hold.bytes`. Beyond that, their open messages are
//! copied forward before the trim.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_log::SegmentInfo;
use duramen_queue::{Call, Carry, Ledgers, Reply};
use duramen_raft::{DiskRoom, Expiry, Hold, QueueTrim, RaftGroup, TrimTarget};
use duramen_types::{LedgerId, MetadataIndex, Offset, Term, TopicPartition};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::error::BrokerError;
use crate::limits;
use crate::local_node::LocalNode;
use crate::partition::PartitionHandle;
use crate::queues::actor;

/// Never returns. A partition that cannot commit does not delay the others: each partition has at
/// most one proposal in flight, and each proposal has a deadline.
pub(super) async fn run(local: &Arc<LocalNode>) {
    let mut interval = tokio::time::interval(limits::RETENTION_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut under_way = BTreeSet::new();
    let mut proposals = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(id) = proposals.next(), if !proposals.is_empty() => {
                under_way.remove(&id);
            }
            _ = interval.tick() => {
                for (id, handle) in local.replicas.all() {
                    if !under_way.contains(&id)
                        && let Some((trim, term)) = decide(local, id, &handle.group)
                    {
                        under_way.insert(id);
                        proposals.push(propose(local, id, handle, trim, term));
                    }
                }
            }
        }
    }
}

/// Seals the active segment if it is too old. Returns the new log start that this replica should
/// propose, if it is the leader.
fn decide(local: &LocalNode, id: TopicPartition, group: &RaftGroup) -> Option<(QueueTrim, Term)> {
    let (config, first_offset) = {
        let state = local.metadata().state();
        let topic =
            state.topic_by_id(id.topic).filter(|it| !it.is_internal() && !it.is_restoring())?;
        (topic.config(), topic.partition(id.partition)?.first_offset)
    };
    let now = local.host.time().confirmed();
    let expiry = now.zip(config.retention_ms).map(|(now, ms)| {
        let ms = i64::try_from(ms).unwrap_or(i64::MAX);
        Expiry { now, before: now.saturating_add_millis(-ms) }
    });
    if let Some(expiry) = expiry
        && let Err(error) = group.roll_if_older(expiry.before)
    {
        tracing::debug!(partition = %id, %error, "could not roll a segment for retention");
        return None;
    }
    let is_exhausted = local.host.disk_room() == DiskRoom::Exhausted;
    let term = group.serving_term();
    if term.is_none() && !is_exhausted {
        return None;
    }
    if let Some(term) = term
        && group.is_ahead_of_time()
    {
        // This deletes nothing. The entry has a correct append time, so retention by time resumes.
        return Some((QueueTrim::default(), term));
    }
    let deleted = deleted_target(&group.segments(), first_offset);
    let targets = group.trim_target(expiry, config.retention_bytes).into_iter().chain(deleted);
    let target = targets.max_by_key(|target| target.index)?;
    if is_exhausted {
        trim_locally(local, id, group, target);
    }
    let hold = Hold { bytes: config.hold_bytes, may_copy: may_copy(local, group) };
    Some((group.limit_trim(target, hold)?, term?))
}

/// Trims this replica alone, as far as it is certain that no queue needs the segments.
fn trim_locally(local: &LocalNode, id: TopicPartition, group: &RaftGroup, target: TrimTarget) {
    let applied_end = group.progress().borrow().applied_end;
    let trim = group.limit_trim(target, Hold { bytes: u64::MAX, may_copy: false });
    let known = group.with_ledgers(Ledgers::metadata_index);
    // The entries that ended the last open messages of a segment could still be truncated.
    let is_final = applied_end >= group.log_end() || known == MetadataIndex::ZERO;
    let has_all_ledgers = ledgers_of(local, id).iter().all(|ledger| ledger.get() <= known.get());
    if let Some(QueueTrim { target, .. }) = trim.filter(|_| is_final && has_all_ledgers) {
        tracing::info!(partition = %id, bytes = target.bytes, "trimming the log of this replica");
        group.trim_locally(target);
    }
}

/// Whether the disks have room for copies of the partition's open messages.
fn may_copy(local: &LocalNode, group: &RaftGroup) -> bool {
    local.host.may_lead_records(group)
        || (local.host.disk_room() != DiskRoom::Exhausted
            && group.with_ledgers(Ledgers::open_messages) <= limits::FEW_OPEN_MESSAGES)
}

fn ledgers_of(local: &LocalNode, id: TopicPartition) -> Vec<LedgerId> {
    local.metadata().state().queues().of_topic(id.topic).map(|(ledger, _)| ledger).collect()
}

/// Returns the new log start after the segments whose records were all deleted by clients. A record
/// after these segments was deleted too, so the segments are committed.
fn deleted_target(segments: &[SegmentInfo], first_offset: Offset) -> Option<TrimTarget> {
    let is_deleted = |segment: &&SegmentInfo| segment.sealed && segment.end_offset < first_offset;
    let (mut bytes, mut target) = (0, None);
    for segment in segments.iter().take_while(is_deleted) {
        bytes += segment.bytes;
        target = Some(TrimTarget { index: segment.last_index.next(), bytes });
    }
    target
}

async fn propose(
    local: &Arc<LocalNode>,
    id: TopicPartition,
    handle: Arc<PartitionHandle>,
    QueueTrim { target, carry }: QueueTrim,
    term: Term,
) -> TopicPartition {
    let proposed = async {
        prepare_queues(local, id, &handle, carry).await?;
        handle.group.propose_log_start(target.index, term).await.map_err(BrokerError::from)
    };
    match tokio::time::timeout(limits::RETENTION_TIMEOUT, proposed).await {
        Ok(Ok(())) if target.bytes == 0 => {
            tracing::info!(partition = %id, "corrected an append time that was in the future");
        }
        Ok(Ok(())) => {
            tracing::info!(partition = %id, bytes = target.bytes, "retention trims the log");
        }
        Ok(Err(error)) => tracing::debug!(partition = %id, %error, "retention is postponed"),
        Err(_) => tracing::debug!(partition = %id, "retention was not committed in time"),
    }
    id
}

/// Returns when no queue of the partition needs anything before the new log start.
async fn prepare_queues(
    local: &Arc<LocalNode>,
    id: TopicPartition,
    handle: &PartitionHandle,
    carry: Carry,
) -> Result<(), BrokerError> {
    // A queue that is created from now on begins after the new start.
    handle.queues.next_start.raise(carry.start_offset);
    local.metadata().wait_for(handle.group.with_ledgers(Ledgers::metadata_index)).await?;
    let had_room = may_copy(local, &handle.group);
    for ledger in ledgers_of(local, id) {
        let mut next = Some(carry.from);
        while let Some(from) = next {
            if had_room && !may_copy(local, &handle.group) {
                return Err(BrokerError::DiskFull);
            }
            next = match actor::call(local, None, id, ledger, Call::Carry(Carry { from, ..carry }))
                .await?
            {
                Reply::Carried(next) => next,
                _ => return Err(BrokerError::UnexpectedAnswer),
            };
        }
    }
    Ok(())
}
