//! `cargo xtask chaos`: runs clusters of real processes with crashes, pauses, network faults and
//! full disks.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use duramen_tests::campaign::{Figures, Finding, finish, progress};
use duramen_tests::chaos::campaign::{RunOptions, run};
use duramen_tests::chaos::{LOAD, Nemesis, Network, namespaces, scenarios};

const EXAMPLES: &str = "\
Examples:
  cargo xtask chaos --rounds 200
  cargo xtask chaos --rounds 50 --nodes 5 --nemeses kill-leader,cut-ring --seed 7 --json
  cargo xtask chaos --rounds 50 --network namespaces
  cargo xtask chaos --scenario nats-7567
  cargo xtask chaos --scenario all

DURAMEN_PROGRAM selects another program to test, such as a release build.";

/// Injects faults into clusters of real processes under load and checks that no acknowledged record
/// is lost.
#[derive(Debug, Parser)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Number of rounds, with one fault each
    #[arg(long, default_value_t = 30)]
    rounds: u64,
    /// Number of nodes in the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=5))]
    nodes: u16,
    /// Seed for all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use only these faults [default: all that the network allows]
    #[arg(long, value_enum, value_delimiter = ',')]
    nemeses: Vec<Nemesis>,
    /// How the nodes are connected
    #[arg(long, value_enum, default_value_t)]
    network: Network,
    /// Number of rounds between two full audits
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u64).range(1..))]
    audit_every: u64,
    /// Run these scenarios instead of random rounds: names, or "all"
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    scenario: Vec<String>,
    /// Number of repetitions of repeatable scenarios
    #[arg(long, default_value_t = 2)]
    turns: usize,
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
}

pub(crate) fn start(arguments: Arguments) -> ExitCode {
    if arguments.network == Network::Namespaces && !namespaces::is_inside() {
        return match namespaces::available().and_then(|()| namespaces::enter().map_err(text)) {
            Ok(code) => code.into(),
            Err(error) => fail(&error),
        };
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    match runtime.worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime.block_on(run_rounds(&arguments)),
        Err(error) => fail(&text(error)),
    }
}

fn text(error: std::io::Error) -> String {
    error.to_string()
}

fn fail(error: &str) -> ExitCode {
    progress(format_args!("FAILED: {error}"));
    ExitCode::FAILURE
}

async fn run_rounds(arguments: &Arguments) -> ExitCode {
    let (figures, findings) = if arguments.scenario.is_empty() {
        rounds(arguments).await
    } else {
        scenarios::run_all(&program(), &arguments.scenario, arguments.turns).await
    };
    finish(&figures, &findings, arguments.json)
}

async fn rounds(arguments: &Arguments) -> (Figures, Vec<Finding>) {
    let mut nemeses = arguments.nemeses.clone();
    if nemeses.is_empty() {
        nemeses = Nemesis::all();
        nemeses.retain(|it| arguments.network == Network::Proxies || *it != Nemesis::SlowLinks);
    }
    let options = RunOptions {
        program: program(),
        nodes: arguments.nodes,
        rounds: arguments.rounds,
        seed: arguments.seed,
        nemeses,
        audit_every: arguments.audit_every,
        load: LOAD,
        network: arguments.network,
    };
    let run = run(&options).await;
    (run.figures(&options), run.findings)
}

/// Returns the path of the program under test.
fn program() -> PathBuf {
    std::env::var_os("DURAMEN_PROGRAM").map_or_else(crate::program_under_test, PathBuf::from)
}
