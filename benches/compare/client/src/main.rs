//! The load client of `compare.py`. It runs the same workloads on other systems that
//! `duramen bench` runs on Duramen, measures them in the same way, and prints a JSON object with
//! the same fields.

mod nats;
mod payload;
mod queue;
mod rabbitmq;
mod received;
mod redis;
mod report;
mod schedule;
mod tracker;
mod usage;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use report::{Counted, Report};

/// Any error. Errors are only printed.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

const UNSUPPORTED: &str = "this client does not run this workload on this system";

/// Runs a workload on another system and measures it
#[derive(Debug, Parser)]
struct Command {
    #[command(subcommand)]
    bench: Bench,
}

#[derive(Debug, Subcommand)]
enum Bench {
    /// Measure how fast records are written
    Produce(Load),
    /// Write records, then measure how fast they are read repeatedly
    Consume(Load),
    /// Measure the latency from producer to consumer at a fixed rate
    E2e(Load),
    /// Measure how fast messages are produced, taken and acknowledged at the same time
    Queue(Load),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Peer {
    Nats,
    Rabbitmq,
    Redis,
}

/// Options of all workloads.
#[derive(Clone, Debug, Args)]
pub(crate) struct Load {
    #[arg(long, value_enum)]
    peer: Peer,
    /// Addresses of the nodes
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT", required = true)]
    servers: Vec<String>,
    /// Process ids of the nodes, to measure their CPU time and memory
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Size of a record's value, in bytes
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    size: u32,
    /// Number of partitions; for NATS and Redis, number of streams
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    partitions: u32,
    /// Number of replicas per partition
    #[arg(long, default_value_t = 1)]
    replicas: u32,
    /// Duration of the measurement, in seconds
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// Duration of the warm-up, in seconds
    #[arg(long, default_value_t = 2.0)]
    warmup: f64,
    /// Records per second (end to end)
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Amount of data to write before reading, in megabytes
    #[arg(long, default_value_t = 256)]
    preload_mb: u64,
    /// Maximum number of unacknowledged records (NATS, RabbitMQ, Redis)
    #[arg(long, default_value_t = 8000)]
    in_flight: u32,
    /// Messages per acknowledgement of the consumer (queue)
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    batch: u16,
    /// Maximum number of messages that the consumer has not acknowledged (queue)
    #[arg(long, default_value_t = 4000)]
    prefetch: u16,
    /// The producer waits while this many messages have not reached the consumer (queue)
    #[arg(long, default_value_t = 30_000)]
    backlog: u32,
    /// Send pipelines as transactions, which are synced together (Redis)
    #[arg(long)]
    transactions: bool,
}

impl Load {
    fn size(&self) -> usize {
        usize::try_from(self.size).unwrap_or(usize::MAX)
    }

    fn warmup(&self) -> Duration {
        Duration::from_secs_f64(self.warmup)
    }

    fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    /// Returns the number of records to write before reading.
    fn preload(&self) -> u64 {
        let records = self.preload_mb.saturating_mul(1_000_000) / u64::from(self.size);
        records.max(u64::from(self.partitions))
    }

    /// Returns the number of these records in each partition.
    fn preloads(&self) -> Vec<u64> {
        let (count, partitions) = (self.preload(), u64::from(self.partitions));
        let of = |partition| count / partitions + u64::from(partition < count % partitions);
        (0..partitions).map(of).collect()
    }
}

fn main() -> ExitCode {
    let (name, load, counted) = match Command::parse().bench {
        Bench::Produce(load) => ("produce", load.clone(), produce(&load)),
        Bench::Consume(load) => ("consume", load.clone(), consume(&load)),
        Bench::E2e(load) => ("e2e", load.clone(), e2e(&load)),
        Bench::Queue(load) => ("queue", load.clone(), queue(&load)),
    };
    let printed = counted.and_then(|counted| {
        println!("{}", serde_json::to_string(&Report::new(name, &load, &counted))?);
        Ok(counted.tally.error)
    });
    match printed {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(error)) => fail(&error),
        Err(error) => fail(&error.to_string()),
    }
}

fn fail(error: &str) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn produce(load: &Load) -> Result<Counted, Error> {
    match load.peer {
        Peer::Nats => nats::produce(load),
        Peer::Rabbitmq => Err(UNSUPPORTED.into()),
        Peer::Redis => redis::produce(load),
    }
}

fn consume(load: &Load) -> Result<Counted, Error> {
    match load.peer {
        Peer::Nats => nats::consume(load),
        Peer::Rabbitmq => Err(UNSUPPORTED.into()),
        Peer::Redis => redis::consume(load),
    }
}

fn e2e(load: &Load) -> Result<Counted, Error> {
    match load.peer {
        Peer::Nats => nats::e2e(load),
        Peer::Rabbitmq => Err(UNSUPPORTED.into()),
        Peer::Redis => redis::e2e(load),
    }
}

fn queue(load: &Load) -> Result<Counted, Error> {
    if load.batch > load.prefetch {
        return Err("--batch must not exceed --prefetch".into());
    }
    match load.peer {
        Peer::Nats => nats::queue(load),
        Peer::Rabbitmq => rabbitmq::queue(load),
        Peer::Redis => Err(UNSUPPORTED.into()),
    }
}
