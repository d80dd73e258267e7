//! Producers that continue after errors and record all outcomes.

use std::time::Duration;

use duramen_checker::{Fate, Micros};
use duramen_client::{Client, PartitionId, ProducerOptions};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{DEADLINE, Outcome, eventually};
use crate::workload::{PendingSend, Recorder, Schedule, SendResult, Writer, now};

/// Interval of the checks that measure a recovery time.
const CHECK: Duration = Duration::from_millis(10);

/// Delay before another attempt to create a producer.
const RETRY: Duration = Duration::from_millis(50);

/// Options of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// Number of partitions. Each has one producer.
    pub partitions: u32,
    /// Maximum number of records in flight per producer.
    pub window: usize,
    /// Size of a value in bytes.
    pub value_bytes: usize,
    /// Number of records after which a producer stops.
    pub records: u64,
    /// Delay between two records of a producer.
    pub pause: Duration,
    /// Returns the options for the producer of a partition.
    pub producer: fn(u32) -> ProducerOptions,
}

impl Default for LoadOptions {
    fn default() -> Self {
        Self {
            partitions: 1,
            window: 8,
            value_bytes: 40,
            records: u64::MAX,
            pause: Duration::ZERO,
            producer: |_| ProducerOptions::default(),
        }
    }
}

/// The running clients of one topic.
#[derive(Debug)]
pub struct Load {
    recorder: Recorder,
    partitions: u32,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Load {
    /// Starts a producer for each partition.
    #[must_use]
    pub fn start(client: &Client, topic: &str, options: LoadOptions) -> Self {
        Self::resume(client, topic, options, &Recorder::default())
    }

    /// Like [`start`](Self::start), but continues an existing history.
    #[must_use]
    pub fn resume(client: &Client, topic: &str, options: LoadOptions, recorder: &Recorder) -> Self {
        let (stop, tasks) = (watch::Sender::new(false), JoinSet::new());
        let mut load =
            Self { recorder: recorder.clone(), partitions: options.partitions, stop, tasks };
        for partition in 0..options.partitions {
            load.spawn(|stop| {
                let producer = PartitionLoad { partition, options, sent: 0, stop };
                producer.run(client.clone(), topic.to_owned(), recorder.clone())
            });
        }
        load
    }

    /// Adds a client, which must return once its receiver is `true`.
    pub(crate) fn spawn<F>(&mut self, client: impl FnOnce(watch::Receiver<bool>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.spawn(client(self.stop.subscribe()));
    }

    /// Returns a copy of the current history.
    #[must_use]
    pub fn history(&self) -> Recorder {
        self.recorder.snapshot()
    }

    /// Returns the leader epoch and the time of a partition's acknowledgements, in sending order.
    fn acknowledgements(&self, partition: u32) -> Vec<(u64, Micros)> {
        self.recorder.with(|history| {
            let sent = history.sent().filter(|sent| sent.key == partition);
            let acknowledged = sent.filter_map(|sent| match sent.fate {
                Fate::Acknowledged(placed) => Some((placed.epoch, sent.completed?)),
                Fate::Failed | Fate::Unknown => None,
            });
            acknowledged.collect()
        })
    }

    /// Waits until every partition has acknowledged a record that was sent after `since`. Returns
    /// the time from `since` until then.
    ///
    /// # Errors
    /// Some partitions do not work in time.
    pub async fn wait_serving(&self, since: Micros, within: Duration) -> Outcome<Duration> {
        loop {
            let unserved: Vec<u32> =
                (0..self.partitions).filter(|key| !self.recorder.is_served(*key, since)).collect();
            let waited = Duration::from_micros(now() - since);
            if unserved.is_empty() {
                return Ok(waited);
            }
            if waited > within {
                return Err(format!("partitions {unserved:?} do not work after {within:?}").into());
            }
            tokio::time::sleep(CHECK).await;
        }
    }

    /// Waits until every partition has acknowledged `more` further records.
    ///
    /// # Errors
    /// This does not happen in time.
    pub async fn wait_acknowledged(&self, partitions: u32, more: usize) -> Outcome {
        let count = |partition| self.acknowledgements(partition).len();
        let counts = || (0..partitions).map(count).collect::<Vec<_>>();
        let before = counts();
        eventually(&format!("{more} more records of each partition"), async || {
            let now = counts();
            let enough = now.iter().zip(&before).all(|(now, before)| *now >= before + more);
            if enough { Ok(()) } else { Err(format!("{before:?}, then {now:?}").into()) }
        })
        .await
    }

    /// Waits until every partition has acknowledged a record after `since`. Returns the time until
    /// the last partition did so.
    ///
    /// # Errors
    /// This does not happen in time.
    pub async fn wait_served(&self, partitions: u32, since: Micros) -> Outcome<Duration> {
        eventually("every partition acknowledges records", async || {
            let mut worst = since;
            for partition in 0..partitions {
                let times = self.acknowledgements(partition).into_iter().map(|(_, at)| at);
                let later = times.filter(|at| *at > since);
                worst =
                    worst.max(later.min().ok_or_else(|| format!("partition {partition} has not"))?);
            }
            Ok(Duration::from_micros(worst - since))
        })
        .await
    }

    /// Waits for the first record of a partition that is acknowledged in a later epoch. Returns the
    /// time since the last acknowledgement of the earlier epochs.
    ///
    /// # Errors
    /// This does not happen in time.
    pub async fn wait_failover(&self, partition: u32, epoch: u64) -> Outcome<Duration> {
        eventually(&format!("partition {partition} has a leader after {epoch}"), async || {
            let mut last = None;
            for (acknowledged_epoch, at) in self.acknowledgements(partition) {
                if acknowledged_epoch > epoch {
                    let last = last.ok_or("no record was acknowledged before")?;
                    return Ok(Duration::from_micros(at.saturating_sub(last)));
                }
                last = Some(at);
            }
            Err("no record is acknowledged".into())
        })
        .await
    }

    /// Stops the clients and waits for the records in flight. Returns the history.
    ///
    /// # Errors
    /// A producer's task failed.
    pub async fn finish(mut self) -> Outcome<Recorder> {
        self.stop.send_replace(true);
        self.wait_done().await?;
        Ok(self.recorder)
    }

    /// Waits until every producer has sent all its records. Returns the history.
    ///
    /// # Errors
    /// A producer's task failed or timed out.
    pub async fn complete(mut self) -> Outcome<Recorder> {
        tokio::time::timeout(DEADLINE, self.wait_done()).await??;
        Ok(self.recorder)
    }

    async fn wait_done(&mut self) -> Outcome {
        while let Some(joined) = self.tasks.join_next().await {
            joined?;
        }
        Ok(())
    }
}

/// The producer of one partition.
struct PartitionLoad {
    partition: u32,
    options: LoadOptions,
    sent: u64,
    stop: watch::Receiver<bool>,
}

impl PartitionLoad {
    async fn run(mut self, client: Client, topic: String, recorder: Recorder) {
        // All producers of a partition are one process, so the order is also checked between them.
        let (process, value_bytes) = (self.partition, self.options.value_bytes);
        while self.next_pause().is_some() {
            match client.producer(&topic, (self.options.producer)(self.partition)).await {
                Ok(producer) => {
                    let recorder = recorder.clone();
                    let writer = Writer { producer, recorder, process, first_key: 0, value_bytes };
                    writer.run(self.options.window, &mut self).await;
                }
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }
}

impl Schedule for PartitionLoad {
    fn next_pause(&mut self) -> Option<Duration> {
        (!*self.stop.borrow() && self.sent < self.options.records).then_some(self.options.pause)
    }

    fn next_partition(&mut self) -> PartitionId {
        self.sent += 1;
        PartitionId::new(self.partition)
    }

    fn on_result(&mut self, _: PendingSend, result: &SendResult) -> bool {
        result.is_ok()
    }
}
