//! Consumers join, leave and crash while coordinators are killed. Every record must be processed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use duramen_client::{
    Client, GroupConsumer, GroupEvent, GroupEvents, GroupOptions, GroupPhase, NewTopic, PartitionId,
};
use duramen_env::{Random, SeededRandom};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::feed::Feed;
use super::processed::{AssignmentProgress, ProcessedRecords};
use super::{TOPIC, client_of, subscription};
use crate::campaign::{Figures, Finding, progress};
use crate::processes::{Cluster, Outcome, eventually};

const GROUP: &str = "churn";

/// Session timeout of every consumer, after which the partitions of a crashed one are reassigned.
const SESSION: Duration = Duration::from_secs(3);

/// Maximum time to process the remaining records at the end.
const DRAINED_WITHIN: Duration = Duration::from_secs(120);

/// Options of a run.
#[derive(Clone, Copy, Debug)]
pub struct ChurnOptions {
    /// Total number of records.
    pub records: u64,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of simultaneous consumers.
    pub consumers: u64,
    /// Duration of the churn, in seconds.
    pub seconds: u64,
    /// Number of times that the coordinator is killed.
    pub coordinator_kills: u64,
    /// Seed for all random choices.
    pub seed: u64,
}

/// State shared by all consumers.
#[derive(Default)]
struct Shared {
    processed: ProcessedRecords,
    over: AtomicBool,
    joins: AtomicU64,
    leaves: AtomicU64,
    crashes: AtomicU64,
    lost: AtomicU64,
    disorder: AtomicU64,
    /// Upper bound for the number of records that were processed but not committed before a crash
    /// or the end of a membership.
    uncommitted: AtomicU64,
    problems: Mutex<Vec<String>>,
}

impl Shared {
    fn add(counter: &AtomicU64, more: u64) {
        counter.fetch_add(more, Ordering::Relaxed);
    }

    fn problem(&self, what: String) {
        self.problems.lock().unwrap_or_else(PoisonError::into_inner).push(what);
    }
}

/// Runs a cluster of three nodes under churn.
///
/// # Errors
/// The cluster or a client did not start, or the records could not be produced.
pub async fn churn(program: &Path, options: ChurnOptions) -> Outcome<(Figures, Vec<Finding>)> {
    let mut cluster = Cluster::start(program, 3).await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(options.partitions).replication_factor(3);
    client.admin().create_topic(topic).await?;

    let shared = Arc::new(Shared::default());
    let seconds = options.seconds.max(1);
    let began = Instant::now();
    let per_second = options.records.div_ceil(seconds).max(1);
    let feed = Feed::start(client.clone(), options.partitions, per_second, options.records);
    let mut consumers = JoinSet::new();
    for slot in 0..options.consumers {
        let random = SeededRandom::new(options.seed * 1_000 + slot);
        consumers.spawn(consume(Arc::clone(&shared), cluster.addresses(), random));
    }
    let mut watching = JoinSet::new();
    watching.spawn(watch(Arc::clone(&shared), client.clone()));

    let kills = kill_coordinators(&mut cluster, &client, options, began).await?;
    tokio::time::sleep_until(began + Duration::from_secs(seconds)).await;
    let sent = feed.finish().await?;
    let ends = ends(&client).await?;
    let drained = drain(&shared, &ends).await;
    shared.over.store(true, Ordering::Relaxed);
    while let Some(consumer) = consumers.join_next().await {
        consumer?;
    }
    let stable_checks = watching.join_next().await.transpose()?.unwrap_or(0);
    let (figures, findings) = report(&options, &shared, sent, &ends, (kills, stable_checks));
    if drained.is_ok() && findings.is_empty() {
        cluster.passed();
    }
    Ok((figures, findings))
}

/// Repeatedly kills the node that coordinates the group.
async fn kill_coordinators(
    cluster: &mut Cluster,
    client: &Client,
    options: ChurnOptions,
    began: Instant,
) -> Outcome<u64> {
    let every =
        Duration::from_secs(options.seconds) / u32::try_from(options.coordinator_kills + 1)?;
    for kill in 1..=options.coordinator_kills {
        tokio::time::sleep_until(began + every * u32::try_from(kill)?).await;
        let node = eventually("the group has a coordinator", async || {
            let described = client.groups().describe(GROUP).await?;
            Ok(described.coordinator.ok_or("no coordinator known")?)
        })
        .await?;
        cluster.node_named(node).kill().await?;
        progress(format_args!("killing node {node}, the group's coordinator"));
        cluster.node_named(node).start()?;
        cluster.wait_ready().await?;
    }
    Ok(options.coordinator_kills)
}

/// Returns the end offset of each partition.
async fn ends(client: &Client) -> Outcome<BTreeMap<u32, u64>> {
    let listed = client.admin().list_offsets(TOPIC, &BTreeMap::new()).await?;
    let end = |(id, at): (PartitionId, duramen_client::PartitionOffsets)| {
        (id.get(), at.high_watermark.get())
    };
    Ok(listed.into_iter().map(end).collect())
}

async fn drain(shared: &Shared, ends: &BTreeMap<u32, u64>) -> Outcome {
    let until = Instant::now() + DRAINED_WITHIN;
    while shared.processed.missing(ends) > 0 {
        if Instant::now() > until {
            return Err("some records were not processed in time".into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn report(
    options: &ChurnOptions,
    shared: &Shared,
    sent: u64,
    ends: &BTreeMap<u32, u64>,
    (kills, stable_checks): (u64, u64),
) -> (Figures, Vec<Finding>) {
    let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let counts = shared.processed.counts();
    let (missing, duplicates) =
        (shared.processed.missing(ends), counts.processed - counts.distinct);
    let mut figures = Figures::default();
    figures
        .set("records", sent)
        .set("partitions", options.partitions)
        .set("seconds", options.seconds)
        .set("coordinator_kills", kills)
        .set("joins", of(&shared.joins))
        .set("leaves", of(&shared.leaves))
        .set("crashes", of(&shared.crashes))
        .set("processed", counts.processed)
        .set("missing", missing)
        .set("out_of_order", of(&shared.disorder))
        .set("duplicates", duplicates)
        .set("duplicates_max", of(&shared.uncommitted))
        .set("memberships_lost", of(&shared.lost))
        .set("stable_checks", stable_checks);
    let mut problems = shared.problems.lock().unwrap_or_else(PoisonError::into_inner).clone();
    if missing > 0 {
        problems.push(format!("{missing} records were not processed"));
    }
    if of(&shared.disorder) > 0 {
        problems.push("records of a partition were out of order".to_owned());
    }
    if duplicates > of(&shared.uncommitted) {
        let most = of(&shared.uncommitted);
        problems.push(format!("{duplicates} duplicates, but only {most} records were uncommitted"));
    }
    if stable_checks == 0 {
        problems.push("the group was never stable".to_owned());
    }
    let repeat = format!("cargo xtask groups churn --seed {}", options.seed);
    let finding = |what| Finding { what, repeat: repeat.clone() };
    (figures, problems.into_iter().map(finding).collect())
}

/// Observes the group. Whenever it is stable, every partition must be read by its intended member.
/// Returns how often the group was stable.
async fn watch(shared: Arc<Shared>, client: Client) -> u64 {
    let mut seen = 0;
    while !shared.over.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let Ok(described) = client.groups().describe(GROUP).await else { continue };
        if described.phase != GroupPhase::Stable {
            continue;
        }
        seen += 1;
        let members: BTreeSet<&str> =
            described.members.iter().map(|member| member.member_id.as_str()).collect();
        for partition in &described.partitions {
            let holder = partition.holder.as_deref();
            if holder.is_none_or(|holder| !members.contains(holder))
                || partition.holder != partition.target
            {
                shared.problem(format!("the group is stable, but not {partition:?}"));
            }
        }
    }
    seen
}

/// Runs one consumer after the other until the test ends.
async fn consume(shared: Arc<Shared>, nodes: Vec<String>, random: SeededRandom) {
    while !shared.over.load(Ordering::Relaxed) {
        let life = Duration::from_millis(1_500 + random.below(7_000));
        let crashes = random.below(3) == 0;
        if let Err(error) = run_consumer(&shared, &nodes, life, crashes).await {
            progress(format_args!("a consumer failed: {error}"));
        }
    }
}

async fn run_consumer(shared: &Shared, nodes: &[String], life: Duration, crashes: bool) -> Outcome {
    let client = client_of(nodes).await?;
    let options = GroupOptions { session: SESSION, ..GroupOptions::default() };
    let mut consumer = client.group_consumer(GROUP, subscription(), options).await?;
    Shared::add(&shared.joins, 1);
    let events = consumer.events();
    let mut tenure = AssignmentProgress::default();
    let read = read(shared, &mut consumer, &mut tenure, Instant::now() + life).await;
    if read.is_ok() && crashes && !shared.over.load(Ordering::Relaxed) {
        Shared::add(&shared.crashes, 1);
        let id = consumer.member_id();
        consumer.abort();
        follow(shared, &events, &mut tenure);
        Shared::add(&shared.uncommitted, uncommitted(&client, &id, &tenure).await);
        return Ok(());
    }
    let ended = match read {
        Ok(()) => consumer.close().await.map_err(Into::into),
        Err(error) => Err(error),
    };
    follow(shared, &events, &mut tenure);
    if ended.is_ok() {
        Shared::add(&shared.leaves, 1);
    } else {
        Shared::add(&shared.uncommitted, tenure.beyond(|_| 0));
    }
    ended
}

/// Processes records until `end`.
async fn read(
    shared: &Shared,
    consumer: &mut GroupConsumer,
    tenure: &mut AssignmentProgress,
    end: Instant,
) -> Outcome {
    while !shared.over.load(Ordering::Relaxed) && Instant::now() < end {
        let wake = end.min(Instant::now() + Duration::from_millis(200));
        let Ok(next) = tokio::time::timeout_at(wake, consumer.next()).await else { continue };
        let record = next.ok_or("the consumer ended unexpectedly")??;
        follow(shared, &consumer.events(), tenure);
        let (partition, offset) = (record.partition.get(), record.offset.get());
        shared.processed.note(partition, offset);
        if !tenure.note(partition, offset) {
            Shared::add(&shared.disorder, 1);
        }
        record.done();
    }
    Ok(())
}

/// Applies the changes of the assignment that preceded the last record. Returned partitions were
/// committed before; for lost ones, the committed offset is unknown.
fn follow(shared: &Shared, events: &GroupEvents, tenure: &mut AssignmentProgress) {
    while let Some(event) = events.try_next() {
        match event {
            GroupEvent::Granted(partitions) | GroupEvent::Released(partitions) => {
                for of in partitions {
                    tenure.forget(of.partition.get());
                }
            }
            GroupEvent::Lost(partitions) => {
                Shared::add(&shared.lost, u64::from(!partitions.is_empty()));
                for of in partitions {
                    Shared::add(&shared.uncommitted, tenure.forget(of.partition.get()));
                }
            }
            GroupEvent::Fenced { partition: of, .. } => {
                Shared::add(&shared.uncommitted, tenure.forget(of.partition.get()));
            }
            _ => {}
        }
    }
}

/// Returns how many records a crashed consumer had processed but not committed. At most these may
/// be processed again. While the consumer is still a member, no other one has continued.
async fn uncommitted(client: &Client, member_id: &str, tenure: &AssignmentProgress) -> u64 {
    let described = client.groups().describe(GROUP).await.ok();
    let described = described
        .filter(|described| described.members.iter().any(|member| member.member_id == member_id));
    let Some(described) = described else { return tenure.beyond(|_| 0) };
    tenure.beyond(|partition| {
        let mut all = described.partitions.iter();
        let found = all.find(|of| of.partition.partition.get() == partition);
        let committed = found.and_then(|found| found.committed.as_ref());
        committed.map_or(0, |committed| committed.offset.get())
    })
}
