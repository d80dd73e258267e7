//! Two workers transform the records of a topic into two others, while faults interrupt their
//! commits. In the end, each topic must have every output once, and in the order of its key.

pub mod calls;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{
    BatchOutcome, Client, ClientError, ConsumerOptions, ErrorKind, GroupOptions, GroupSubscription,
    NewTopic, Pipeline, ProducerOptions, ProducerRecord,
};
use duramen_env::{CrashMode, Random as _, SeededRandom};
use tokio::time::{Instant, sleep};
use turmoil::Sim;

use crate::simulation::{SimError, step};
use crate::small_cluster::{Machines, NODES, TOPIC, build, connect, name, replicas, set_up};

const GROUP: &str = "carvers";

/// The topics of the outputs.
const OUTPUTS: [&str; 2] = ["planks", "chips"];

const WORKERS: [&str; 2] = ["worker0", "worker1"];

const TICK: Duration = Duration::from_millis(2);

/// Longest simulated duration of a run.
const DURATION_MAX: Duration = Duration::from_secs(400);

/// Values by their key, in the order in which they are stored.
type Values = BTreeMap<Option<Bytes>, Vec<Option<Bytes>>>;

/// What has happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Records in the source topic.
    pub inputs: usize,
    /// Records that the workers have transformed, including repetitions.
    pub processed: usize,
    /// Batches that were committed.
    pub committed: usize,
    /// Batches whose member was fenced.
    pub fenced: usize,
    /// Batches whose commit has timed out.
    pub failed: usize,
}

#[derive(Debug, Default)]
struct Shared {
    has_begun: Cell<bool>,
    is_calm: Cell<bool>,
    is_checked: Cell<bool>,
    /// The worker that has started a commit with outputs last.
    committing: Cell<Option<&'static str>>,
    /// The duration of the last commit with outputs that was not interrupted.
    commit_ms: Cell<u64>,
    /// The last known nodes of the coordinator, and of the leader of a partition with outputs.
    coordinator: Cell<u64>,
    destination: Cell<u64>,
    figures: Cell<Figures>,
}

impl Shared {
    fn count(&self, change: impl FnOnce(&mut Figures)) {
        let mut figures = self.figures.get();
        change(&mut figures);
        self.figures.set(figures);
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    CrashWorker,
    /// The worker's requests arrive, but it receives nothing.
    LoseResponses,
    /// The worker's messages arrive late, often after its session has expired.
    DelayWorker,
    KillCoordinator,
    KillDestination,
    IsolateCoordinator,
    /// All nodes and the worker lose power at once.
    CutPower,
}

/// Runs a seed, which has each fault twice.
///
/// # Errors
/// The error of any part of the run, or the violated guarantee.
pub fn run(seed: u64) -> Result<Figures, SimError> {
    let (mut sim, machines) = build(seed, TICK, DURATION_MAX, 0);
    let shared = Rc::new(Shared::default());
    sim.client("client", feed_and_check(seed, Rc::clone(&shared)));
    let starts = Rc::new(Cell::new(0_u64));
    for worker in WORKERS {
        let (shared, starts) = (Rc::clone(&shared), Rc::clone(&starts));
        sim.host(worker, move || {
            // Each process has its own seed, so that it does not repeat an earlier member id.
            starts.set(starts.get() + 1);
            work(worker, seed.wrapping_add(starts.get() << 40), Rc::clone(&shared))
        });
    }
    let random = SeededRandom::new(!seed);
    let mut faults = [
        Fault::CrashWorker,
        Fault::LoseResponses,
        Fault::DelayWorker,
        Fault::KillCoordinator,
        Fault::KillDestination,
        Fault::IsolateCoordinator,
        Fault::CutPower,
    ]
    .repeat(2);
    faults.sort_by_cached_key(|_| random.next_u64());
    let mut driver = Driver { sim, machines, random, shared: &shared };
    for fault in faults {
        driver.inject(fault).map_err(|error| format!("{fault:?}: {error}"))?;
    }
    shared.is_calm.set(true);
    while !shared.is_checked.get() {
        step(&mut driver.sim)?;
    }
    Ok(shared.figures.get())
}

struct Driver<'a> {
    sim: Sim<'static>,
    machines: Machines,
    random: SeededRandom,
    shared: &'a Shared,
}

impl Driver<'_> {
    /// Runs the simulation for a random time.
    fn pass(&mut self, millis: Range<u64>) -> Result<(), SimError> {
        let millis = millis.start + self.random.below(millis.end - millis.start);
        let until = self.sim.elapsed() + Duration::from_millis(millis);
        while self.sim.elapsed() < until {
            step(&mut self.sim)?;
        }
        Ok(())
    }

    /// Waits until the workers make progress, and injects a fault in the middle of a commit.
    fn inject(&mut self, fault: Fault) -> Result<(), SimError> {
        let committed = self.shared.figures.get().committed;
        while self.shared.figures.get().committed < committed + 3 {
            step(&mut self.sim)?;
        }
        self.shared.committing.set(None);
        let worker = loop {
            step(&mut self.sim)?;
            if let Some(worker) = self.shared.committing.get() {
                break worker;
            }
        };
        self.pass(0..self.shared.commit_ms.get().max(1))?;
        let (coordinator, nodes) = (self.shared.coordinator.get(), || (1..=NODES).map(name));
        match fault {
            Fault::CrashWorker => {
                self.sim.crash(worker);
                self.pass(0..2_000)?;
                self.sim.bounce(worker);
            }
            Fault::LoseResponses => {
                nodes().for_each(|node| self.sim.partition_oneway(node, worker));
                self.pass(100..1_000)?;
                nodes().for_each(|node| self.sim.repair_oneway(node, worker));
            }
            Fault::DelayWorker => {
                nodes().for_each(|node| self.sim.hold(node, worker));
                self.pass(3_000..6_000)?;
                nodes().for_each(|node| self.sim.release(node, worker));
            }
            Fault::IsolateCoordinator => {
                let others = || nodes().filter(|node| *node != name(coordinator));
                others().for_each(|other| self.sim.hold(name(coordinator), other));
                self.pass(1_000..4_000)?;
                others().for_each(|other| self.sim.release(name(coordinator), other));
            }
            Fault::KillCoordinator => self.cut_power(&[coordinator])?,
            Fault::KillDestination => self.cut_power(&[self.shared.destination.get()])?,
            Fault::CutPower => {
                self.sim.crash(worker);
                self.cut_power(&Vec::from_iter(1..=NODES))?;
                self.sim.bounce(worker);
            }
        }
        Ok(())
    }

    fn cut_power(&mut self, nodes: &[u64]) -> Result<(), SimError> {
        for node in nodes {
            self.sim.crash(name(*node));
            self.machines[node].disk.crash(CrashMode::KeepRandom);
            self.machines[node].disk.reopen();
        }
        self.pass(0..2_000)?;
        nodes.iter().for_each(|node| self.sim.bounce(name(*node)));
        Ok(())
    }
}

/// Whether an input has outputs. The others form runs, so that some batches have none.
fn has_outputs(value: Option<&[u8]>) -> bool {
    value.is_some_and(|value| !value.starts_with(b"knot"))
}

async fn join(client: &Client) -> Result<Pipeline, ClientError> {
    let options = GroupOptions { session: Duration::from_secs(4), ..GroupOptions::default() };
    client.pipeline(GROUP, GroupSubscription::topics([TOPIC]), options).await
}

/// Ignores an error after which a program would continue.
fn tolerate<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::Retry | ErrorKind::UnknownOutcome) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

async fn work(worker: &'static str, seed: u64, shared: Rc<Shared>) -> Result<(), SimError> {
    while !shared.has_begun.get() {
        sleep(Duration::from_millis(100)).await;
    }
    // The timeout is so short that some commits end with an unknown outcome.
    let (env, client) = connect(seed, |it| it.request_timeout = Duration::from_secs(3)).await;
    let mut pipeline = loop {
        if let Some(pipeline) = tolerate(Box::pin(join(&client)).await)? {
            break pipeline;
        }
    };
    loop {
        let next = pipeline.next_batch(usize::try_from(1 + env.random.below(200))?).await;
        let Some(batch) = tolerate(next.ok_or("the pipeline has ended")?)? else { continue };
        let mut outputs = Vec::new();
        for input in batch.records().iter().filter(|it| has_outputs(it.value.as_deref())) {
            let (key, value) = (input.key.clone(), input.value.clone());
            let output = ProducerRecord { key, value, ..ProducerRecord::default() };
            outputs.extend(OUTPUTS.map(|topic| (topic, output.clone())));
        }
        shared.count(|it| it.processed += batch.records().len());
        let (started, is_empty) = (Instant::now(), outputs.is_empty());
        if !is_empty {
            shared.committing.set(Some(worker));
        }
        let outcome = tolerate(Box::pin(batch.commit(outputs)).await)?;
        if let (false, millis @ ..200) = (is_empty, u64::try_from(started.elapsed().as_millis())?) {
            shared.commit_ms.set(millis);
        }
        match outcome {
            Some(BatchOutcome::Committed) => shared.count(|it| it.committed += 1),
            Some(BatchOutcome::Fenced) => shared.count(|it| it.fenced += 1),
            None => shared.count(|it| it.failed += 1),
        }
    }
}

async fn create_outputs(client: &Client) -> Result<(), ClientError> {
    for (topic, partitions) in OUTPUTS.into_iter().zip([2, 1]) {
        let topic = NewTopic::new(topic).partitions(partitions).replication_factor(3);
        client.admin().create_topic(topic).await?;
    }
    Ok(())
}

/// Reads the committed records of a topic.
async fn read(client: &Client, topic: &str) -> Result<Values, ClientError> {
    let options = ConsumerOptions::default().until_high_watermark();
    let (mut consumer, mut values) = (client.consumer(topic, options).await?, Values::new());
    while let Some(record) = consumer.next().await.transpose()? {
        values.entry(record.key).or_default().push(record.value);
    }
    Ok(values)
}

async fn feed_and_check(seed: u64, shared: Rc<Shared>) -> Result<(), SimError> {
    let (env, client) = Box::pin(set_up(seed)).await?;
    replicas(&env).await;
    client.admin().add_partitions(TOPIC, 3).await?;
    create_outputs(&client).await?;
    shared.coordinator.set(1);
    shared.destination.set(1);
    shared.has_begun.set(true);
    let expected = tokio::select! {
        biased;
        expected = Box::pin(feed(&client, &shared)) => expected?,
        never = Box::pin(find_leaders(&client, &shared)) => never,
    };
    loop {
        sleep(Duration::from_millis(500)).await;
        let Some(group) = tolerate(client.groups().describe(GROUP).await)? else { continue };
        let is_read = group.partitions.iter().all(|it| it.lag_records == Some(0));
        if is_read
            && tolerate(client.admin().list_transactions().await)?.is_some_and(|it| it.is_empty())
        {
            break;
        }
    }
    for topic in OUTPUTS {
        let found = Box::pin(read(&client, topic)).await?;
        if found != expected {
            let [found, due] = [&found, &expected].map(|it| it.values().flatten().count());
            return Err(format!("{topic} has other outputs: {found}, and {due} are due").into());
        }
    }
    shared.is_checked.set(true);
    std::future::pending().await
}

/// Produces inputs until the faults have ended. Returns the outputs that each topic must have.
async fn feed(client: &Client, shared: &Shared) -> Result<Values, SimError> {
    let options = ProducerOptions { delivery_timeout: DURATION_MAX, ..ProducerOptions::default() };
    let (producer, mut expected) = (client.producer(TOPIC, options).await?, Values::new());
    let mut deliveries = Vec::new();
    while !shared.is_calm.get() {
        for number in deliveries.len()..deliveries.len() + 5 {
            let kind = if number % 50 < 10 { "knot" } else { "log" };
            let record = ProducerRecord::new(format!("{kind} {number}"));
            let record = record.key((number % 11).to_string());
            if has_outputs(record.value.as_deref()) {
                expected.entry(record.key.clone()).or_default().push(record.value.clone());
            }
            deliveries.push(producer.send(record).await?);
        }
        sleep(Duration::from_millis(200)).await;
    }
    shared.count(|it| it.inputs = deliveries.len());
    futures::future::try_join_all(deliveries).await?;
    Ok(expected)
}

/// Tells the driver where its faults hurt most. Never returns.
async fn find_leaders(client: &Client, shared: &Shared) -> Values {
    loop {
        if let Some(node) = client.groups().describe(GROUP).await.ok().and_then(|it| it.coordinator)
        {
            shared.coordinator.set(node.get());
        }
        let topic = client.admin().describe_topic(OUTPUTS[1]).await.ok();
        if let Some(node) = topic.and_then(|it| it.partitions.first()?.leader) {
            shared.destination.set(node.get());
        }
        sleep(Duration::from_millis(250)).await;
    }
}
