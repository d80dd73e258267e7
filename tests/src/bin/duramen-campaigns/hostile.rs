//! `cargo xtask hostile`: hostile clients, or many clients of a node with little memory.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use duramen_tests::campaign::{finish, progress};
use duramen_tests::hostile::{CrowdOptions, HostileOptions, crowd, hostile};

/// Sends random and forged requests of every kind to live nodes, while another client produces and
/// reads.
#[derive(Debug, Parser)]
#[command(after_help = "Examples:
  cargo xtask hostile --minutes 60
  cargo xtask hostile --kafka --minutes 10 --idle 5000 --slow 200
  cargo xtask hostile --crowd 1000 --memory-mb 1024,768,512,384,256,192,128")]
pub(crate) struct Arguments {
    /// Duration of the run; with --memory-mb, duration for each limit
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Seed for generating the requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of parallel hostile clients
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 1)]
    nodes: u16,
    /// Call only the methods whose path contains this text
    #[arg(long, default_value = "")]
    only: String,
    /// Attack the Kafka listeners instead of the gRPC API
    #[arg(long, conflicts_with_all = ["only", "crowd"])]
    kafka: bool,
    /// Number of additional idle connections
    #[arg(long, default_value_t = 0, requires = "kafka")]
    idle: u64,
    /// Number of additional connections that send their requests byte by byte
    #[arg(long, default_value_t = 0, requires = "kafka")]
    slow: usize,
    /// Run this many ordinary clients instead. Each produces and reads a record per second
    #[arg(long, value_name = "CLIENTS")]
    crowd: Option<u64>,
    /// Number of additional consumers that read nothing
    #[arg(long, default_value_t = 0, requires = "crowd")]
    paused: u64,
    /// Memory limits of the node, from high to low. Stops at the first that is too low. Needs root
    #[arg(long, requires = "crowd", value_delimiter = ',')]
    memory_mb: Vec<u64>,
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
    /// The program to test [default: duramen-under-test in the directory of this program]
    #[arg(long, env = "DURAMEN_PROGRAM")]
    program: Option<PathBuf>,
}

#[tokio::main]
pub(crate) async fn start(arguments: Arguments) -> ExitCode {
    // Every client has several connections.
    duramen_env::raise_open_files();
    let program = arguments.program.clone().unwrap_or_else(crate::program_under_test);
    let Ok(time) = Duration::try_from_secs_f64(arguments.minutes * 60.0) else {
        progress("--minutes must be a positive number");
        return ExitCode::FAILURE;
    };
    let done = if let Some(clients) = arguments.crowd {
        let (paused, memory_mb) = (arguments.paused, arguments.memory_mb);
        crowd(&program, CrowdOptions { clients, paused, time, memory_mb }).await
    } else {
        let Arguments { seed, clients, nodes, only, kafka, idle, slow, .. } = arguments;
        hostile(&program, HostileOptions { time, seed, clients, nodes, only, kafka, idle, slow })
            .await
    };
    match done {
        Ok((figures, findings)) => finish(&figures, &findings, arguments.json),
        Err(error) => {
            progress(format_args!("FAILED: {error}"));
            ExitCode::FAILURE
        }
    }
}
