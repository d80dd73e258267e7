//! `cargo xtask queues`: tests large queues on clusters of real processes.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use duramen_tests::campaign::{Finding, finish, progress};
use duramen_tests::processes::Outcome;
use duramen_tests::queues::{self, Hold, Report};

/// Runs queues on three nodes while leaders are killed. Prints one line for each scenario.
#[derive(Debug, Parser)]
#[command(after_help = "Examples:
  cargo xtask queues
  cargo xtask queues hold carry
  cargo xtask queues scheduled --size 20000")]
pub(crate) struct Arguments {
    /// The scenarios to run [default: all]
    scenarios: Vec<Scenario>,
    /// Replaces the first number in the description of a scenario
    #[arg(long, value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    size: Option<u64>,
    /// Print the results of each scenario as one JSON object
    #[arg(long)]
    json: bool,
    /// The program to test [default: duramen-under-test next to this program]
    #[arg(long, env = "DURAMEN_PROGRAM")]
    program: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// 1,000,000 messages for 20 unreliable workers, with 20 leaders killed
    Churn,
    /// 100,000 scheduled messages, with 3 leaders killed
    Scheduled,
    /// 10,000 keys, of which 5 are poisoned
    Keys,
    /// 100,000 dead letters, with the leader killed half-way through their redrive
    Redrive,
    /// 60,000 open messages hold back a retention of one second
    Hold,
    /// 60,000 open messages are copied forward past a retention of one second
    Carry,
    /// 50,000 messages with outputs, with 10 leaders killed
    Outbox,
    /// 6,000 requests, after a timeout, a crashed responder and a leader change
    Requests,
    /// 10,000 queues, of which one in a hundred is busy
    Many,
}

async fn run(scenario: Scenario, program: &Path, size: Option<u64>) -> Outcome<Report> {
    let size = |full| size.unwrap_or(full);
    match scenario {
        Scenario::Churn => queues::churn(program, size(1_000_000), 20).await,
        Scenario::Scheduled => queues::scheduled(program, size(100_000), 3).await,
        Scenario::Keys => queues::keys(program, size(10_000), 7).await,
        Scenario::Redrive => queues::redrive(program, size(100_000)).await,
        Scenario::Hold => queues::retention(program, size(60_000), Hold::Default).await,
        Scenario::Carry => queues::retention(program, size(60_000), Hold::Zero).await,
        Scenario::Outbox => queues::outbox(program, size(50_000), 10).await,
        Scenario::Requests => queues::requests(program, size(6_000)).await,
        Scenario::Many => queues::many(program, size(10_000), Duration::from_secs(5)).await,
    }
}

#[tokio::main]
pub(crate) async fn start(arguments: Arguments) -> ExitCode {
    let Arguments { scenarios, size, json, program } = arguments;
    let program = program.unwrap_or_else(crate::program_under_test);
    let mut code = ExitCode::SUCCESS;
    for scenario in if scenarios.is_empty() { Scenario::value_variants() } else { &scenarios } {
        let name = format!("{scenario:?}").to_lowercase();
        progress(format_args!("running {name}"));
        let (failure, report) = match Box::pin(run(*scenario, &program, size)).await {
            Ok(report) => (report.missed.map(|it| format!("missed the target: {it}")), report),
            Err(error) => (Some(error.to_string()), Report::default()),
        };
        let option = size.map(|size| format!(" --size {size}")).unwrap_or_default();
        let repeat = format!("cargo xtask queues {name}{option}");
        let finding = failure.map(|what| Finding { what, repeat });
        if finish(&report.figures, finding.as_slice(), json) != ExitCode::SUCCESS {
            code = ExitCode::FAILURE;
        }
    }
    code
}
