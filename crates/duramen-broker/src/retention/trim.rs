//! Retention. The leader of each partition decides what is deleted, and proposes it as a command,
//! so that all replicas have the same log start. Only a replica whose disk is exhausted deletes old
//! segments on its own (`alone`). Both kinds of trims are confirmed first (`deletion`).
//!
//! Age counts from the append time, not from the records' own timestamps, so old data can be
//! loaded. Retention by time pauses while this node's clock may be wrong.
//!
//! Queues hold retention back up to `retention.hold.bytes`. Beyond that, their open messages are
//! copied forward before the trim.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_env::rare::Rare;
use duramen_log::SegmentInfo;
use duramen_metadata::TierConfig;
use duramen_node::{OpenReplica, Scan, with_causes};
use duramen_raft::{DiskRoom, Expiry, Hold, ProposeError, QueueTrim, TrimTarget};
use duramen_types::{LogIndex, Offset, Term, TopicPartition};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::{alone, restoring, tiered};
use crate::access::serving_node::ServingNode;
use crate::deletion::{Confirmed, Deletion as _, Trim, confirm};
use crate::error::BrokerError;
use crate::queues::Queues;
use crate::queues::carry::{CarryError, LedQueues, holds_switch_off, may_copy, uncopied_end};
use crate::queues::shared::ReplicaQueues;
use crate::{limits, metrics};

/// Why a trim that is due was not made.
#[derive(Debug, thiserror::Error)]
enum TrimError {
    #[error("could not confirm the settings with the leader of the metadata")]
    Confirm(#[source] BrokerError),
    #[error(transparent)]
    Carry(#[from] CarryError),
    #[error("could not commit the new log start")]
    Commit(#[source] ProposeError),
    #[error("could not trim in time")]
    TimedOut,
}

/// Counts failed trims, and logs one of them in each interval.
#[derive(Default)]
struct Failures {
    warned_at: Option<Instant>,
}

impl Failures {
    /// `id` is `None` if all partitions are affected.
    fn note(&mut self, id: Option<TopicPartition>, error: &TrimError) {
        metrics::retention_failed();
        let (partition, error) = (id.map(tracing::field::display), with_causes(error));
        if self.warned_at.is_some_and(|at| at.elapsed() < limits::RETENTION_WARN_INTERVAL) {
            tracing::debug!(partition, error, "retention is postponed");
        } else {
            self.warned_at = Some(Instant::now());
            tracing::warn!(partition, error, "retention is postponed");
        }
    }
}

/// Never returns. The trims of one tick share a confirmation. A partition that cannot commit does
/// not delay the others: each partition has at most one trim in flight, which has a deadline.
pub(super) async fn run(queues: &Queues, local: &Arc<ServingNode>) {
    let mut interval = tokio::time::interval(limits::RETENTION_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut under_way, mut failures) = (BTreeSet::new(), Failures::default());
    let mut scan = Scan::default();
    let (mut confirming, mut trims) = (FuturesUnordered::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            biased;
            Some((id, trimmed)) = trims.next(), if !trims.is_empty() => {
                under_way.remove(&id);
                // A trim also ends when its topic is deleted, or another replica takes the lead.
                if let Err(error) = trimmed && local.replicas.leads(id) {
                    failures.note(Some(id), &error);
                }
            }
            Some(confirmed) = confirming.next(), if !confirming.is_empty() => {
                let confirmed: Result<Vec<Confirmed<Trim>>, BrokerError> = confirmed;
                match confirmed {
                    Ok(all) => for trim in all {
                        under_way.insert(trim.id);
                        trims.push(execute_in_time(queues, local, trim));
                    },
                    Err(error) => failures.note(None, &TrimError::Confirm(error)),
                }
            }
            _ = interval.tick(), if confirming.is_empty() => {
                let idle = scan.next(local).into_iter().filter(|it| !under_way.contains(&it.0));
                let due = idle.filter_map(|(id, handle)| plan(local, id, handle));
                confirming.push(confirm(local, due.collect()));
            }
        }
    }
}

/// Seals the active segment if it is too old. Returns the trim that is due according to this node's
/// copy of the metadata.
fn plan(local: &ServingNode, id: TopicPartition, handle: Arc<OpenReplica>) -> Option<Trim> {
    if let Some(topic) = restoring::topic(local, id) {
        return restoring::plan(&topic, id, handle)
            .filter(|it| replicated_trim(local, it).is_some());
    }
    let group = &handle.group;
    let (config, tier, first_offset) = {
        let state = local.metadata().state();
        let topic =
            state.topic_by_id(id.topic).filter(|it| !it.is_internal() && !it.is_restoring())?;
        (
            topic.config(),
            TierConfig::of(&topic.settings),
            topic.partition(id.partition)?.first_offset,
        )
    };
    let now = local.host.time().confirmed();
    let expiry_after = |ms: Option<u64>| {
        now.zip(ms).map(|(now, ms)| {
            let ms = i64::try_from(ms).unwrap_or(i64::MAX);
            Expiry { now, before: now.saturating_add_millis(-ms) }
        })
    };
    let expiry = expiry_after(config.retention_ms);
    let local_expiry = expiry_after(tier.and_then(|it| it.local_retention_ms));
    if let Some(expiry) = local_expiry.or(expiry)
        && let Err(error) = group.roll_if_older(expiry.before)
    {
        tracing::debug!(partition = %id, %error, "could not roll a segment for retention");
        return None;
    }
    let term = group.serving_term();
    if term.is_none() && local.host.disk_room() != DiskRoom::Exhausted {
        return None;
    }
    let deleted = deleted_target(&group.segments(), first_offset);
    let targets = group.trim_target(expiry, config.retention_bytes).into_iter().chain(deleted);
    let total = targets.map(|target| target.index).max();
    let mut bound = total;
    let uploaded_end = tier.map_or(Offset::ZERO, |_| group.uploaded_end());
    if let Some(tier) = tier {
        let target = group.local_trim_target(local_expiry, tier.local_retention_bytes);
        bound = tiered::bound(group, total, target.map(|it| it.index), first_offset, uploaded_end);
    } else if holds_switch_off(local, id, group).is_some() {
        // A gap after the objects would hide them from backups.
        bound = tiered::bound(group, total, None, first_offset, group.uploaded_end());
    }
    let bound = bound.or(group.is_ahead_of_time().then_some(LogIndex::ZERO))?;
    let total_bound = total.unwrap_or(LogIndex::ZERO).min(bound);
    let trim = Trim { id, handle, config, tier, term, uploaded_end, bound, total_bound };
    (alone::is_due(local, &trim) || replicated_trim(local, &trim).is_some()).then_some(trim)
}

/// Returns the new log start that this replica should propose, if it has led since the plan.
fn replicated_trim(local: &ServingNode, trim: &Trim) -> Option<(QueueTrim, Term)> {
    let group = &trim.handle.group;
    let term = trim.term.filter(|term| group.serving_term() == Some(*term))?;
    if group.is_ahead_of_time() {
        // This deletes nothing. The entry has a correct append time, so retention by time resumes.
        return Some((QueueTrim::default(), term));
    }
    // The bound of a tiered partition spares its backlog.
    let bytes = if trim.tier.is_some() { 0 } else { trim.config.hold_bytes };
    let hold = Hold {
        bytes,
        may_copy: may_copy(local, group),
        backlog_from: trim.uploaded_end,
        open_from: uncopied_end(local, trim.uploaded_end),
    };
    Some((group.limit_trim(trim.target(), hold)?, term))
}

/// Returns the new log start after the segments whose records were all deleted by clients. A record
/// after these segments was deleted too, so they are committed on the leader.
fn deleted_target(segments: &[SegmentInfo], first_offset: Offset) -> Option<TrimTarget> {
    let is_deleted = |segment: &&SegmentInfo| segment.sealed && segment.end_offset < first_offset;
    let (mut bytes, mut target) = (0, None);
    for segment in segments.iter().take_while(is_deleted) {
        bytes += segment.bytes;
        target = Some(TrimTarget { index: segment.last_index.next(), bytes });
    }
    target
}

async fn execute_in_time(
    queues: &Queues,
    local: &Arc<ServingNode>,
    trim: Confirmed<Trim>,
) -> (TopicPartition, Result<(), TrimError>) {
    let executed =
        tokio::time::timeout(limits::RETENTION_TIMEOUT, execute(queues, local, &trim)).await;
    (trim.id, executed.unwrap_or(Err(TrimError::TimedOut)))
}

/// Trims as much of a confirmed bound as the queues allow now. A queue may have begun during the
/// confirmation.
async fn execute(
    queues: &Queues,
    local: &Arc<ServingNode>,
    trim: &Confirmed<Trim>,
) -> Result<(), TrimError> {
    alone::execute(local, trim).await;
    if trim.has_lost_uploads() {
        return Ok(());
    }
    let id = trim.id;
    let group = &trim.handle.group;
    let _alone = ReplicaQueues::of(&trim.handle).deleting.lock().await;
    let Some((QueueTrim { target, carry }, term)) = replicated_trim(local, trim) else {
        return Ok(());
    };
    let queues = LedQueues { queues, local, id, handle: &trim.handle, term };
    let mut announcement = None;
    if trim.tier.is_some() && carry.start_offset <= group.uploaded_end() {
        queues.prepare_offload(carry, group.local_start_offset()).await?;
    } else if trim.tier.is_some()
        && carry.start_offset > tiered::first_needed(group, local.first_offset(id))
    {
        // A queue was reset after the plan.
        return Ok(());
    } else {
        announcement = Some(queues.prepare_deletion(carry).await?);
    }
    // The copies may have taken long. If the retention was raised meanwhile, the records stay.
    if trim.has_lost_uploads() || !trim.is_allowed(&local.metadata().state()) {
        return Ok(());
    }
    let committing = async {
        if tiered::drops_objects(local, trim, carry.start_offset) {
            trim.commit_with_objects(target, carry.start_offset, term).await
        } else {
            trim.commit(target, term).await
        }
    };
    let committed = match announcement {
        Some(announcement) => announcement.commit(group, trim.tier, committing).await,
        None => committing.await,
    };
    committed.map_err(TrimError::Commit)?;
    if target.bytes == 0 {
        Rare::AppendTimeIsCorrected.reach();
        tracing::info!(partition = %id, "corrected an append time that was in the future");
    } else {
        tracing::info!(partition = %id, bytes = target.bytes, "retention trims the log");
    }
    Ok(())
}
