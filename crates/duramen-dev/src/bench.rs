//! `duramen bench`: measures an existing cluster, or starts its own.

mod consume;
mod e2e;
mod payload;
mod produce;
mod queue;
mod report;
mod tally;
mod usage;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use duramen_client::{Client, NewTopic, ProducerOptions};
use duramen_command::codec::Codec;
use duramen_command::connect;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::{RECORD_BYTES_MAX, SPINNER_TICK};
use duramen_command::output;
use duramen_command::signals::Signals;
use duramen_report::numbers;
use duramen_types::plural;
use indicatif::{ProgressBar, ProgressStyle};

use crate::limits;
use crate::nodes::LocalCluster;
use report::Report;
use tally::Window;

const PRODUCE: &str = "\
Examples:
  duramen bench produce --size 1024 --seconds 10
  duramen bench produce --partitions 6 --producers 3 --json
  duramen bench produce --secure
  duramen bench produce --servers 127.0.0.1:7650 --pids $(pgrep -d, -f 'duramen server')

Producers send as fast as their windows allow. The latency of a record is the time from its
acceptance by the producer to its acknowledgement.";

const CONSUME: &str = "\
Examples:
  duramen bench consume --preload-mb 1024 --consumers 2
  duramen bench consume --preload-mb 4096 --cold

Writes records first, then reads all of them repeatedly. The latency is the wait for each batch.";

const E2E: &str = "\
Example:
  duramen bench e2e --rate 1000 --seconds 30

This is an open loop: a record is due every 1/rate seconds, even if earlier ones are delayed. Its
latency is the time from when it was due until a consumer receives it.";

const QUEUE: &str = "\
Examples:
  duramen bench queue --size 100 --batch 500
  duramen bench queue --size 100 --batch 1 --rate 10000
  duramen bench queue --batch 1 --concurrency 8 --handler-ms 5 --prefetch 0

Produces messages while workers take and settle them. The throughput counts settled messages. The
latency is the time from the producer to a handler; without --rate, it mostly depends on --backlog.
The hand-out time is how long a free handler waits for a message that was already sent.";

/// The benchmarks.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure write throughput
    #[command(after_help = PRODUCE)]
    Produce(ProduceArgs),
    /// Measure read throughput
    #[command(after_help = CONSUME)]
    Consume(ConsumeArgs),
    /// Measure the latency from producer to consumer
    #[command(after_help = E2E)]
    E2e(E2eArgs),
    /// Measure the throughput and latency of a queue
    #[command(after_help = QUEUE)]
    Queue(queue::QueueArgs),
}

/// Options of all benchmarks.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// Cluster to measure; default: start a temporary cluster
    #[arg(long, short = 'b', value_delimiter = ',', value_name = "HOST:PORT")]
    servers: Vec<String>,
    /// Number of nodes of the temporary cluster
    #[arg(long, default_value_t = 3, conflicts_with = "servers")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=limits::DEV_NODES_MAX))]
    nodes: u64,
    /// Directory for the data of the temporary cluster
    #[arg(long, conflicts_with = "servers")]
    dir: Option<PathBuf>,
    /// Use TLS between all clients and nodes of the temporary cluster, and an API key
    #[arg(long, conflicts_with = "servers")]
    secure: bool,
    /// Process ids of the nodes, if they run on this machine, to measure their CPU time and memory
    #[arg(long, value_delimiter = ',', requires = "servers")]
    pids: Vec<u32>,
    /// Size of each record's value in bytes
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(8..=8_388_608))]
    size: u32,
    /// Number of partitions
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    partitions: u32,
    /// Number of replicas of each partition
    #[arg(long, default_value_t = 3)]
    replicas: u32,
    /// Duration of the measurement in seconds
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// Duration of the warm-up in seconds
    #[arg(long, default_value_t = 1.0)]
    warmup: f64,
    /// Maximum number of records per batch; default: as many as fit into 1 MiB
    #[arg(long)]
    batch_records: Option<u32>,
    /// Compression of batches
    #[arg(long, value_enum, default_value_t)]
    compression: Codec,
    /// Seed for generating the records' values
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Do not delete the topic afterwards
    #[arg(long)]
    keep: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ProduceArgs {
    #[command(flatten)]
    common: BenchArgs,
    /// Number of producers, each with its own connections
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    producers: u32,
    /// How long a batch waits for more records, in milliseconds
    #[arg(long, default_value_t = 5)]
    linger_ms: u64,
}

#[derive(Clone, Debug, Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    common: BenchArgs,
    /// Number of consumers, each with its own connections; each reads all records
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    consumers: u32,
    /// Amount of data to write first, in megabytes
    #[arg(long, default_value_t = 256)]
    preload_mb: u64,
    /// Read all records once from disk, after removing them from the page cache
    #[arg(long, conflicts_with = "servers")]
    cold: bool,
}

#[derive(Clone, Debug, Args)]
pub struct E2eArgs {
    #[command(flatten)]
    common: BenchArgs,
    /// Records per second
    #[arg(long, default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// How long a batch waits for more records, in milliseconds
    #[arg(long, default_value_t = 0)]
    linger_ms: u64,
}

impl BenchCommand {
    /// Whether the benchmark starts its own cluster.
    pub const fn starts_cluster(&self) -> bool {
        self.common().servers.is_empty()
    }

    const fn common(&self) -> &BenchArgs {
        match self {
            Self::Produce(args) => &args.common,
            Self::Consume(args) => &args.common,
            Self::E2e(args) => &args.common,
            Self::Queue(args) => &args.common,
        }
    }
}

/// The state of a running benchmark.
struct Bench {
    context: Context,
    args: BenchArgs,
    servers: Vec<String>,
    /// Process ids of the nodes, if known.
    pids: Vec<u32>,
    /// The data directory of the temporary cluster.
    data: Option<PathBuf>,
    topic: String,
    /// A progress indicator for interactive use.
    spinner: ProgressBar,
}

/// Runs a benchmark. A signal stops it and removes its data.
pub(crate) async fn run(command: BenchCommand, mut context: Context) -> Result<(), CliError> {
    let args = command.common().clone();
    for (name, seconds) in [("seconds", args.seconds), ("warmup", args.warmup)] {
        let least = if name == "seconds" { 0.1 } else { 0.0 };
        if !seconds.is_finite() || seconds < least || seconds > 1e6 {
            return Err(CliError::Usage(format!(
                "--{name} must be between {least} and 1000000, not {seconds}"
            )));
        }
    }
    if cfg!(debug_assertions) {
        output::note("this program is hardly optimized, and many times slower than a release");
    }
    let mut signals = Signals::new()?;
    let cluster = match command.starts_cluster() {
        true => {
            output::note(&format!("starting {}", plural(args.nodes, "node")));
            let starting =
                LocalCluster::start(&mut context, args.nodes, args.dir.as_deref(), args.secure);
            Some(signals.interruptible(starting).await?)
        }
        false => None,
    };
    let servers = cluster.as_ref().map_or_else(|| args.servers.clone(), LocalCluster::servers);
    let pids = cluster.as_ref().map_or_else(|| args.pids.clone(), LocalCluster::pids);
    let topic = format!("bench-{:08x}", context.env.random.below(1 << 32));
    let json = context.json;
    let data = cluster.as_ref().map(|cluster| cluster.dir().to_path_buf());
    let spinner = spinner();
    let bench = Bench { context, args, servers, pids, data, topic, spinner };
    let measured = Box::pin(bench.measure(&command, &mut signals)).await;
    bench.spinner.finish_and_clear();
    if let Some(cluster) = cluster {
        cluster.stop().await?;
    }
    measured?.print(json)
}

fn spinner() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {elapsed}");
    let spinner = ProgressBar::new_spinner();
    spinner.set_style(style.unwrap_or(ProgressStyle::default_spinner()));
    spinner.enable_steady_tick(SPINNER_TICK);
    spinner
}

impl Bench {
    async fn measure(
        &self,
        command: &BenchCommand,
        signals: &mut Signals,
    ) -> Result<Report, CliError> {
        let client = signals.interruptible(self.client()).await?;
        let topic = NewTopic::new(&self.topic)
            .partitions(self.args.partitions)
            .replication_factor(self.args.replicas);
        // Disable retention, so that no measured record is deleted.
        signals
            .interruptible(client.admin().create_topic(topic.config("retention.ms", "-1")))
            .await?;
        let measured = signals.interruptible(self.load(command)).await;
        // The data of a temporary cluster is removed as a whole.
        let deleting = async {
            match self.args.keep || self.data.is_some() {
                true => Ok(()),
                false if matches!(command, BenchCommand::Queue(_)) => {
                    let deleted = client.queue(&self.topic).delete().await;
                    deleted.and(client.admin().delete_topic(&self.topic).await)
                }
                false => client.admin().delete_topic(&self.topic).await,
            }
        };
        let deleted = tokio::select! {
            deleted = Box::pin(deleting) => deleted,
            () = signals.overdue() => {
                output::note(&format!("{} may still exist; delete it", self.topic));
                return Err(CliError::Interrupted);
            }
        };
        // Report the failure of the benchmark before that of the cleanup.
        let report = measured?;
        deleted?;
        Ok(report)
    }

    async fn load(&self, command: &BenchCommand) -> Result<Report, CliError> {
        match command {
            BenchCommand::Produce(args) => Box::pin(produce::run(self, args)).await,
            BenchCommand::Consume(args) => Box::pin(consume::run(self, args)).await,
            BenchCommand::E2e(args) => Box::pin(e2e::run(self, args)).await,
            BenchCommand::Queue(args) => Box::pin(queue::run(self, args)).await,
        }
    }

    /// Creates a client with its own connections.
    async fn client(&self) -> Result<Client, CliError> {
        connect::connect(&self.context, &self.servers, Duration::from_secs(30)).await
    }

    /// Returns the batching options for this number of producers.
    fn producer_options(&self, linger_ms: u64, producers: u32) -> ProducerOptions {
        let defaults = ProducerOptions::default();
        let size = usize::try_from(self.args.size).unwrap_or(usize::MAX);
        let batch_bytes = match self.args.batch_records {
            // A record takes a few bytes more than its value.
            Some(records) => {
                let records = usize::try_from(records).unwrap_or(usize::MAX);
                size.saturating_add(16).saturating_mul(records).clamp(1, defaults.batch_bytes)
            }
            None => defaults.batch_bytes,
        };
        // Records beyond the window would only wait and increase the latency. A few producers fill
        // their requests with small batches; many producers do not have to.
        let shared = defaults.batch_bytes / usize::try_from(producers).unwrap_or(usize::MAX).max(1);
        let in_flight_bytes = batch_bytes
            .max(shared)
            .saturating_mul(defaults.requests_in_flight)
            .saturating_mul(limits::WINDOWS_AHEAD)
            .min(defaults.in_flight_bytes);
        ProducerOptions {
            linger: Duration::from_millis(linger_ms),
            batch_bytes,
            in_flight_bytes,
            record_bytes_max: RECORD_BYTES_MAX,
            compression: self.args.compression.into(),
            ..defaults
        }
    }

    fn warmup(&self) -> Duration {
        Duration::from_secs_f64(self.args.warmup)
    }

    fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.args.seconds)
    }

    /// Returns the measurement window, which starts after the warm-up.
    fn window(&self) -> Window {
        Window::new(self.warmup(), self.measured())
    }

    /// The total size of this many records in bytes.
    fn bytes(&self, records: u64) -> u64 {
        records.saturating_mul(u64::from(self.args.size))
    }

    /// Prints a message without disturbing the progress indicator.
    fn say(&self, what: &str) {
        self.spinner.suspend(|| output::note(what));
    }

    fn describe(&self, what: &str) {
        self.say(&format!(
            "{what}: values of {} bytes, {} x {}, {} s after {} s",
            numbers::grouped(self.args.size.into()),
            self.args.partitions,
            self.args.replicas,
            self.args.seconds,
            self.args.warmup
        ));
    }
}
