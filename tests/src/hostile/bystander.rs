//! An ordinary client, which must not notice the hostile ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_client::{Client, ConsumerOptions, NewTopic, ProducerOptions, ProducerRecord, Start};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::processes::{DEADLINE, Outcome};

const TOPIC: &str = "bystander";

/// Interval between two records.
const PACE: Duration = Duration::from_millis(20);

/// Produces records one at a time and reads each of them.
pub(super) struct Bystander {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Outcome<Noticed>>,
}

/// The observations of the bystander.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Noticed {
    /// Records produced and consumed.
    pub(super) records: u64,
    /// The longest time from sending a record to reading it.
    pub(super) slowest: Duration,
    /// The sum of these times.
    total: Duration,
}

impl Noticed {
    /// Returns the mean time from sending a record to reading it.
    pub(super) fn mean(&self) -> Duration {
        self.total / u32::try_from(self.records.max(1)).unwrap_or(u32::MAX)
    }
}

impl Bystander {
    /// Creates the topic and starts the client.
    pub(super) async fn start(client: &Client) -> Outcome<Self> {
        client.admin().create_topic(NewTopic::new(TOPIC)).await?;
        let stop = Arc::new(AtomicBool::new(false));
        #[expect(clippy::disallowed_methods, reason = "it is joined by `end`")]
        let task = tokio::spawn(run(client.clone(), Arc::clone(&stop)));
        Ok(Self { stop, task })
    }

    /// Stops the client and returns its observations.
    ///
    /// # Errors
    /// A record was rejected, lost, repeated or out of order.
    pub(super) async fn end(self) -> Outcome<Noticed> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

async fn run(client: Client, stop: Arc<AtomicBool>) -> Outcome<Noticed> {
    let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = client.consumer(TOPIC, options).await?;
    let mut noticed = Noticed::default();
    while !stop.load(Ordering::Relaxed) {
        let number = noticed.records.to_string();
        let sent = Instant::now();
        producer.send(ProducerRecord::new(number.clone())).await?.await?;
        let read = tokio::time::timeout(DEADLINE, consumer.next()).await?;
        let value = read.transpose()?.and_then(|record| record.value);
        if value.as_deref() != Some(number.as_bytes()) {
            return Err(format!("read {value:?} instead of record {number}").into());
        }
        noticed.records += 1;
        let time = sent.elapsed();
        noticed.slowest = noticed.slowest.max(time);
        noticed.total += time;
        tokio::time::sleep(PACE).await;
    }
    producer.close().await?;
    Ok(noticed)
}
