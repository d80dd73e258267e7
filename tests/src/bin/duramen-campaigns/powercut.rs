//! `cargo xtask powercut`: cuts the power of clusters of real processes.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use duramen_tests::campaign::{finish, progress};
use duramen_tests::faultfs::FaultFs;
use duramen_tests::powercut::{PowercutOptions, Target, control, run};

/// Cuts the power of real nodes under load and checks that all acknowledged records are still
/// there. Each node stores its data on a disk that loses unsynced writes. Needs the permission to
/// mount file systems.
#[derive(Debug, Parser)]
#[command(after_help = "Examples:
  cargo xtask powercut --rounds 50
  cargo xtask powercut --rounds 1 --from 17 --seed 3   repeat one round
  cargo xtask powercut --control                       with lying disks, must detect a loss")]
pub(crate) struct Arguments {
    /// Number of rounds, about 5 seconds each
    #[arg(long, default_value_t = 10)]
    rounds: u64,
    /// Number of the first round
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of nodes in the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=9))]
    nodes: u16,
    /// Seed for all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only rounds of this kind: all, majority, one, leader, liar, failed_sync
    #[arg(long, value_name = "KIND")]
    only: Option<Target>,
    /// Let all disks lie about syncs, and fail unless the data loss is detected
    #[arg(long)]
    control: bool,
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
    /// The program to test [default: duramen-under-test next to this program]
    #[arg(long, env = "DURAMEN_PROGRAM")]
    program: Option<PathBuf>,
}

#[tokio::main]
pub(crate) async fn start(arguments: Arguments) -> ExitCode {
    if let Err(reason) = FaultFs::available() {
        progress(format_args!("cannot run here: {reason}"));
        return ExitCode::FAILURE;
    }
    let program = arguments.program.unwrap_or_else(crate::program_under_test);
    let options = PowercutOptions {
        program,
        nodes: arguments.nodes,
        rounds: arguments.rounds,
        from: arguments.from,
        seed: arguments.seed,
        only: arguments.only,
    };
    let done = if arguments.control {
        control(&options.program, options.seed).await
    } else {
        run(&options).await
    };
    match done {
        Ok((figures, findings)) => finish(&figures, &findings, arguments.json),
        Err(error) => {
            progress(format_args!("FAILED: {error}"));
            ExitCode::FAILURE
        }
    }
}
