//! `duramen replay`: copies a range of a topic to another topic or to stdout.

mod pace;
mod plan;
mod state;
mod transfer;

use std::path::PathBuf;

use clap::Args;
use duramen_client::transfer::Source;
use duramen_client::{Client, ClientError, Offset, OffsetLimit, TopicDescription};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::filter::RecordFilter;
use duramen_command::limits::OUTPUT_BYTES;
use duramen_command::render::{RenderArgs, Renderer, Shown};
use duramen_command::signals::Signals;
use duramen_command::{offsets, output, values};
use duramen_report::shell::duramen;
use duramen_types::plural;

use pace::Pace;
use plan::Plan;
use state::Selection;
#[cfg(feature = "fuzz")]
pub(crate) use state::fuzz as fuzz_state;
use transfer::Replay;

const EXAMPLES: &str = "\
Examples:
  duramen replay quakes --since 2018-02-01 --until 2018-02-02 --to quakes-again
  duramen replay quakes --partition 2 --from-offset 100 --to-offset 200
  duramen replay quakes --from-offset 0:120,1:95,2:100            a start for each partition
  duramen replay quakes --tempo 3600 --template '{time} {key}'    one hour per second
  duramen replay quakes --to copy --rate 1000 --by-key

With --to, records keep their exact key, value, headers and timestamp. They also keep their
partition, or get the partition of their key with --by-key. The range ends where the topic ends when
the command starts. If a replay to a topic is interrupted, run the same command again to continue:
no record is written twice. Until the replay is complete, its state is in a file (--state).";

/// Options of `duramen replay`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ReplayArgs {
    /// Topic to read
    topic: String,
    /// Read only this partition; can be repeated
    #[arg(long, short)]
    partition: Vec<u32>,
    /// Start at this offset in each partition, or read the named ones, as in 0:10,2:35
    #[arg(long, alias = "offset", value_name = "N|P:N,...", value_parser = offsets::parse)]
    from_offset: Option<OffsetLimit>,
    /// Stop before this offset in each partition, or before one for each
    #[arg(long, value_name = "N|P:N,...", value_parser = offsets::parse)]
    to_offset: Option<OffsetLimit>,
    /// Read only records with this timestamp or a later one
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Read only records with an earlier timestamp
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Skip records that do not match: plain words, or a test such as 'value.mag > 4 && key == ak'
    #[arg(long = "filter", value_name = "FILTER")]
    matching: Option<String>,
    /// Topic to write to; default: stdout
    #[arg(long, value_name = "TOPIC")]
    to: Option<String>,
    /// Choose each record's partition by its key; required if the numbers of partitions differ
    #[arg(long, requires = "to")]
    by_key: bool,
    /// Maximum number of records per second
    #[arg(long, value_parser = positive)]
    rate: Option<f64>,
    /// Replay records in the order of their timestamps, this many times faster than they were
    /// created
    #[arg(long, value_name = "FACTOR", value_parser = positive, conflicts_with = "rate")]
    tempo: Option<f64>,
    /// File for saving the progress; default: a separate file for each pair of topics
    #[arg(long, value_name = "FILE", requires = "to")]
    state: Option<PathBuf>,
    /// Discard the progress of an interrupted replay and start again
    #[arg(long, requires = "to")]
    restart: bool,
    #[command(flatten)]
    render: RenderArgs,
    #[command(flatten)]
    client: ClientArgs,
}

fn positive(text: &str) -> Result<f64, String> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite() && *number > 0.0);
    number.ok_or_else(|| "must be a number above 0".into())
}

/// Runs the command.
pub(crate) async fn run(args: ReplayArgs, context: Context) -> Result<(), CliError> {
    if args.to.as_ref() == Some(&args.topic) {
        return Err(CliError::Usage("--to must be a different topic than the one to read".into()));
    }
    let (since, until) = args.times(&context)?;
    let filter = RecordFilter::parse(args.matching.as_deref())?;
    let client = args.client.connect(&context).await?;
    let mut signals = Signals::with_forced_exit(&context.env)?;
    let topic = signals.interruptible(client.admin().describe_topic(&args.topic)).await?;
    duramen_command::held_back::note(&client, [args.topic.clone()]).await;
    let Some(to) = args.to.clone() else {
        let plan = signals
            .interruptible(Plan::new(&client, &topic, &args.selection(), since, until))
            .await?;
        return show(&args, &context, &client, (&topic, &plan, &filter), &mut signals).await;
    };
    let target = signals.interruptible(client.admin().describe_topic(&to)).await;
    let target = target.map_err(|error| suggest_target(error, &topic, &to))?;
    args.check_partitions(&topic, &target)?;
    let path = match &args.state {
        Some(path) => path.clone(),
        None => state::default_path(client.cluster_id(), topic.id, target.id)?,
    };
    let transfer = Replay {
        context,
        client,
        source: topic,
        target,
        path,
        selection: args.selection(),
        since,
        until,
        filter,
        restart: args.restart,
        merge: args.by_key || args.tempo.is_some(),
    };
    transfer.run(args.pace(), &mut signals).await
}

/// Makes the hint for a missing target create one that the copy accepts.
fn suggest_target(error: CliError, source: &TopicDescription, target: &str) -> CliError {
    if !matches!(error, CliError::Client(ClientError::UnknownTopic { .. })) {
        return error;
    }
    let create =
        duramen("topic create").operand(target).option("--partitions", source.partitions.len());
    CliError::Hinted { message: error.full_text(), hint: create.to_string() }
}

impl ReplayArgs {
    fn times(&self, context: &Context) -> Result<(Option<i64>, Option<i64>), CliError> {
        let now = context.now();
        let read = |text: &Option<String>| match text.as_deref().map(values::time) {
            None => Ok(None),
            Some(Ok(spec)) => Ok(Some(spec.resolve(now).as_millis())),
            Some(Err(error)) => Err(CliError::Usage(error)),
        };
        match (read(&self.since)?, read(&self.until)?) {
            (Some(since), Some(until)) if since > until => {
                Err(CliError::Usage("--since is after --until".into()))
            }
            times => Ok(times),
        }
    }

    fn selection(&self) -> Selection {
        let from = self.from_offset.clone().unwrap_or_default();
        let to = self.to_offset.clone().unwrap_or_default();
        Selection {
            partitions: self.partition.clone(),
            from_offset: from.others.map(Offset::get),
            to_offset: to.others.map(Offset::get),
            from_offsets: from.named.iter().map(|(id, it)| (id.get(), it.get())).collect(),
            to_offsets: to.named.iter().map(|(id, it)| (id.get(), it.get())).collect(),
            since: self.since.clone(),
            until: self.until.clone(),
            filter: self.matching.clone(),
            by_key: self.by_key,
        }
    }

    fn pace(&self) -> Pace {
        match (self.rate, self.tempo) {
            (Some(rate), _) => Pace::rate(rate),
            (_, Some(tempo)) => Pace::tempo(tempo),
            _ => Pace::full_speed(),
        }
    }

    fn check_partitions(
        &self,
        source: &TopicDescription,
        target: &TopicDescription,
    ) -> Result<(), CliError> {
        let (from, to) = (source.partitions.len(), target.partitions.len());
        if self.by_key || from == to {
            return Ok(());
        }
        let from = plural(from, "partition");
        Err(CliError::Usage(format!(
            "{} has {from} and {} has {to}: use --by-key, or create a topic with {from}",
            source.name, target.name
        )))
    }
}

/// Replays to stdout.
async fn show(
    args: &ReplayArgs,
    context: &Context,
    client: &Client,
    (topic, plan, filter): (&TopicDescription, &Plan, &RecordFilter),
    signals: &mut Signals,
) -> Result<(), CliError> {
    let renderer = args.render.renderer(context.json)?;
    let mut source = signals
        .interruptible(Source::open(client, topic, &plan.left(), args.tempo.is_some(), 1))
        .await?;
    let mut buffer = Vec::with_capacity(OUTPUT_BYTES);
    let shown = print((&mut source, filter), args.pace(), &renderer, &mut buffer, signals).await;
    output::write(&buffer)?;
    shown
}

async fn print(
    (source, filter): (&mut Source, &RecordFilter),
    mut pace: Pace,
    renderer: &Renderer,
    buffer: &mut Vec<u8>,
    signals: &mut Signals,
) -> Result<(), CliError> {
    loop {
        let record = tokio::select! {
            biased;
            () = signals.next() => return Err(CliError::Interrupted),
            record = source.next() => record?,
            // The next record may wait for a transaction, so print the buffered ones.
            () = std::future::ready(()), if !buffer.is_empty() => {
                output::write(buffer)?;
                buffer.clear();
                continue;
            }
        };
        let Some(record) = record else { return Ok(()) };
        if !filter.matches_stored(&record) {
            continue;
        }
        if let Some(due) = pace.due(record.timestamp) {
            output::write(buffer)?;
            buffer.clear();
            tokio::select! {
                () = tokio::time::sleep_until(due) => {}
                () = signals.next() => return Err(CliError::Interrupted),
            }
        }
        renderer.render(&Shown::owned(&record), buffer);
        if buffer.len() >= OUTPUT_BYTES {
            output::write(buffer)?;
            buffer.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_must_be_positive() {
        assert_eq!(positive("2.5"), Ok(2.5));
        for wrong in ["0", "-1", "nan", "inf", "x"] {
            assert!(positive(wrong).is_err(), "{wrong}");
        }
    }
}
