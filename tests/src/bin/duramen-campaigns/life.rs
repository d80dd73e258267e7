//! `cargo xtask life`: tests the life cycle of a cluster of real processes.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use duramen_tests::campaign::{finish, progress};
use duramen_tests::life::{LifeOptions, run};

/// Takes a cluster through its life: it grows, loses machines, gets new addresses, shrinks and
/// restarts while clients use it. No acknowledged record and no consumer group may be lost.
#[derive(Debug, Parser)]
#[command(after_help = "Example:
  cargo xtask life --rounds 20 --seed 7")]
pub(crate) struct Arguments {
    /// Number of rounds, with one change of the cluster each
    #[arg(long, default_value_t = 20)]
    rounds: u64,
    /// Seed for all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
    /// The program to test [default: duramen-under-test in the directory of this program]
    #[arg(long, env = "DURAMEN_PROGRAM")]
    program: Option<PathBuf>,
}

#[tokio::main]
pub(crate) async fn start(arguments: Arguments) -> ExitCode {
    let Arguments { rounds, seed, json, program } = arguments;
    let program = program.unwrap_or_else(crate::program_under_test);
    match run(&LifeOptions { program, rounds, seed }).await {
        Ok((figures, findings)) => finish(&figures, &findings, json),
        Err(error) => {
            progress(format_args!("FAILED: {error}"));
            ExitCode::FAILURE
        }
    }
}
