//! `duramen group replay`: reads a range of a topic again for a group's handler, without changing
//! the group's offsets.

use clap::Args;
use duramen_client::{
    Client, ErrorCode, Offset, OffsetLimit, OffsetSelection, PartitionId, ReplayJob, ReplayOptions,
    Start,
};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::render::{RenderArgs, Renderer, Shown};
use duramen_command::signals::Signals;
use duramen_command::{held_back, offsets, output, values};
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
    held_back::note(&client, [args.topic.clone()]).await;
    let shadow = job.group().to_owned();
    let outcome = pump(&mut job, &renderer, &mut signals).await;
    if matches!(outcome, Err(CliError::OutputClosed)) {
        // Closing the replay would mark the unwritten record as processed.
        return outcome;
    }
    if outcome.is_ok() {
        if !job.finish().await? {
            output::note(&format!(
                "other partitions are unfinished in {shadow}; continue without --partition"
            ));
        }
        return Ok(());
    }
    job.close().await?;
    if matches!(outcome, Err(CliError::Interrupted)) {
        output::note(&format!(
            "the progress is saved in {shadow}; run the same command to continue"
        ));
    }
    outcome
}

impl ReplayArgs {
    /// Checks the range, and starts or resumes the replay.
    async fn start(&self, client: &Client, context: &Context) -> Result<ReplayJob, CliError> {
        let Self { group, id, topic, .. } = self;
        let selection = self.selection();
        let OffsetSelection { from, to, .. } = &selection;
        let has_named = !from.named.is_empty() || !to.named.is_empty();
        if has_named && (self.since.is_some() || self.until.is_some()) {
            return Err(CliError::Usage(
                "offsets for single partitions cannot be combined with --since or --until".into(),
            ));
        }
        if self.is_resumed(client, &selection.partitions).await? {
            // The saved ranges apply. These offsets are only for partitions that were added since.
            let end = to.others.map(|end| end.max(from.others.unwrap_or_default()));
            let options = self.options(from.others, end, context);
            return Ok(client.replay(group, id, topic, options).await?);
        }
        let selected = offsets::select(&client.admin(), topic, &selection).await?;
        if has_named {
            return Ok(client
                .replay_offsets(group, id, topic, selected.ranges(), self.rate)
                .await?);
        }
        if let Err(deleted) = selected.check_start_retained() {
            output::note(&format!("warning: {deleted}"));
        }
        let options = self.options(from.others, to.others, context);
        Ok(client.replay(group, id, topic, options).await?)
    }

    /// Whether an earlier run has saved ranges of the topic, including those of `partitions`.
    async fn is_resumed(
        &self,
        client: &Client,
        partitions: &[PartitionId],
    ) -> Result<bool, CliError> {
        let name = format!("{}.replay.{}", self.group, self.id);
        let described = match client.groups().describe(&name).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => return Ok(false),
            described => described?,
        };
        let topic = client.admin().describe_topic(&self.topic).await?;
        let mut saved = Vec::new();
        for found in described.partitions {
            if found.partition.topic_id == topic.id && found.committed.is_some() {
                saved.push(found.partition.partition);
            }
        }
        Ok(!saved.is_empty() && partitions.iter().all(|it| saved.contains(it)))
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
            partitions: Some(self.selection().partitions).filter(|it| !it.is_empty()),
            records_per_second: self.rate,
        }
    }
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
