//! The node's queue of uploads, and that of cleanups. A partition is in each at most once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_env::Boxed;
use duramen_node::Scan;
use duramen_types::TopicPartition;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::bucket::Bucket;
use super::job::{Job, notes};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::limits;
use crate::queues::Queues;

const AGE_STEP_SECONDS: u64 = 30;

#[derive(Clone, Copy, Debug)]
pub(super) enum Lane {
    Upload,
    Cleanup,
}

/// Never returns. Finding no work needs no request, and wakes no partition.
pub(super) async fn run(
    bucket: &Arc<Bucket>,
    local: &Arc<ServingNode>,
    queues: &Queues,
    lane: Lane,
) {
    let mut interval = tokio::time::interval(limits::TIER_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut scan, mut warned_at) = (Scan::default(), None::<Instant>);
    let (mut waiting, mut under_way) =
        (BTreeMap::<TopicPartition, (u64, Instant)>::new(), BTreeSet::<TopicPartition>::new());
    let mut jobs =
        FuturesUnordered::<Boxed<'static, (TopicPartition, Result<bool, BrokerError>)>>::new();
    loop {
        let done = tokio::select! {
            biased;
            _ = interval.tick() => None,
            Some(done) = jobs.next(), if !jobs.is_empty() => Some(done),
        };
        let mut candidates: Vec<TopicPartition> = Vec::new();
        if let Some((id, outcome)) = done {
            under_way.remove(&id);
            match outcome {
                Ok(has_advanced) => candidates.extend(has_advanced.then_some(id)),
                Err(_) if !local.replicas.leads(id) => {}
                Err(_)
                    if warned_at
                        .is_some_and(|at| at.elapsed() < limits::RETENTION_WARN_INTERVAL) => {}
                Err(error) => {
                    warned_at = Some(Instant::now());
                    tracing::warn!(partition = %id, ?lane, %error, "the tier is behind");
                }
            }
        } else {
            candidates.extend(scan.next(local).into_keys().filter(|id| !under_way.contains(id)));
        }
        for id in candidates {
            let Some(job) = Job::open(bucket, local, id) else { continue };
            let rank = match lane {
                Lane::Upload => job.due_bytes().await,
                Lane::Cleanup => job.has_cleanup().then_some(0),
            };
            match rank {
                Some(bytes) => waiting.entry(id).or_insert((0, Instant::now())).0 = bytes,
                None => notes(&job.handle).errors[lane as usize] = None,
            }
        }
        while jobs.len() < limits::TIER_JOBS_MAX
            && let Some(id) = take_next(&mut waiting)
        {
            let Some(job) = Job::open(bucket, local, id) else { continue };
            under_way.insert(id);
            let task = local.env.tasks.critical("tier", execute(job, queues.clone(), lane));
            jobs.push(Box::pin(async move { (id, task.join().await.unwrap_or(Ok(false))) }));
        }
    }
}

/// Takes the partition that has waited longest. Within one step of age, takes the fullest.
fn take_next(waiting: &mut BTreeMap<TopicPartition, (u64, Instant)>) -> Option<TopicPartition> {
    let now = Instant::now();
    let ranks = waiting.iter().map(|(id, (bytes, since))| {
        (now.duration_since(*since).as_secs() / AGE_STEP_SECONDS, *bytes, *id)
    });
    let (_, _, id) = ranks.max()?;
    waiting.remove(&id).map(|_| id)
}

/// Returns whether the partition may have more work at once.
async fn execute(job: Job, queues: Queues, lane: Lane) -> Result<bool, BrokerError> {
    let outcome = match lane {
        Lane::Upload => Box::pin(job.upload()).await,
        Lane::Cleanup => Box::pin(job.clean_up(&queues)).await.map(|()| false),
    };
    notes(&job.handle).errors[lane as usize] = outcome.as_ref().err().map(BrokerError::describe);
    if matches!((lane, &outcome), (Lane::Upload, Err(BrokerError::Tier { .. }))) {
        job.bucket.health.doubt();
    }
    drop(job);
    if outcome.is_err() {
        sleep(limits::TIER_RETRY).await;
    }
    outcome
}
