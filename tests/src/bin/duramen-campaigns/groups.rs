//! `cargo xtask groups`: tests large consumer groups on clusters of real processes.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use duramen_tests::campaign::{Figures, finish, progress};
use duramen_tests::groups::{ChurnOptions, ManyOptions, MoveOptions, churn, many, moves, zombie};

/// Runs consumer groups whose members join, leave, crash and pause while coordinators are killed.
#[derive(Debug, Parser)]
#[command(after_help = "Examples:
  cargo xtask groups churn --records 1000000 --seconds 60 --coordinator-kills 5
  cargo xtask groups moves --partitions 60 --members 5
  cargo xtask groups many --groups 10000 --offsets 10
  cargo xtask groups zombie")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    what: What,
    /// Print the results as one JSON object
    #[arg(long, global = true)]
    json: bool,
    /// The program to test [default: duramen-under-test next to this program]
    #[arg(long, global = true, env = "DURAMEN_PROGRAM")]
    program: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Let consumers join and leave at random, and check that every record is processed
    Churn {
        #[arg(long, default_value_t = 100_000)]
        records: u64,
        #[arg(long, default_value_t = 12)]
        partitions: u32,
        #[arg(long, default_value_t = 6)]
        consumers: u64,
        #[arg(long, default_value_t = 20)]
        seconds: u64,
        #[arg(long, default_value_t = 2)]
        coordinator_kills: u64,
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Add a member and kill another one, and measure how long partitions are not read
    Moves {
        #[arg(long, default_value_t = 60)]
        partitions: u32,
        #[arg(long, default_value_t = 5)]
        members: usize,
        /// Duration of the measurement before and after each change
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        #[arg(long, default_value_t = 3)]
        session_seconds: u64,
        /// Longest allowed pause in reading a partition, in addition to the session timeout of a
        /// killed member
        #[arg(long, default_value_t = 1_000)]
        gap_max_ms: u64,
    },
    /// Create a very large number of groups, and measure memory, commits and restart time
    Many {
        #[arg(long, default_value_t = 10_000)]
        groups: u64,
        /// Number of offsets per group
        #[arg(long, default_value_t = 10)]
        offsets: u32,
        /// Number of commits in flight
        #[arg(long, default_value_t = 64)]
        in_flight: u64,
        /// Number of commits per group
        #[arg(long, default_value_t = 2)]
        times: u64,
    },
    /// Pause a consumer until its session has expired, then resume it
    Zombie,
}

#[tokio::main]
pub(crate) async fn start(arguments: Arguments) -> ExitCode {
    let program = arguments.program.unwrap_or_else(crate::program_under_test);
    let done = match arguments.what {
        What::Churn { records, partitions, consumers, seconds, coordinator_kills, seed } => {
            let options =
                ChurnOptions { records, partitions, consumers, seconds, coordinator_kills, seed };
            churn(&program, options).await
        }
        What::Moves { partitions, members, seconds, session_seconds, gap_max_ms } => {
            let session = Duration::from_secs(session_seconds);
            let gap_max = Some(Duration::from_millis(gap_max_ms));
            moves(&program, MoveOptions { partitions, members, seconds, session, gap_max }).await
        }
        What::Many { groups, offsets, in_flight, times } => {
            many(&program, ManyOptions { groups, offsets, in_flight, times }).await
        }
        What::Zombie => {
            let mut figures = Figures::default();
            figures.set("zombies", 1).set("committed", 0);
            zombie(&program).await.map(|()| (figures, Vec::new()))
        }
    };
    match done {
        Ok((figures, findings)) => finish(&figures, &findings, arguments.json),
        Err(error) => {
            progress(format_args!("FAILED: {error}"));
            ExitCode::FAILURE
        }
    }
}
