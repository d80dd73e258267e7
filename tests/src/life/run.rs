//! Runs the rounds: an event, and then the checks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use duramen_client::{Client, NewTopic};
use duramen_env::SeededRandom;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::event::Events;
use super::offsets::{GROUPS, Offsets};
use super::{Event, Machines, PARTITIONS, TOPIC, reader};
use crate::campaign::{Figures, Finding, progress};
use crate::groups::ProcessedRecords;
use crate::processes::{Load, LoadOptions, Outcome};
use crate::workload::Recorder;

/// Number of records that each partition must acknowledge before and after an event.
const RECORDS: usize = 20;

/// Delay of a producer after each record. The load must be present in every event, but a long run
/// must not fill the disk.
const PAUSE: Duration = Duration::from_millis(5);

/// Options of a run.
#[derive(Clone, Debug)]
pub struct LifeOptions {
    /// The program to test.
    pub program: PathBuf,
    /// Number of rounds, with one event each.
    pub rounds: u64,
    /// Seed for all random choices.
    pub seed: u64,
}

/// The clients of one round.
struct Clients {
    client: Client,
    load: Load,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

/// Everything that the clients of all rounds have seen, and the results of the checks.
#[derive(Default)]
struct Seen {
    history: Recorder,
    offsets: Offsets,
    processed: Arc<ProcessedRecords>,
    events: Vec<Event>,
    lost_records: u64,
    lost_groups: usize,
}

impl Clients {
    async fn start(machines: &Machines, seen: &mut Seen) -> Outcome<Self> {
        let client = machines.cluster.client().await?;
        let options = LoadOptions {
            partitions: PARTITIONS,
            window: 1,
            pause: PAUSE,
            ..LoadOptions::default()
        };
        let load = Load::resume(&client, TOPIC, options, &seen.history);
        let (stop, mut tasks) = (watch::Sender::new(false), JoinSet::new());
        seen.offsets.commit(client.clone(), &mut tasks, stop.subscribe());
        reader::read(Arc::clone(&seen.processed), client.clone(), &mut tasks, stop.subscribe());
        Ok(Self { client, load, stop, tasks })
    }

    /// Stops all clients.
    async fn finish(mut self) -> Outcome {
        self.stop.send_replace(true);
        self.load.finish().await?;
        while let Some(ended) = self.tasks.join_next().await {
            ended?;
        }
        Ok(())
    }
}

/// Runs all rounds.
///
/// # Errors
/// If the first node does not start.
pub async fn run(options: &LifeOptions) -> Outcome<(Figures, Vec<Finding>)> {
    let LifeOptions { program, rounds, seed } = options;
    let mut machines = Machines::start(program).await?;
    let mut seen = Seen::default();
    let outcome = all_rounds(options, &mut machines, &mut seen).await;
    let mut findings = Vec::new();
    if let Err(error) = outcome {
        findings.push(Finding {
            what: format!("after {} rounds: {error}", seen.events.len()),
            repeat: format!("cargo xtask life --rounds {rounds} --seed {seed}"),
        });
        let kept = machines.cluster.keep().display().to_string();
        progress(format_args!("the nodes' data is kept in {kept}"));
    } else {
        machines.cluster.passed();
    }
    let count = |event| seen.events.iter().filter(|seen| **seen == event).count();
    let events = Event::ALL.map(|event| (event.to_string(), json!(count(event))));
    let mut figures = Figures::default();
    figures
        .set("rounds", seen.events.len())
        .set("seed", *seed)
        .set("events", serde_json::Map::from_iter(events))
        .set("acknowledged", seen.history.counts().acknowledged)
        .set("lost", seen.lost_records)
        .set("processed", seen.processed.counts().distinct)
        .set("commits", seen.offsets.count())
        .set("groups", GROUPS)
        .set("groups_lost", seen.lost_groups);
    Ok((figures, findings))
}

async fn all_rounds(options: &LifeOptions, machines: &mut Machines, seen: &mut Seen) -> Outcome {
    let client = machines.cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let mut events = Events::new(options.seed);
    for number in 1..=options.rounds {
        let event = events.next(machines.cluster.nodes.len());
        progress(format_args!("round {number}: {event}"));
        let random = SeededRandom::new(options.seed.rotate_left(32) ^ number);
        round(machines, event, &random, seen).await.map_err(|error| format!("{event}: {error}"))?;
        seen.events.push(event);
    }
    Ok(())
}

/// Applies an event while clients are running, and checks the result.
async fn round(
    machines: &mut Machines,
    event: Event,
    random: &SeededRandom,
    seen: &mut Seen,
) -> Outcome {
    let mut clients = Clients::start(machines, seen).await?;
    clients.load.wait_acknowledged(PARTITIONS, RECORDS).await?;
    let mut steps = Steps::new();
    if event == Event::Relocate {
        // The clients only know the old addresses, so they must be replaced.
        clients.finish().await?;
        machines.apply(event, random).await?;
        clients = Clients::start(machines, seen).await?;
    } else {
        machines.apply(event, random).await?;
    }
    steps.done("recovered");
    clients.load.wait_acknowledged(PARTITIONS, RECORDS).await?;
    steps.done("served");
    let client = clients.client.clone();
    reader::wait_caught_up(&seen.processed, &client).await?;
    steps.done("caught up");
    clients.finish().await?;
    steps.done("stopped");
    check(&client, seen).await?;
    steps.done("checked");
    progress(format_args!("  {} nodes: {}", machines.cluster.nodes.len(), steps.done.join(", ")));
    Ok(())
}

/// Measures the steps of a round.
struct Steps {
    since: Instant,
    done: Vec<String>,
}

impl Steps {
    fn new() -> Self {
        Self { since: Instant::now(), done: Vec::new() }
    }

    fn done(&mut self, what: &str) {
        self.done.push(format!("{what} after {} ms", self.since.elapsed().as_millis()));
        self.since = Instant::now();
    }
}

/// Checks that no group has lost its offset and no acknowledged record is missing.
async fn check(client: &Client, seen: &mut Seen) -> Outcome {
    let lost = seen.offsets.lost(client).await?;
    seen.lost_groups = lost.len();
    let report = seen.history.judge(client, TOPIC).await?;
    seen.lost_records = report.counts.get("lost-write").map_or(0, |(count, _)| *count);
    if !lost.is_empty() {
        return Err(format!("{} groups lost their offsets: {}", lost.len(), lost.join("; ")).into());
    }
    if report.is_sound() { Ok(()) } else { Err(format!("records are wrong: {report}").into()) }
}
