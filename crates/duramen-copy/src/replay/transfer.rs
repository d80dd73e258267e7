//! A replay to a topic. It writes each record once, even after interruptions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use duramen_client::transfer::{Doubt, Job, Progress, Transfer};
use duramen_client::{Client, ConsumerRecord, PartitionId, PartitionOffsets, TopicDescription};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::filter::RecordFilter;
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_report::numbers;
use serde::Serialize;
use tokio::time::Instant;

use super::pace::Pace;
use super::plan::Plan;
use super::state::{self, Selection, State};

/// A replay from one topic to another.
pub(super) struct Replay {
    pub(super) context: Context,
    pub(super) client: Client,
    pub(super) source: TopicDescription,
    pub(super) target: TopicDescription,
    /// The path of the state file.
    pub(super) path: PathBuf,
    pub(super) selection: Selection,
    pub(super) since: Option<i64>,
    pub(super) until: Option<i64>,
    pub(super) filter: RecordFilter,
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

impl Replay {
    /// Replays until the ranges are complete, there is an error, or a signal arrives.
    pub(super) async fn run(self, pace: Pace, signals: &mut Signals) -> Result<(), CliError> {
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
        let (state, resumed) = signals.interruptible(self.state()).await?;
        let mut progress = state.progress();
        let job = &Run { replay: &self, state, pace: RefCell::new(pace) };
        let Self { ref client, ref source, ref target, merge, .. } = self;
        let transfer = Transfer {
            client,
            source,
            target,
            by_key: self.selection.by_key,
            merge,
            sharing: 1,
            job,
        };
        let interrupted = async {
            signals.next().await;
            CliError::Interrupted
        };
        let start = self.context.env.clock.monotonic();
        let outcome = transfer.run(&mut progress, interrupted).await;
        let outcome = outcome.and(job.save(&progress).await);
        let took = self.context.env.clock.monotonic().saturating_sub(start);
        self.finish(&job.state, &progress, outcome, (resumed, took))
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
            let done = numbers::count(state.written, "record");
            output::note(&format!("resuming: {done} written already"));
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
        before: &State,
        progress: &Progress,
        outcome: Result<(), CliError>,
        (resumed, took): (bool, Duration),
    ) -> Result<(), CliError> {
        if let Err(error) = outcome {
            output::note(&format!(
                "{} written; run the same command again to resume",
                numbers::count(progress.copied, "record")
            ));
            return Err(error);
        }
        let written = (progress.copied - before.written).saturating_sub(progress.found);
        let summary = Summary {
            from: self.source.name.clone(),
            to: self.target.name.clone(),
            written,
            found: progress.found,
            total: progress.copied,
            resumed,
            seconds: took.as_secs_f64(),
            records_per_s: numbers::rounded(numbers::per_second(written, took)),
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
            "{} from {} into {} in {:.2} s ({} records/s){found}",
            numbers::count(self.written, "record"),
            self.from,
            self.to,
            self.seconds,
            numbers::grouped_rate(self.records_per_s),
        )
    }
}

/// One run of a replay, and the state from which it has started.
struct Run<'a> {
    replay: &'a Replay,
    state: State,
    pace: RefCell<Pace>,
}

impl Job for Run<'_> {
    type Error = CliError;

    async fn save(&self, progress: &Progress) -> Result<(), CliError> {
        self.state.at(progress).save(&*self.replay.context.env.disk, &self.replay.path)
    }

    fn selects(&self, record: &ConsumerRecord) -> bool {
        self.replay.filter.matches_stored(record)
    }

    fn due(&self, record: &ConsumerRecord) -> Result<Option<Instant>, CliError> {
        check_headers(record)?;
        Ok(self.pace.borrow_mut().due(record.timestamp))
    }

    fn lost(&self, partition: PartitionId, doubt: Doubt) -> CliError {
        let (source, target) = (&self.replay.source.name, &self.replay.target.name);
        CliError::Failed(match doubt {
            Doubt::TargetIncomplete(offset) => format!(
                "partition {partition} of {target} no longer has all records from offset {offset} \
                 on, so it is unknown which records the interrupted replay stored there. Check the \
                 topic, or add --restart to write all records again"
            ),
            Doubt::LateBatch => format!(
                "partition {partition} of {target} has stored a late request of an earlier run, so \
                 some records may be there twice. Check the topic, or add --restart to write all \
                 records again"
            ),
            Doubt::SourceCompacted => format!(
                "partition {partition} of {source} is compacted, so it is unknown which of its \
                 records the interrupted replay has stored. Add --restart to write all records again"
            ),
            Doubt::SourceShorter(left) => format!(
                "partition {partition} of the target has {} of this replay than \
                 the source has now: check both topics",
                numbers::count(left, "more record")
            ),
        })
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
