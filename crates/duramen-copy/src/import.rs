//! `duramen import`: copies topics and committed offsets from another system.

mod copy;
mod offsets;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;

use clap::{Args, Subcommand};
use duramen_client::{Client, ClientError, ErrorCode, NewTopic};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::SPINNER_TICK;
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_kafka::KafkaSource;
use duramen_report::escape;
use duramen_report::numbers;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use copy::TopicCopy;

const EXAMPLES: &str = "\
Examples:
  duramen import kafka --from kafka-1:9092 --topics orders,payments
  duramen import kafka --from kafka-1:9092,kafka-2:9092 --json

Records keep their partition, order, key, value, headers and timestamp. They also keep their offset
if the Kafka cluster still has the first record of the partition and no gaps. Otherwise, the offsets
of consumer groups are translated, so that each group continues with the same record.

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
    /// Addresses of some nodes of the Kafka cluster; the others are discovered
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOST:PORT")]
    from: Vec<String>,
    /// Topics to copy; default: all
    #[arg(long, value_delimiter = ',', value_name = "TOPIC")]
    topics: Vec<String>,
    /// Do not copy the committed offsets of consumer groups
    #[arg(long)]
    without_groups: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The result for one topic.
#[derive(Debug, Serialize)]
struct Summary {
    topic: String,
    partitions: usize,
    /// Records written by this run.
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
        done = import(&args, &context) => done,
        () = signals.next() => {
            output::note("run the same command again to resume");
            Err(CliError::Interrupted)
        }
    }
}

async fn import(args: &KafkaArgs, context: &Context) -> Result<(), CliError> {
    let client = args.client.connect(context).await?;
    let mut source = KafkaSource::connect(context.env.clone(), args.from.clone())
        .await
        .map_err(CliError::failed)?;
    if source.cluster() == client.cluster_id().to_string() {
        return Err(CliError::Usage("--from and --servers name the same cluster".into()));
    }
    let found: BTreeMap<String, usize> =
        source.topics().map(|(name, partitions)| (name.to_owned(), partitions)).collect();
    if let Some(unknown) = args.topics.iter().find(|topic| !found.contains_key(*topic)) {
        return Err(CliError::Failed(format!("the Kafka cluster has no topic {unknown:?}")));
    }
    let is_asked = |name: &String| args.topics.is_empty() || args.topics.contains(name);
    let topics: BTreeMap<_, _> = found.into_iter().filter(|(name, _)| is_asked(name)).collect();
    for (name, partitions) in &topics {
        create(&client, &mut source, name, *partitions).await?;
    }
    let bar = progress_bar();
    let mut copied = Vec::with_capacity(topics.len());
    for (name, partitions) in &topics {
        bar.set_message(escape::line(name).into_owned());
        copied.push(TopicCopy::run(&client, &source, (name, *partitions), &bar).await?);
    }
    bar.finish_and_clear();
    let mut offsets = BTreeMap::new();
    if !args.without_groups {
        let names: BTreeSet<String> = topics.keys().cloned().collect();
        offsets = offsets::copy(&client, &mut source, &names, &copied).await?;
    }
    for topic in copied {
        let summary = Summary {
            partitions: topic.partitions.len(),
            written: topic.written,
            total: topic.partitions.iter().map(|partition| partition.target.get()).sum(),
            offsets: offsets.get(&topic.name).copied().unwrap_or(0),
            topic: topic.name,
        };
        if context.json {
            output::json(&summary)?;
        } else {
            output::line(&format!(
                "{}: {} records copied, {} in total; {} offsets of consumer groups",
                summary.topic,
                numbers::grouped(summary.written),
                numbers::grouped(summary.total),
                summary.offsets
            ))?;
        }
    }
    Ok(())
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

/// Creates a topic with the settings that it has in Kafka, unless it exists.
async fn create(
    client: &Client,
    source: &mut KafkaSource,
    name: &str,
    partitions: usize,
) -> Result<(), CliError> {
    let admin = client.admin();
    let existing = admin.list_topics().await?.into_iter().find(|topic| topic.name == name);
    if let Some(topic) = existing {
        if topic.config.iter().any(|it| it.value == "LogAppendTime") {
            return Err(CliError::Failed(format!(
                "topic {name:?} would replace the timestamps: reset message.timestamp.type"
            )));
        }
        let present = topic.partitions.len();
        if present == partitions {
            return Ok(());
        }
        return Err(CliError::Failed(format!(
            "topic {name:?} has {partitions} partitions in Kafka, but {present} in this cluster"
        )));
    }
    let mut settings = source.settings(name).await.map_err(CliError::failed)?;
    let is_compacted = settings.get("cleanup.policy").is_some_and(|it| it.contains("compact"));
    if is_compacted {
        // An import resumes by the number of stored records, and Kafka may have some without keys.
        output::note(&format!(
            "{name} is compacted in Kafka. It keeps all records here until you set \
             cleanup.policy=compact after the last import"
        ));
        settings.remove("cleanup.policy");
        settings.remove("retention.bytes");
        settings.insert("retention.ms".into(), "-1".into());
    }
    let topic = || NewTopic::new(name).partitions(u32::try_from(partitions).unwrap_or(u32::MAX));
    let mut new = topic();
    for (key, value) in settings {
        // These would replace or reject the timestamps of old records.
        if key.starts_with("message.timestamp.") && value != "CreateTime" {
            output::note(&format!("{name}: set {key}={value} after the last import"));
            continue;
        }
        let alone = topic().config(&key, &value).validate_only();
        match admin.create_topic(alone).await {
            Ok(_) => new = new.config(key, value),
            Err(ClientError::Refused {
                code: ErrorCode::InvalidConfig | ErrorCode::InvalidRequest,
                ..
            }) => {
                output::note(&format!("{name}: skipped the unsupported setting {key}={value}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    admin.create_topic(new).await?;
    Ok(())
}
