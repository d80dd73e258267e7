//! Measures a queue: one producer sends messages while workers take and settle them.
//!
//! Each value starts with the time at which it was sent, in microseconds since the start.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clap::Args;
use duramen_client::{
    ClientError, Delivery, Message, Producer, ProducerRecord, Queue, QueueChange, Settled,
    WorkOptions, Worker,
};
use duramen_command::error::CliError;
use duramen_command::limits::{DELIVERIES, STOP_TIMEOUT};
use futures::future::try_join_all;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use super::payload::{Payloads, number_of};
use super::report::Report;
use super::tally::{Counted, Latencies, Tally, Window, latencies, record};
use super::usage::meter;
use super::{Bench, BenchArgs};

/// The producer sends up to this many messages for each check of the clock and the backlog.
const MESSAGES_AT_ONCE: u32 = 500;

/// The runtime's timers are up to this late. Any further delay of the producer counts as latency.
const TIMER_DELAY: Duration = Duration::from_millis(2);

#[derive(Clone, Debug, Args)]
pub struct QueueArgs {
    #[command(flatten)]
    pub(super) common: BenchArgs,
    /// Messages produced per second; default: as many as the workers take
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Maximum number of messages per call of a handler; 1 handles them one by one
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch: u16,
    /// Number of handlers per worker; default: 4, or 64 with --batch 1
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    concurrency: Option<u16>,
    /// Messages that a worker leases in advance; default: depends on the speed of the handlers
    #[arg(long)]
    prefetch: Option<u16>,
    /// Number of workers, each with its own connections
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    workers: u16,
    /// How long each call of a handler sleeps, in milliseconds
    #[arg(long, default_value_t = 0)]
    handler_ms: u16,
    /// The producer waits while this many messages have not reached a handler
    #[arg(long, default_value_t = 30_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    backlog: u32,
    /// How long a batch waits for more records, in milliseconds; default: 5, or 0 with --rate
    #[arg(long)]
    linger_ms: Option<u16>,
}

/// Runs the benchmark. The queue has the name of the topic.
pub(super) async fn run(bench: &Bench, args: &QueueArgs) -> Result<Report, CliError> {
    bench.describe(&format!("queue in batches of {}", args.batch));
    let client = bench.client().await?;
    // The options of the workers limit the leases instead of the queue's default.
    let change = QueueChange::default().topic(&bench.topic).set("max.in.flight", "100000");
    client.queue(&bench.topic).create(change).await?;
    let linger_ms = args.linger_ms.unwrap_or(if args.rate.is_some() { 0 } else { 5 });
    let producer =
        client.producer(&bench.topic, bench.producer_options(linger_ms.into(), 1)).await?;
    let clients = try_join_all((0..args.workers).map(|_| bench.client())).await?;
    let size = usize::try_from(bench.args.size).unwrap_or(usize::MAX);
    let payloads = Payloads::new(bench.args.seed, size);
    let load = Arc::new(Load::new(args.clone(), bench.window()));
    let workers = clients.iter().enumerate();
    let workers = workers.map(|(number, client)| {
        Arc::clone(&load).start_worker(&client.queue(&bench.topic), number)
    });
    let workers = workers.collect::<Result<Vec<Worker>, _>>()?;
    let settled = || workers.iter().map(|worker| worker.counts().done).sum::<u64>();
    let measure = async {
        sleep_until(load.window.begin).await;
        let count = async {
            let before = settled();
            sleep_until(load.window.end).await;
            settled() - before
        };
        meter(&bench.pids, count).await
    };
    let (sent, waiting) = mpsc::channel(DELIVERIES);
    let (records, used) = tokio::select! {
        measured = measure => measured,
        Err(error) = load.produce(&producer, payloads, sent) => return Err(error.into()),
        Err(error) = check_deliveries(waiting) => return Err(error.into()),
    };
    let counts = try_join_all(workers.into_iter().map(|worker| worker.stop(STOP_TIMEOUT))).await?;
    let errors = counts.iter().map(|counts| counts.leases_lost).sum();
    let error = (errors > 0).then(|| "their leases were lost".into());
    let times = load.times();
    let tally = Tally { records, latencies: times.from_producer.clone(), errors, error };
    Ok(Report::new("queue", bench, &Counted { tally, used }).with_handout(&times.handout))
}

/// The state that the producer and the workers share.
struct Load {
    args: QueueArgs,
    start: Instant,
    window: Window,
    /// One permit for each message that the producer may add to the backlog.
    room: Semaphore,
    times: Mutex<Times>,
}

struct Times {
    /// For each worker, the times at which its free handlers became free.
    free_since: Vec<VecDeque<Instant>>,
    handout: Latencies,
    from_producer: Latencies,
}

impl Load {
    fn new(args: QueueArgs, window: Window) -> Self {
        let free_since = vec![VecDeque::new(); args.workers.into()];
        let times = Times { free_since, handout: latencies(), from_producer: latencies() };
        let room = Semaphore::new(usize::try_from(args.backlog).unwrap_or(Semaphore::MAX_PERMITS));
        Self { args, start: Instant::now(), window, room, times: Mutex::new(times) }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_worker(self: Arc<Self>, queue: &Queue, number: usize) -> Result<Worker, ClientError> {
        let QueueArgs { batch, concurrency, prefetch, .. } = self.args;
        let options = WorkOptions {
            concurrency: concurrency.unwrap_or(if batch == 1 { 64 } else { 4 }).into(),
            batch_messages: batch.into(),
            prefetch: prefetch.map(usize::from),
            ..WorkOptions::default()
        };
        self.times().free_since[number].resize(options.concurrency, self.start);
        if batch == 1 {
            return queue.work(options, move |message| {
                let load = Arc::clone(&self);
                async move {
                    load.handle(number, &[message]).await;
                    Ok(Settled::done())
                }
            });
        }
        queue.work_batches(options, move |messages| {
            let load = Arc::clone(&self);
            async move {
                load.handle(number, &messages).await;
                Ok(vec![Settled::done(); messages.len()])
            }
        })
    }

    async fn handle(&self, worker: usize, messages: &[Message]) {
        self.record_arrival(worker, messages);
        self.room.add_permits(messages.len());
        if self.args.handler_ms > 0 {
            sleep(Duration::from_millis(self.args.handler_ms.into())).await;
        }
        self.times().free_since[worker].push_back(Instant::now());
    }

    fn record_arrival(&self, worker: usize, messages: &[Message]) {
        let (now, mut times) = (Instant::now(), self.times());
        let free_since = times.free_since[worker].pop_front().unwrap_or(now);
        if !self.window.contains(now) {
            return;
        }
        let (elapsed, mut oldest) = (now - self.start, Duration::ZERO);
        for sent in messages.iter().filter_map(|message| number_of(message.value.as_deref()?)) {
            let age = elapsed.saturating_sub(Duration::from_micros(sent));
            record(&mut times.from_producer, age);
            oldest = oldest.max(age);
        }
        // The time before the message existed is not a delay of the queue.
        record(&mut times.handout, oldest.min(now - free_since));
    }

    /// Sends messages until the producer fails.
    async fn produce(
        &self,
        producer: &Producer,
        mut payloads: Payloads,
        sent: mpsc::Sender<Vec<Delivery>>,
    ) -> Result<Infallible, ClientError> {
        let QueueArgs { rate, backlog, .. } = self.args;
        let mut next = 0;
        loop {
            let mut count = MESSAGES_AT_ONCE.min(backlog);
            if let Some(rate) = rate {
                if due(next, rate) > self.start.elapsed() {
                    sleep_until(self.start + due(next, rate)).await;
                }
                let now = self.start.elapsed();
                count = (1..count)
                    .find(|ahead| due(next + u64::from(*ahead), rate) > now)
                    .unwrap_or(count);
            }
            self.room.acquire_many(count).await.expect("the semaphore is never closed").forget();
            let (now, mut deliveries) = (self.start.elapsed(), Vec::new());
            for _ in 0..count {
                let micros = u64::try_from(send_time(next, rate, now).as_micros());
                let value = payloads.next_numbered(micros.unwrap_or(u64::MAX));
                deliveries.push(producer.send(ProducerRecord::new(value)).await?);
                next += 1;
            }
            // The receiver only ends together with this function.
            drop(sent.send(deliveries).await);
        }
    }
}

/// Returns the time after the start at which a message is due.
fn due(number: u64, rate: u32) -> Duration {
    Duration::from_secs(number) / rate
}

/// Returns the time from which the latency of a message is measured.
fn send_time(number: u64, rate: Option<u32>, now: Duration) -> Duration {
    rate.map_or(now, |rate| now.min(due(number, rate) + TIMER_DELAY))
}

async fn check_deliveries(mut waiting: mpsc::Receiver<Vec<Delivery>>) -> Result<(), ClientError> {
    while let Some(deliveries) = waiting.recv().await {
        for delivery in deliveries {
            delivery.await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_of_the_producer_counts_as_latency_at_a_fixed_rate() {
        let millis = Duration::from_millis;
        assert_eq!(send_time(50, Some(100), millis(501)), millis(501));
        assert_eq!(send_time(50, Some(100), millis(900)), millis(502));
        assert_eq!(send_time(50, None, millis(900)), millis(900));
    }
}
