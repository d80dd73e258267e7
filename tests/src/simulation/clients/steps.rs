//! Workers count the messages of each key in its session's state, with one atomic step for each. Each
//! step sends its count as an output, and some send a delayed message to their own key.
//!
//! Two workers receive with the state, and one locks sessions. All of them sometimes outlast a lease.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{
    Client, ClientError, Message, PartitionId, ProducerOptions, ProducerRecord, Queue, QueueChange,
    ReceiveOptions, SettleResult, Settled, Settlement,
};
use duramen_record::partition_for_key;
use tokio::time::sleep;

use super::{CALL_TIMEOUT, RETRY, connect, together};
use crate::simulation::load::Load;
use crate::simulation::plan::{STEP_COUNTS as COUNTS, STEP_PARTITIONS, STEPS};
use crate::simulation::reading;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const KEYS: u64 = 8;
const WORKERS: u64 = 3;
const LEASE: Duration = Duration::from_secs(2);

/// The number of the first worker's client and of its random generator.
const FIRST: u64 = 940;

/// The value of a message that a step has sent to its own key.
const TIMEOUT: &str = "timeout";

/// Works until the load ends and the queue is empty, and compares the outputs with the messages.
pub(super) async fn run(world: &World, client: &Client) {
    let change = QueueChange::default()
        .topic(STEPS)
        .set("sessions", "on")
        .set("lease", format!("{}s", LEASE.as_secs()))
        .set("start", "earliest")
        .set("retry", "none")
        .set("max.deliveries", "unlimited");
    if let Err(error) = client.queue(STEPS).create(change).await {
        return world.violated(format!("the run did not start: {error}"));
    }
    world.begin(Load::Steps).await;
    let is_done = Cell::new(false);
    let checking = async {
        Box::pin(produce(world, client)).await;
        let check = async || Box::pin(check(world, client)).await;
        if let Err(error) = world.insist("finish all steps", check).await {
            world.violated(error);
        }
        is_done.set(true);
    };
    let workers = together((0..WORKERS).map(|it| Box::pin(Worker::run(world, &is_done, it))));
    futures::future::join(checking, workers).await;
}

/// Sends messages with values that differ. A few go to the wrong partition for their key.
async fn produce(world: &World, client: &Client) {
    let rng = Rng::new(world.plan.seed, FIRST + WORKERS);
    let options = ProducerOptions { delivery_timeout: CALL_TIMEOUT, ..ProducerOptions::default() };
    let Ok(producer) = client.multi_producer(options) else { return };
    for number in 0_u64.. {
        if world.is_load_over() {
            return;
        }
        let mut record = message_for(&rng.of(1..=KEYS).to_string(), &number.to_string());
        if rng.percent(5) {
            record = record.partition(PartitionId::ZERO);
        }
        if let Err(error) = producer.send_now(STEPS, record).await {
            world.note(format_args!("message {number} for a step failed: {error}"));
        }
        sleep(Duration::from_millis(rng.of(0..=200))).await;
    }
}

/// Fails while steps are missing, and reports a violation if one is wrong.
async fn check(world: &World, client: &Client) -> Result<(), String> {
    // The message of each output is in the later reading.
    let counted = reading::read(world, client, COUNTS).await?.remove(0).values;
    let mut open = BTreeMap::new();
    for (partition, reading) in (0..).zip(reading::read(world, client, STEPS).await?) {
        for (offset, value) in reading.values {
            let text = String::from_utf8_lossy(&value).into_owned();
            let key = text.split(' ').next().unwrap_or_default();
            if partition_for_key(key.as_bytes(), STEP_PARTITIONS).get() == partition {
                open.insert(format!("{partition}/{offset}"), text);
            }
        }
    }
    let sent_timeouts = open.values().filter(|it| it.ends_with(TIMEOUT)).count();
    let mut counts = BTreeMap::<String, u64>::new();
    let mut timeouts = 0;
    for value in counted.values() {
        let text = String::from_utf8_lossy(value);
        let [key, count, place, sends] = text.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("{text:?} is no output of a step"));
        };
        let expected = counts.entry(key.to_owned()).or_default();
        *expected += 1;
        if count != expected.to_string() || open.remove(place).is_none() {
            world.violated(format!(
                "the step {text:?} repeats or invents a message, or is not number {expected}"
            ));
            return Ok(());
        }
        timeouts += usize::from(sends == TIMEOUT);
    }
    if (open.is_empty() && timeouts == sent_timeouts) || world.is_violated() {
        return Ok(());
    }
    Err(format!("{open:?} have no output; {sent_timeouts} of {timeouts} timeouts are stored"))
}

struct Worker<'a> {
    world: &'a World,
    rng: Rng,
    queue: Queue,
}

impl Worker<'_> {
    async fn run(world: &World, is_done: &Cell<bool>, number: u64) {
        let Some(client) = connect(world, FIRST + number).await else { return };
        let rng = Rng::new(world.plan.seed, FIRST + number);
        let worker = Worker { world, rng, queue: client.queue(STEPS).with_state() };
        while !is_done.get() && !world.is_violated() {
            let worked = match number {
                0 => Box::pin(worker.work_with_a_lock()).await,
                _ => Box::pin(worker.work_with_leases()).await,
            };
            if let Err(error) = worked {
                world.note(format_args!("a worker for steps failed: {error}"));
                sleep(RETRY).await;
            }
        }
    }

    async fn work_with_leases(&self) -> Result<(), ClientError> {
        let options = ReceiveOptions::default().max_messages(3).max_wait(LEASE / 2);
        let messages = self.queue.receive(options).await?;
        self.pause().await;
        let steps = messages.iter().map(|it| self.step(it, it.state())).collect();
        self.count(&self.queue.settle(steps).await?, "steps_with_leases");
        Ok(())
    }

    async fn work_with_a_lock(&self) -> Result<(), ClientError> {
        let session = if self.rng.percent(50) {
            self.queue.next_session(LEASE / 2).await?
        } else {
            self.queue.accept_session(self.rng.of(1..=KEYS).to_string()).await?
        };
        let Some(mut session) = session else { return Ok(()) };
        let state = session.state().await?;
        for message in session.receive(ReceiveOptions::default()).await? {
            self.pause().await;
            let results = session.settle(vec![self.step(&message, state.as_ref())]).await?;
            self.count(&results, "steps_with_locks");
        }
        session.close().await
    }

    async fn pause(&self) {
        if self.rng.percent(6) && !self.world.is_load_over() {
            sleep(LEASE + Duration::from_millis(self.rng.of(0..=1_000))).await;
        }
    }

    fn step(&self, message: &Message, state: Option<&Bytes>) -> Settlement {
        let before = state.and_then(|it| str::from_utf8(it).ok()?.parse::<u64>().ok());
        let count = before.unwrap_or(0) + 1;
        let key = String::from_utf8_lossy(message.key.as_deref().unwrap_or_default()).into_owned();
        let sends = if self.rng.percent(15) { TIMEOUT } else { "nothing" };
        let output = format!("{key} {count} {}/{} {sends}", message.partition, message.offset);
        let mut step = Settled::step(Some(count.to_string().into()));
        if sends == TIMEOUT {
            let delay = Duration::from_millis(self.rng.of(1..=1_500));
            step = step.send(STEPS, message_for(&key, TIMEOUT).delay(delay));
        }
        message.settled(step.send(COUNTS, ProducerRecord::new(output)))
    }

    fn count(&self, results: &[SettleResult], event: &str) {
        for result in results {
            if *result == SettleResult::Accepted {
                self.world.count(event);
                self.world.acknowledged.update(|count| count + 1);
                self.world.advance("steps");
            } else {
                self.world.count("steps_refused");
            }
        }
    }
}

/// The value repeats the key, because a reading has only values.
fn message_for(key: &str, text: &str) -> ProducerRecord {
    ProducerRecord::new(format!("{key} {text}")).key(key.to_owned())
}
