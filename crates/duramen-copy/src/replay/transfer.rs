//! A replay to a topic. It writes each record once, even after interruptions.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use duramen_client::{
    Client, ClientError, ConsumerRecord, Delivery, ErrorCode, PartitionId, PartitionOffsets,
    Producer, ProducerOptions, ProducerRecord, TopicDescription,
};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::DELIVERIES;
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_record::partition_for_key;
use duramen_report::numbers;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::pace::Pace;
use super::plan::Plan;
use super::source::Source;
use super::state::{self, Selection, State};
use super::tail;
use crate::limits;

/// A replay from one topic to another.
pub(super) struct Transfer {
    pub(super) context: Context,
    pub(super) client: Client,
    pub(super) source: TopicDescription,
    pub(super) target: TopicDescription,
    /// The path of the state file.
    pub(super) path: PathBuf,
    pub(super) selection: Selection,
    pub(super) since: Option<i64>,
    pub(super) until: Option<i64>,
    /// Whether to discard an earlier state.
    pub(super) restart: bool,
    /// Whether to merge the source's partitions by timestamp.
    pub(super) merge: bool,
}

/// The summary that a replay prints.
#[derive(Debug, Serialize)]
struct Summary {
    from: String,
    to: String,
    /// Records written by this run.
    written: u64,
    /// Records that an earlier run stored without recording it.
    found: u64,
    /// Records written by all runs of this replay.
    total: u64,
    resumed: bool,
    seconds: f64,
    records_per_s: f64,
}

impl Transfer {
    /// Replays until the ranges are complete, there is an error, or a signal arrives.
    pub(super) async fn run(self, mut pace: Pace, signals: &mut Signals) -> Result<(), CliError> {
        let disk = &*self.context.env.disk;
        let dir = state::parent(&self.path);
        disk.create_dir_all(dir).map_err(CliError::file("create", dir))?;
        let lock_path = self.path.with_extension("lock");
        let _lock = disk.lock(&lock_path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                CliError::Failed("this replay is already running in another process".into())
            }
            _ => CliError::file("lock", &lock_path)(error),
        })?;
        let (mut state, resumed) = signals.interruptible(self.state()).await?;
        let mut counts = Counts::default();
        let start = self.context.env.clock.monotonic();
        // The nodes may refuse the sequence of a resumed run: a request of the interrupted run
        // arrived late, or they have forgotten the producer, which happens in each partition
        // separately. The next attempt reads the target again. Nothing is stored twice, because
        // the nodes accept each sequence once.
        let mut attempts_left = limits::REPLAY_ATTEMPTS + self.target.partitions.len();
        let mut forgotten = None;
        let outcome = loop {
            let outcome =
                self.attempt(forgotten, &mut state, &mut counts, &mut pace, signals).await;
            attempts_left -= 1;
            match outcome {
                Err(CliError::Client(ClientError::SequenceLost { partition, code, .. }))
                    if attempts_left > 0 =>
                {
                    let is_forgotten = code == ErrorCode::UnknownProducer;
                    forgotten = is_forgotten.then_some(partition);
                }
                outcome => break outcome,
            }
        };
        let took = self.context.env.clock.monotonic().saturating_sub(start);
        self.finish(&state, outcome, &counts, (resumed, took))
    }

    /// Makes one attempt at the replay. Saves the state before the first record and after the last.
    /// `forgotten` is a target partition whose nodes have forgotten the producer.
    async fn attempt(
        &self,
        forgotten: Option<PartitionId>,
        state: &mut State,
        counts: &mut Counts,
        pace: &mut Pace,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        tokio::select! {
            caught_up = tail::catch_up(&self.client, &self.target.name, state) => caught_up?,
            () = signals.next() => return Err(CliError::Interrupted),
        }
        signals.interruptible(tail::check_source(&self.client, &self.source.name, state)).await?;
        if let Some(partition) = forgotten {
            state.renew_epoch(partition.get());
        }
        state.is_exact = false;
        self.save(state)?;
        let source = Source::open(&self.client, &self.source.name, &state.plan, self.merge).await?;
        let options = ProducerOptions {
            position: Some(state.position()),
            ..ProducerOptions::for_copy(&self.target)
        };
        let producer = self.client.producer(&self.target.name, options).await?;
        let stored = state.targets.iter().map(|(partition, target)| (*partition, target.stored));
        let mut feed = Feed {
            source,
            producer: producer.clone(),
            stored: stored.collect(),
            pace,
            by_key: self.selection.by_key,
            partitions: u32::try_from(state.targets.len()).unwrap_or(u32::MAX),
        };
        let (items, waiting) = mpsc::channel(DELIVERIES);
        let mut tracker = ProgressTracker { transfer: self, state, counts };
        let (fed, kept) =
            tokio::join!(Box::pin(feed.run(items, signals)), Box::pin(tracker.run(waiting)));
        // The first failure stops the producer and is the cause of all later ones.
        let ended = producer.close().await;
        state.is_exact = kept.is_ok() && ended.is_ok();
        self.save(state)?;
        ended?;
        kept.and(fed)
    }

    fn save(&self, state: &State) -> Result<(), CliError> {
        state.save(&*self.context.env.disk, &self.path)
    }

    /// Returns the state to start from, and whether it was loaded.
    async fn state(&self) -> Result<(State, bool), CliError> {
        let disk = &*self.context.env.disk;
        let topics = (self.source.id, self.target.id);
        let cluster = self.client.cluster_id();
        if !self.restart
            && let Some(state) = State::load(disk, &self.path)?
        {
            state.check(cluster, topics, &self.selection, &self.path)?;
            let done = numbers::grouped(state.written);
            output::note(&format!("resuming: {done} records have been written already"));
            return Ok((state, true));
        }
        let plan =
            Plan::new(&self.client, &self.source, &self.selection, self.since, self.until).await?;
        let found = self.client.admin().list_offsets(&self.target.name, &BTreeMap::new()).await?;
        let end = |(id, offsets): (PartitionId, PartitionOffsets)| {
            (id.get(), offsets.high_watermark.get())
        };
        let ends = found.into_iter().map(end).collect();
        let producer = self.client.new_producer_id().await?;
        let selection = self.selection.clone();
        Ok((State::new(cluster, topics, selection, plan, producer, ends), false))
    }

    /// Prints the result. If the replay is complete, its state is removed after that, so that a run
    /// without a result can always be repeated. Otherwise, the state is kept.
    fn finish(
        &self,
        state: &State,
        outcome: Result<(), CliError>,
        counts: &Counts,
        (resumed, took): (bool, Duration),
    ) -> Result<(), CliError> {
        if let Err(error) = outcome {
            output::note(&format!(
                "{} records are written; run the same command again to resume",
                numbers::grouped(state.written)
            ));
            return Err(error);
        }
        let summary = Summary {
            from: self.source.name.clone(),
            to: self.target.name.clone(),
            written: counts.written,
            found: counts.found,
            total: state.written,
            resumed,
            seconds: took.as_secs_f64(),
            records_per_s: numbers::rounded(numbers::per_second(counts.written, took)),
        };
        let printed =
            if self.context.json { output::json(&summary) } else { output::line(&summary.text()) };
        let disk = &self.context.env.disk;
        disk.remove_file(&self.path).map_err(CliError::file("remove", &self.path))?;
        printed
    }
}

impl Summary {
    fn text(&self) -> String {
        let found = match self.total.saturating_sub(self.written) {
            0 => String::new(),
            found => format!(", {} had been written before", numbers::grouped(found)),
        };
        format!(
            "{} records from {} into {} in {:.2} s ({} records/s){found}",
            numbers::grouped(self.written),
            self.from,
            self.to,
            self.seconds,
            numbers::grouped_rate(self.records_per_s),
        )
    }
}

/// The records that this run has processed.
#[derive(Debug, Default)]
struct Counts {
    written: u64,
    /// Records that an earlier run had stored.
    found: u64,
}

/// A source record that is copied to the target.
#[derive(Debug)]
struct Item {
    /// Source partition, and the offset after the record.
    source: (u32, u64),
    /// The target partition.
    target: u32,
    /// `None` if an earlier run has stored the record.
    delivery: Option<Delivery>,
}

/// Reads records from the source and sends them to the target at the requested pace.
struct Feed<'a> {
    source: Source,
    producer: Producer,
    /// How many of the next records for each target partition an earlier run has stored.
    stored: BTreeMap<u32, u64>,
    pace: &'a mut Pace,
    by_key: bool,
    /// The target's number of partitions when the replay began. Every run must route a key to the
    /// same partition, even if partitions were added since.
    partitions: u32,
}

impl Feed<'_> {
    async fn run(
        &mut self,
        items: mpsc::Sender<Item>,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        let outcome = self.pump(items, signals).await;
        self.producer.flush().await;
        outcome
    }

    async fn pump(
        &mut self,
        items: mpsc::Sender<Item>,
        signals: &mut Signals,
    ) -> Result<(), CliError> {
        loop {
            let record = tokio::select! {
                biased;
                () = signals.next() => return Err(CliError::Interrupted),
                // A delivery has failed.
                () = items.closed() => return Ok(()),
                record = self.source.next() => record?,
            };
            let Some(record) = record else { return self.check_end() };
            check_headers(&record)?;
            let target = self.route(&record);
            let source = (record.partition.get(), record.offset.get() + 1);
            let delivery = if self.is_stored(target) {
                None
            } else {
                if let Some(due) = self.pace.due(record.timestamp) {
                    tokio::select! {
                        () = tokio::time::sleep_until(due) => {}
                        () = signals.next() => return Err(CliError::Interrupted),
                    }
                }
                Some(self.producer.send(produced(record, target)).await?)
            };
            if items.send(Item { source, target, delivery }).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Whether an earlier run has stored the next record for a partition.
    fn is_stored(&mut self, target: u32) -> bool {
        let left = self.stored.get_mut(&target);
        left.and_then(|left| left.checked_sub(1).map(|fewer| *left = fewer)).is_some()
    }

    /// Checks that all records stored by an earlier run were found in the source.
    fn check_end(&self) -> Result<(), CliError> {
        match self.stored.iter().find(|(_, left)| **left > 0) {
            None => Ok(()),
            Some((partition, left)) => Err(CliError::Failed(format!(
                "partition {partition} of the target has {left} more records of this replay than \
                 the source has now: check both topics"
            ))),
        }
    }

    /// Returns the target partition of a record: its own, or that of its key. Records without a key
    /// keep the order of their source partition.
    fn route(&self, record: &ConsumerRecord) -> u32 {
        let own = record.partition.get();
        match &record.key {
            _ if !self.by_key => own,
            Some(key) => partition_for_key(key, self.partitions).get(),
            None => own.checked_rem(self.partitions).unwrap_or(0),
        }
    }
}

/// Rejects records that cannot be copied exactly.
fn check_headers(record: &ConsumerRecord) -> Result<(), CliError> {
    let lossy = |key: &str| key.contains(char::REPLACEMENT_CHARACTER);
    match record.headers.iter().find(|header| lossy(&header.key)) {
        None => Ok(()),
        Some(_) => Err(CliError::Failed(format!(
            "the record at offset {} of partition {} has a header name that is not UTF-8: it could \
             not be written unchanged",
            record.offset, record.partition
        ))),
    }
}

fn produced(record: ConsumerRecord, target: u32) -> ProducerRecord {
    ProducerRecord {
        partition: Some(PartitionId::new(target)),
        key: record.key,
        value: record.value,
        headers: record.headers,
        timestamp: Some(record.timestamp),
    }
}

/// Waits for the deliveries in order and records them in the state.
struct ProgressTracker<'a> {
    transfer: &'a Transfer,
    state: &'a mut State,
    counts: &'a mut Counts,
}

impl ProgressTracker<'_> {
    async fn run(&mut self, mut waiting: mpsc::Receiver<Item>) -> Result<(), CliError> {
        let mut saved = Instant::now();
        while let Some(Item { source, target, delivery }) = waiting.recv().await {
            if let Some(delivery) = delivery {
                let offset = delivery.await?.offset;
                self.state.stored(source, (target, offset.get() + 1));
                self.counts.written += 1;
            } else {
                self.state.skipped(source, target);
                self.counts.found += 1;
            }
            if saved.elapsed() >= limits::CHECKPOINT_INTERVAL {
                self.transfer.save(self.state)?;
                saved = Instant::now();
            }
        }
        Ok(())
    }
}
