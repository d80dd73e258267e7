//! Compaction. The leader of each partition advances its plan, and every replica executes it.
//!
//! A node runs one round at a time, which bounds its memory and its extra disk space. A committed
//! plan is executed even if the topic is no longer compacted, so that the replicas stay equal. Plans
//! do not advance while this node's clock may be wrong.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_log::LogError;
use duramen_metadata::CompactionConfig;
use duramen_node::{Scan, Scanned, with_causes};
use duramen_queue::{Ledgers, Policy};
use duramen_raft::{CompactionError, CompactionPlan, CompactionRules, DiskRoom, RaftGroup};
use duramen_types::{ErrorKind, Offset, ReplicaId, Term, Timestamp, TopicPartition};
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::access::serving_node::ServingNode;
use crate::deletion::{Compaction, CompactionSettings, confirm};
use crate::forward::format::{Answer, PeerCall};
use crate::forward::send::send;
use crate::{limits, metrics};

/// Never returns.
pub(super) async fn run(local: &ServingNode, rate: u64) {
    tokio::join!(advance_plans(local), execute_plans(local, rate));
}

/// A compacted partition that this node leads.
struct Led {
    id: TopicPartition,
    group: Arc<RaftGroup>,
    term: Term,
    settings: CompactionSettings,
    segment_ms: u64,
}

async fn advance_plans(local: &ServingNode) {
    let mut scan = Scan::default();
    loop {
        sleep(limits::COMPACTION_INTERVAL).await;
        let led = led_partitions(local, scan.next(local));
        let advancing = futures::stream::iter(led).for_each_concurrent(
            limits::COMPACTION_PLANS_IN_PARALLEL,
            |led| async move {
                if timeout(limits::COMPACTION_PLAN_TIMEOUT, advance(local, &led)).await.is_err() {
                    tracing::debug!(partition = %led.id, "compaction was not planned in time");
                }
            },
        );
        advancing.await;
    }
}

fn led_partitions(local: &ServingNode, replicas: Scanned) -> Vec<Led> {
    let led = replicas.into_iter().filter_map(|(id, handle)| {
        let topic = local.metadata().state().topic_by_id(id.topic).cloned()?;
        let settings = CompactionSettings::of(&local.metadata().state(), id.topic)?;
        let (group, segment_ms) = (Arc::clone(&handle.group), topic.config().segment_ms);
        Some(Led { id, term: group.serving_term()?, group, settings, segment_ms })
    });
    led.collect()
}

/// Commits the next plan of a partition, if one is due.
async fn advance(local: &ServingNode, led: &Led) -> Option<()> {
    let Led { id, group, term, settings, .. } = led;
    let config = &settings.config;
    // The sizes of the segments tell little until this replica has executed the last plan.
    let last = group.compaction_plan().filter(|_| !group.has_compaction_work())?;
    // It is unknown which records a new queue needs until its ledger has begun.
    let known = group.with_ledgers(Ledgers::metadata_index).get();
    if local.metadata().state().queues().of_topic(id.topic).any(|(it, _)| it.get() > known) {
        return None;
    }
    let (now, needed) = (local.host.time().confirmed()?, group.tombstones_needed_from(&last));
    let mut plan = last.expire_tombstones(config.tombstone_ms, now, needed);
    if (plan.awaits_replicas() || group.next_replay_start(&plan, plan.end).is_some())
        && let Some(clean) = clean_everywhere(local, led).await
    {
        plan.replay = group.next_replay_start(&plan, clean).unwrap_or(plan.replay);
        if plan.awaits_replicas() && clean > plan.clean {
            let clean_at = local.host.time().confirmed()?;
            plan = CompactionPlan { clean: clean.min(plan.end), clean_at, ..plan };
        }
    }
    plan.end = next_end(local, led, local.host.time().confirmed()?).unwrap_or(plan.end);
    if plan == last {
        return None;
    }
    let planned = Compaction { topic: id.topic, settings: settings.clone(), plan };
    let committed = match confirm(local, vec![planned]).await {
        Ok(confirmed) => confirmed.first()?.commit(group, *term).await.map_err(Into::into),
        Err(error) => Err(error),
    };
    if let Err(error) = committed {
        tracing::debug!(partition = %id, %error, "compaction is postponed");
    }
    Some(())
}

fn next_end(local: &ServingNode, led: &Led, now: Timestamp) -> Option<Offset> {
    let CompactionConfig { dirty_ratio, lag_ms_min, lag_ms_max, .. } = led.settings.config;
    let lag_ms_min = lag_ms_min.max(duplicate_window_ms(local, led.id));
    let rules = CompactionRules { dirty_ratio, lag_ms_min, lag_ms_max, segment_ms: led.segment_ms };
    led.group.next_compaction_end(&rules, now).ok()?
}

/// Returns the longest duplicate window of a partition's queues. A new leader reads its ids from
/// the records.
fn duplicate_window_ms(local: &ServingNode, id: TopicPartition) -> u64 {
    let state = local.metadata().state();
    let queues = state.queues().of_topic(id.topic);
    let windows = queues
        .filter_map(|(_, it)| Policy::parse(&it.name, &it.settings).ok()?.duplicate_window_ms);
    windows.max().map_or(0, i64::unsigned_abs)
}

/// Returns the offset up to which all voters and learners have compacted their logs, if all of them
/// answer. Later members can only copy from these.
async fn clean_everywhere(local: &ServingNode, led: &Led) -> Option<Offset> {
    let members = led.group.appended_members();
    let offsets = join_all(members.iter().map(|member| clean_offset(local, led, *member))).await;
    // `None` is less than any offset.
    offsets.into_iter().min()?.filter(|_| led.group.appended_members() == members)
}

async fn clean_offset(local: &ServingNode, led: &Led, replica: ReplicaId) -> Option<Offset> {
    if replica == led.group.replica() || is_planted(Planted::RemoveTombstonesEarly) {
        return Some(led.group.clean_offset());
    }
    let node = led.group.node_of(replica).filter(|node| local.host.is_node_up(*node))?;
    match send(local, node, PeerCall::CleanOffset(led.id, replica)).await {
        Ok(Answer::CleanOffset(offset)) => Some(offset),
        _ => None,
    }
}

/// Gives one round to each replica that has work, in turn.
async fn execute_plans(local: &ServingNode, rate: u64) {
    let (mut scan, mut failed_at) = (Scan::default(), BTreeMap::<TopicPartition, Instant>::new());
    let mut due = Vec::<TopicPartition>::new();
    loop {
        sleep(limits::COMPACTION_INTERVAL).await;
        failed_at.retain(|_, at| at.elapsed() < limits::COMPACTION_RETRY);
        // A round does not count as a change, so those of the last pass may need another one.
        let mut replicas = scan.next(local);
        replicas.extend(due.iter().filter_map(|id| Some((*id, local.replicas.get(*id)?))));
        replicas.retain(|id, it| !failed_at.contains_key(id) && it.group.has_compaction_work());
        // A replica that is closed in the meantime must not stay in memory.
        due = replicas.into_keys().collect();
        for id in due.iter().copied() {
            let Some(group) = local.replicas.get(id).map(|it| Arc::clone(&it.group)) else {
                continue;
            };
            let Err(error) = execute_round(local, id, &group, rate).await else { continue };
            if error.kind() == ErrorKind::Corrupt {
                local.replicas.take_out(id, group.replica(), error.to_string());
            } else if !group.status().stopped {
                tracing::warn!(partition = %id, error = with_causes(&error), "could not compact");
                metrics::compaction_failed();
                failed_at.insert(id, Instant::now());
            }
        }
    }
}

/// Runs a round at the node's rate. Cancels it if the replica stops or the disk is exhausted.
async fn execute_round(
    local: &ServingNode,
    id: TopicPartition,
    group: &Arc<RaftGroup>,
    rate: u64,
) -> Result<(), CompactionError> {
    let tasks = &local.env.tasks;
    let is_full = || local.host.disk_room() == DiskRoom::Exhausted;
    if rate == 0 || is_full() {
        return Ok(());
    }
    let config = local.metadata().state().topic_by_id(id.topic).map(|topic| topic.config());
    let may_merge = config.is_some_and(|config| config.retention_ms.is_none());
    let memory_bytes = local.options.memory.compaction_bytes();
    let beginning = Arc::clone(group);
    let mut next = tasks
        .blocking("compaction", move || beginning.begin_compaction(may_merge, memory_bytes))
        .await?;
    let mut freed_bytes = 0;
    while let Some(mut round) = next {
        let started = Instant::now();
        let closed = group.status().stopped.then_some(LogError::Closed);
        let cancelled = closed.or(is_full().then_some(LogError::Full));
        // A round that ends is dropped on the other thread, because that may delete a file.
        let stepping = move || {
            let step = cancelled.map_or_else(|| round.step(), |reason| Err(reason.into()))?;
            Ok::<_, CompactionError>((step, (!step.is_last).then_some(round)))
        };
        let (step, rest) = tasks.blocking("compaction", stepping).await?;
        metrics::compacted(&step);
        freed_bytes += step.freed_bytes;
        if step.is_last {
            let offset = group.clean_offset();
            tracing::info!(partition = %id, %offset, freed_bytes, "compacted the log");
        }
        next = rest;
        let due = Duration::from_micros(step.read_bytes.saturating_mul(1_000_000) / rate);
        sleep_until(started + due).await;
    }
    Ok(())
}
