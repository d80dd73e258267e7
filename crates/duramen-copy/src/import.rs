//! `duramen import`: copies topics and committed offsets from another system.

mod create;
mod offsets;
mod partition;
mod progress;
mod renumbered;
mod schemas;
mod source;
mod target;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;

use clap::{Args, Subcommand};
use duramen_client::Client;
use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::http_client::HttpArgs;
use duramen_command::limits::SPINNER_TICK;
use duramen_command::output;
use duramen_command::registry::Registry;
use duramen_command::signals::Signals;
use duramen_kafka::KafkaSource;
use duramen_report::escape;
use duramen_report::numbers;
use duramen_types::plural;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::time::Instant;

use self::schemas::SchemaCopy;
use self::source::SourceArgs;
use self::topic::TopicCopy;
use crate::limits;

const EXAMPLES: &str = "\
Examples:
  duramen import kafka --from kafka-1:9092 --topics orders,payments
  duramen import kafka --from kafka-1:9092,kafka-2:9092 --from-registry http://registry:8081 --follow
  duramen import kafka --from kafka-1:9093 --from-user mover --from-password-file secret.txt

Records keep their partition, offset, key, value, headers and timestamp, and each consumer group
continues with the same record.

Run the same command again to resume an interrupted import, or to copy new records. To move an
application: import, stop its producers and consumers, import again, and start them with the address
of Duramen. Nothing else may write to the new topics before.";

/// Sources of an import.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy topics and the offsets of their consumer groups from a Kafka cluster
    #[command(after_help = EXAMPLES)]
    Kafka(KafkaArgs),
}

/// Options of `duramen import kafka`.
#[derive(Debug, Args)]
pub struct KafkaArgs {
    /// Topics to copy; default: all
    #[arg(long, value_delimiter = ',', value_name = "TOPIC")]
    topics: Vec<String>,
    /// Do not copy the committed offsets of consumer groups
    #[arg(long)]
    without_groups: bool,
    /// Keep copying new records, offsets, topics and schemas until Ctrl-C
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    target: HttpArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// The result for one topic.
#[derive(Debug, Serialize)]
struct Summary {
    topic: String,
    partitions: usize,
    /// Records written by this round.
    written: u64,
    /// Records written by all runs.
    total: u64,
    /// Committed offsets of consumer groups.
    offsets: usize,
}

/// Runs the command.
pub(crate) async fn run(command: ImportCommand, context: Context) -> Result<(), CliError> {
    let ImportCommand::Kafka(args) = command;
    let mut signals = Signals::with_forced_exit(&context.env)?;
    tokio::select! {
        done = Box::pin(import(&args, &context)) => done,
        () = signals.next() => {
            output::note("run the same command again to resume");
            Err(CliError::Interrupted)
        }
    }
}

async fn import(args: &KafkaArgs, context: &Context) -> Result<(), CliError> {
    let mut import = Import::open(args, context).await?;
    import.round().await?.iter().try_for_each(|summary| summary.print(context))?;
    if !args.follow {
        return Ok(());
    }
    let mut failing_since = None;
    loop {
        tokio::time::sleep(limits::FOLLOW_PAUSE).await;
        match import.round().await {
            Ok(summaries) => {
                failing_since = None;
                let mut changed = summaries.iter().filter(|it| it.written > 0 || it.offsets > 0);
                changed.try_for_each(|summary| summary.print(context))?;
            }
            Err(error)
                if failing_since.get_or_insert_with(Instant::now).elapsed()
                    < limits::FOLLOW_PATIENCE =>
            {
                output::note(&format!("trying again: {}", full_text(&error)));
            }
            Err(error) => return Err(error),
        }
    }
}

/// What an import keeps between its rounds.
struct Import<'a> {
    args: &'a KafkaArgs,
    client: Client,
    source: KafkaSource,
    /// Each has its own connections.
    readers: Vec<KafkaSource>,
    schemas: Option<SchemaCopy>,
    /// The topics that exist on both sides, with their numbers of partitions.
    topics: BTreeMap<String, usize>,
    offsets: offsets::Written,
    /// The topics that have had their first round.
    begun: BTreeSet<String>,
}

impl<'a> Import<'a> {
    async fn open(args: &'a KafkaArgs, context: &Context) -> Result<Self, CliError> {
        let registry = args.source.registry(&context.env, args.target.client.timeout)?;
        let client = args.target.client.connect(context).await?;
        let source = args.source.kafka(&context.env).await?;
        if source.cluster() == client.cluster_id().to_string() {
            return Err(CliError::Usage("--from and --servers name the same cluster".into()));
        }
        if let Some(unknown) =
            args.topics.iter().find(|topic| source.topics().all(|(it, _)| it != *topic))
        {
            return Err(CliError::Failed(format!("the Kafka cluster has no topic {unknown:?}")));
        }
        let mut schemas = None;
        if let Some(from) = registry {
            // An id that is taken must stop the import before any record carries it.
            schemas
                .insert(SchemaCopy::new(from, Registry(args.target.connect(context).await?)))
                .run()
                .await?;
        }
        let readers = (0..limits::IMPORT_PARTITIONS).map(|_| source.another()).collect();
        Ok(Self {
            args,
            client,
            source,
            readers,
            schemas,
            topics: BTreeMap::new(),
            offsets: BTreeMap::new(),
            begun: BTreeSet::new(),
        })
    }

    async fn create_topics(&mut self) -> Result<(), CliError> {
        self.source.refresh().await.map_err(CliError::failed)?;
        let found = self.source.topics().map(|(name, partitions)| (name.to_owned(), partitions));
        let asked = &self.args.topics;
        let topics =
            BTreeMap::from_iter(found.filter(|(name, _)| asked.is_empty() || asked.contains(name)));
        for (name, partitions) in &topics {
            if self.topics.get(name) != Some(partitions) {
                create::create(&self.client, &mut self.source, name, *partitions).await?;
            }
        }
        self.topics = topics;
        self.readers.iter_mut().for_each(|reader| reader.learn_from(&self.source));
        Ok(())
    }

    /// Warns of open transactions in new topics. After the copy, they may have ended.
    async fn warn_of_transactions(&mut self) -> Result<(), CliError> {
        for (name, partitions) in self.topics.iter().filter(|it| !self.begun.contains(it.0)) {
            for partition in (0..).take(*partitions) {
                if let count @ 1.. =
                    self.source.held_back(name, partition).await.map_err(CliError::failed)?
                {
                    output::note(&format!(
                        "{name}-{partition}: an open transaction holds back {}, which a later round or import must copy",
                        plural(count, "offset")
                    ));
                }
            }
        }
        Ok(())
    }

    /// Copies all that the source has now.
    async fn round(&mut self) -> Result<Vec<Summary>, CliError> {
        self.create_topics().await?;
        self.warn_of_transactions().await?;
        let group = format!("import.{}", self.source.cluster());
        let mut saved = progress::load(&self.client, &group).await?;
        let (bar, mut copied) = (progress_bar(), Vec::new());
        for name in self.topics.keys() {
            bar.set_message(escape::line(name).into_owned());
            let saved = saved.remove(name).unwrap_or_default();
            copied.push(
                TopicCopy::run(&self.client, &mut self.readers, name, (&group, &saved), &bar)
                    .await?,
            );
        }
        bar.finish_and_clear();
        for TopicCopy { name, obstacle, .. } in &copied {
            if self.begun.insert(name.clone())
                && let Some(obstacle) = obstacle
            {
                output::note(&format!(
                    "{name}: records after a gap get new offsets: {obstacle}. To keep the offsets, \
                     delete the topic here and import again"
                ));
            }
        }
        if let Some(schemas) = &mut self.schemas {
            let failed = |error| CliError::Failed(format!("schemas: {}", full_text(&error)));
            schemas.run().await.map_err(failed)?;
        }
        let mut offsets = BTreeMap::new();
        if !self.args.without_groups {
            offsets =
                offsets::copy(&self.client, &mut self.source, &copied, &mut self.offsets).await?;
        }

        let summarize = |topic: TopicCopy| Summary {
            partitions: topic.partitions.len(),
            written: topic.written,
            total: topic.partitions.iter().map(|partition| partition.records).sum(),
            offsets: offsets.get(&topic.name).copied().unwrap_or(0),
            topic: topic.name,
        };
        Ok(copied.into_iter().map(summarize).collect())
    }
}

impl Summary {
    fn print(&self, context: &Context) -> Result<(), CliError> {
        if context.json {
            return output::json(self);
        }
        output::line(&format!(
            "{}: {} copied, {} in total; {} of consumer groups",
            self.topic,
            numbers::count(self.written, "record"),
            numbers::grouped(self.total),
            plural(self.offsets, "offset")
        ))
    }
}

fn progress_bar() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = "{msg} {wide_bar} {human_pos} of {human_len} records, {eta} left";
    let style = ProgressStyle::with_template(template);
    let bar = ProgressBar::new(0);
    bar.set_style(style.unwrap_or(ProgressStyle::default_bar()));
    bar.enable_steady_tick(SPINNER_TICK);
    bar
}
