//! Drives one queue with a producer and unreliable workers, and checks its history.
//!
//! ```text
//! faults, load, one redrive ─▶ reliable workers drain the queue ─▶ idle queue ─▶ final state ─▶ check
//! ```
//! The value of a record is the index of its message in the history. All clients run in one task.

mod audit;
mod producer;
mod worker;

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::time::Duration;

use duramen_checker::Micros;
use duramen_checker::queue::{Message, QueueHistory, Settings};
use duramen_client::{Client, JobOptions, JobState, Queue, QueueChange, QueuePartition};
use duramen_env::{Random as _, SeededRandom};
use duramen_types::Timestamp;
use futures::future::{join_all, join3};
use tokio::time::{sleep, timeout};

pub(crate) use self::audit::Summary;
pub(crate) use self::worker::Mishaps;
use super::now;
use crate::processes::{Outcome, eventually};

/// The name of the queue and of its topic.
pub(crate) const JOBS: &str = "jobs";
/// The topic that receives the outputs.
pub(crate) const RESULTS: &str = "results";
pub(crate) const SECOND: Micros = 1_000_000;

/// Delay before a call is repeated.
const RETRY: Duration = Duration::from_millis(200);

/// The load on a queue.
pub(crate) struct QueuePlan {
    pub(crate) seed: u64,
    pub(crate) settings: Settings,
    pub(crate) partitions: u32,
    pub(crate) messages: u64,
    /// Number of messages that are sent together, and the interval between such bursts.
    pub(crate) burst: (u64, Duration),
    pub(crate) value_bytes: usize,
    /// The longest delay that a producer or a worker chooses.
    pub(crate) delay: Micros,
    /// The wall-clock time at which [`now`] was zero.
    pub(crate) epoch: Timestamp,
    /// Wrong clocks can move append times far ahead, so delays and expiry must not count from them.
    pub(crate) has_wrong_clocks: bool,
    pub(crate) workers: usize,
    /// The most messages that a worker receives at once.
    pub(crate) batch: usize,
    pub(crate) mishaps: Mishaps,
    /// Time for finishing all messages after the load and the faults.
    pub(crate) drain_within: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Load,
    Draining,
    Drained,
}

/// The clients of a queue and their history.
pub(crate) struct QueueLoad<'a> {
    /// The producer pauses when it has sent this many messages.
    pub(crate) allowed: Cell<u64>,
    plan: QueuePlan,
    client: &'a Client,
    queue: Queue,
    trace: &'a dyn Fn(Arguments<'_>),
    random: SeededRandom,
    stage: Cell<Stage>,
    history: RefCell<QueueHistory>,
    summary: RefCell<Summary>,
    /// The first offset of each partition that a consumer could still read.
    log_starts: RefCell<BTreeMap<u32, u64>>,
}

impl<'a> QueueLoad<'a> {
    /// Creates the queue. Both topics must exist. `trace` receives the responses to workers.
    pub(crate) async fn create(
        client: &'a Client,
        plan: QueuePlan,
        trace: &'a dyn Fn(Arguments<'_>),
    ) -> Outcome<Self> {
        let settings = plan.settings.clone();
        let millis = |time: &Micros| (time / 1_000).to_string();
        let delays: Vec<_> = settings.retry_delays.iter().map(millis).collect();
        let change = QueueChange::default()
            .topic(JOBS)
            .set("lease", millis(&settings.lease))
            .set("max.deliveries", settings.attempts().to_string())
            .set("retry", format!("list {}", delays.join(",")))
            .set("order", "key")
            .set("expired", "bury")
            .set("dead.retention", "unlimited");
        let queue = client.queue(JOBS);
        queue.create(change).await?;
        Ok(Self {
            allowed: Cell::new(plan.messages),
            random: SeededRandom::new(plan.seed),
            plan,
            client,
            queue,
            trace,
            stage: Cell::new(Stage::Load),
            history: RefCell::new(QueueHistory { settings, ..QueueHistory::default() }),
            summary: RefCell::default(),
            log_starts: RefCell::default(),
        })
    }

    /// Returns the number of deliveries that have reached a worker.
    pub(crate) fn deliveries(&self) -> u64 {
        self.summary.borrow().deliveries
    }

    /// Returns what the clients have seen so far.
    pub(crate) fn history(&self) -> Ref<'_, QueueHistory> {
        self.history.borrow()
    }

    /// Runs the load and the faults to their ends. Fails if the queue has violated a rule.
    pub(crate) async fn run(&self, faults: impl Future<Output = Outcome>) -> Outcome<Summary> {
        let control = async {
            futures::future::try_join3(faults, self.produce(), self.redrive()).await?;
            self.stage.set(Stage::Draining);
            let is_drained = timeout(self.plan.drain_within, self.drain()).await.is_ok();
            Outcome::Ok(is_drained)
        };
        let control = async {
            let is_drained = Box::pin(control).await;
            self.stage.set(Stage::Drained);
            is_drained
        };
        let workers = join_all((0..self.plan.workers).map(|number| self.work(number)));
        let is_drained = join3(control, workers, Box::pin(self.follow_log())).await.0?;
        if is_drained {
            Box::pin(self.use_idle_queue()).await?;
        }
        let summary = Box::pin(self.audit()).await?;
        if !is_drained {
            return Err(format!("the queue did not drain: {:?}", self.describe().await).into());
        }
        Ok(summary)
    }

    fn is_drawn(&self, per_mille: u64) -> bool {
        per_mille > 0 && self.random.below(1_000) < per_mille
    }

    fn sent(&self) -> u64 {
        self.history.borrow().messages.len() as u64
    }

    /// Starts a redrive during the load. Its rate makes it last long enough to meet a fault.
    async fn redrive(&self) -> Outcome {
        while self.sent() < self.plan.messages * 2 / 3 {
            sleep(RETRY).await;
        }
        let rate = Some(self.plan.messages.div_ceil(200));
        eventually("a redrive starts", async || {
            self.history.borrow_mut().redrives.push(now());
            self.queue.start_job(JobOptions { rate, ..JobOptions::default() }).await?;
            Ok(())
        })
        .await
    }

    async fn describe(&self) -> Outcome<Vec<QueuePartition>> {
        let partitions = self.queue.describe().await?.partitions;
        match partitions.iter().find_map(|partition| partition.error.as_ref()) {
            Some(error) => Err(format!("could not describe a partition: {error:?}").into()),
            None => Ok(partitions),
        }
    }

    async fn drain(&self) {
        while !self.is_drained().await {
            sleep(RETRY).await;
        }
    }

    /// Whether only dead and parked messages are left. Records when the backlog has ended.
    async fn is_drained(&self) -> bool {
        let Ok(partitions) = self.describe().await else { return false };
        if partitions.iter().any(|partition| partition.backlog > 0) {
            return false;
        }
        self.history.borrow_mut().calm_from.get_or_insert_with(now);
        partitions.iter().all(|it| {
            it.ready + it.leased + it.waiting + it.outbox_bytes == 0
                && it.job.as_ref().is_none_or(|job| job.state() != JobState::Running)
        })
    }

    /// Lets one message expire, and a few others become due while only a timer can wake the queue.
    async fn use_idle_queue(&self) -> Outcome {
        eventually("retention stops", async || {
            let unset = vec!["retention.ms".to_owned()];
            Ok(self.client.admin().alter_topic(JOBS, BTreeMap::new(), unset).await?)
        })
        .await?;
        if self.plan.has_wrong_clocks {
            return Ok(());
        }
        self.send_one(Message { ttl: Some(SECOND / 4), ..Message::default() }).await?;
        sleep(Duration::from_micros(self.plan.settings.clock_error + SECOND / 2)).await;
        for _ in 0..3 {
            self.send_one(Message { delay: SECOND / 4, is_awaited: true, ..Message::default() })
                .await?;
            let finish = async {
                while !self.is_drained().await {
                    self.finish_next().await;
                }
            };
            timeout(self.plan.drain_within, finish).await.map_err(|_| "the idle queue is stuck")?;
        }
        Ok(())
    }
}
