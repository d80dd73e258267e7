//! `duramen group replay`: reads a range of a topic again for a group's handler, without changing
//! the group's offsets.

use clap::Args;
use duramen_client::{
    Client, ClientError, Offset, OffsetLimit, OffsetSelection, PartitionId, ReplayJob,
    ReplayOptions, Start,
};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::render::{RenderArgs, Renderer, Shown};
use duramen_command::signals::Signals;
use duramen_command::{offsets, output, values};
use duramen_types::time::TimeSpec;

/// Options of `duramen group replay`.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    /// The group
    group: String,
    /// The topic
    topic: String,
    /// Name of this replay; an interrupted replay continues if the same name is used again
    #[arg(long, default_value = "cli")]
    id: String,
    /// Read only this partition; can be repeated
    #[arg(long, short)]
    partition: Vec<u32>,
    /// Start at this offset in each partition, or read the named ones, as in 0:10,2:35
    #[arg(long, value_name = "N|P:N,...", value_parser = offsets::parse, conflicts_with = "since")]
    from_offset: Option<OffsetLimit>,
    /// Stop before this offset in each partition, or before one for each
    #[arg(long, value_name = "N|P:N,...", value_parser = offsets::parse, conflicts_with = "until")]
    to_offset: Option<OffsetLimit>,
    /// Read only records with this timestamp or a later one
    #[arg(long, value_name = "TIME", value_parser = values::time)]
    since: Option<TimeSpec>,
    /// Read only records with a timestamp before this one
    #[arg(long, value_name = "TIME", value_parser = values::time)]
    until: Option<TimeSpec>,
    /// Maximum number of records per second
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    render: RenderArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(super) async fn run(args: &ReplayArgs, context: &Context) -> Result<(), CliError> {
    let renderer = args.render.renderer(context.json)?;
    let client = args.client.connect(context).await?;
    let mut signals = Signals::with_forced_exit(&context.env)?;
    let mut job = signals.interruptible(args.start(&client, context)).await?;
    let shadow = job.group().to_owned();
    let outcome = pump(&mut job, &renderer, &mut signals).await;
    if matches!(outcome, Err(CliError::OutputClosed)) {
        // Closing the replay would mark the unwritten record as processed.
        return outcome;
    }
    job.close().await?;
    if matches!(outcome, Err(CliError::Interrupted)) {
        output::note(&format!(
            "the progress is saved in {shadow}; run the same command to continue"
        ));
    }
    outcome?;
    // The replay is complete, so the same command starts from the beginning.
    Ok(client.groups().delete_group(&shadow).await?)
}

impl ReplayArgs {
    /// Checks the range, and starts or resumes the replay.
    async fn start(&self, client: &Client, context: &Context) -> Result<ReplayJob, CliError> {
        let Self { group, id, topic, .. } = self;
        let selection = self.selection();
        let OffsetSelection { from, to, .. } = &selection;
        let selected = match offsets::select(&client.admin(), topic, &selection).await {
            Ok(selected) => selected,
            Err(error) if is_impossible(&error) && self.has_started(client).await => {
                // A resumed replay keeps its first range.
                let options = self.options(None, None, context);
                return Ok(client.replay(group, id, topic, options).await?);
            }
            Err(error) => return Err(error),
        };
        if from.named.is_empty() && to.named.is_empty() {
            if let Err(deleted) = selected.check_start_retained() {
                output::note(&format!("warning: {deleted}"));
            }
            let options = self.options(from.others, to.others, context);
            return Ok(client.replay(group, id, topic, options).await?);
        }
        if self.since.is_some() || self.until.is_some() {
            return Err(CliError::Usage(
                "offsets for single partitions cannot be combined with --since or --until".into(),
            ));
        }
        Ok(client.replay_offsets(group, id, topic, selected.ranges(), self.rate).await?)
    }

    async fn has_started(&self, client: &Client) -> bool {
        let saved = client.groups().describe(&format!("{}.replay.{}", self.group, self.id)).await;
        saved.is_ok_and(|it| it.partitions.iter().any(|it| it.committed.is_some()))
    }

    fn selection(&self) -> OffsetSelection {
        OffsetSelection {
            partitions: self.partition.iter().copied().map(PartitionId::new).collect(),
            from: self.from_offset.clone().unwrap_or_default(),
            to: self.to_offset.clone().unwrap_or_default(),
        }
    }

    fn options(
        &self,
        from: Option<Offset>,
        to: Option<Offset>,
        context: &Context,
    ) -> ReplayOptions {
        let now = context.now();
        let place = |offset: Option<Offset>, time: Option<TimeSpec>| {
            let time = time.map(|time| Start::Timestamp(time.resolve(now)));
            offset.map(Start::Offset).or(time)
        };
        ReplayOptions {
            from: place(from, self.since).unwrap_or(Start::First),
            to: place(to, self.until).unwrap_or(Start::Last(0)),
            partitions: self.selection().selected_partitions(),
            records_per_second: self.rate,
        }
    }
}

/// Whether an error of `offsets::select` is about the range, and not about the cluster.
const fn is_impossible(error: &CliError) -> bool {
    matches!(error, CliError::Usage(_) | CliError::Client(ClientError::OffsetOutOfRange { .. }))
}

/// Prints records until the end or a signal. Records are printed one by one, because requesting the
/// next one marks the last one as processed.
async fn pump(
    job: &mut ReplayJob,
    renderer: &Renderer,
    signals: &mut Signals,
) -> Result<(), CliError> {
    let mut line = Vec::new();
    loop {
        let record = tokio::select! {
            biased;
            () = signals.next() => return Err(CliError::Interrupted),
            record = job.next() => record,
        };
        let Some(record) = record.transpose()? else { return Ok(()) };
        line.clear();
        renderer.render(&Shown::owned(&record), &mut line);
        output::write(&line)?;
    }
}
