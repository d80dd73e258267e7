//! Feeds damaged inputs to every decoder of data from disk or network: `duramen-fuzz`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use duramen_tests::campaign::{Figures, Finding, finish, progress};
use duramen_tests::fuzzing::{self, FuzzError, Order, Sizes};
use peak_alloc::PeakAlloc;

/// Measures the memory used for each input.
#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const EXAMPLES: &str = "\
Examples:
  duramen-fuzz --seconds 600                       all decoders, ten minutes in total
  duramen-fuzz --seconds 60 --target log-directory --seed 7
  duramen-fuzz --target log-directory --input FILE     repeat one input
  duramen-fuzz --seconds 3600 --coverage           use libFuzzer; needs nightly and cargo-fuzz";

/// Feeds damaged variants of valid inputs to every decoder of data from disk or network.
#[derive(Debug, Parser)]
#[command(after_help = EXAMPLES)]
struct Args {
    /// Total duration for all decoders
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Test this many mutated inputs for each decoder, however long that takes
    #[arg(long, conflicts_with_all = ["seconds", "coverage"])]
    inputs: Option<u64>,
    /// Test only this decoder
    #[arg(long)]
    target: Option<String>,
    /// Seed for generating the inputs
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
    /// Run only the input in this file, in this process
    #[arg(long, requires = "target")]
    input: Option<PathBuf>,
    /// Use libFuzzer, guided by code coverage
    #[arg(long)]
    coverage: bool,
    /// Print the names of all decoders
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    worker: WorkerArgs,
}

/// Arguments that the driver passes to its workers.
#[derive(Debug, clap::Args)]
struct WorkerArgs {
    #[arg(long, hide = true, requires = "target", requires = "progress")]
    worker: bool,
    #[arg(long, hide = true, default_value_t = 0)]
    from: u64,
    #[arg(long, hide = true, default_value_t = 0)]
    worker_ms: u64,
    #[arg(long, hide = true)]
    progress: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        let names = fuzzing::all().iter().map(|one| one.name).collect::<Vec<_>>();
        let mut figures = Figures::default();
        figures.set("decoders", names.join(" "));
        return finish(&figures, &[], args.json);
    }
    if args.worker.worker {
        return work(&args);
    }
    match run(&args) {
        Ok((figures, findings)) => finish(&figures, &findings, args.json),
        Err(error) => {
            progress(format_args!("{error}: {:?}", std::error::Error::source(&error)));
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(Figures, Vec<Finding>), FuzzError> {
    if let (Some(input), Some(target)) = (&args.input, &args.target) {
        return fuzzing::replay(target, input);
    }
    let sizes = Sizes {
        seconds: if args.inputs.is_some() { 0 } else { args.seconds },
        inputs: args.inputs.unwrap_or(0),
        target: args.target.clone(),
        seed: args.seed,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|source| FuzzError::Io { action: "start a runtime", source })?;
    if args.coverage {
        runtime.block_on(fuzzing::coverage(&sizes))
    } else {
        runtime.block_on(fuzzing::run(&sizes))
    }
}

/// Runs a worker. It prints its tally to stdout unless it crashes.
fn work(args: &Args) -> ExitCode {
    let decoder = args.target.as_deref().and_then(fuzzing::find);
    let (Some(decoder), Some(noted)) = (decoder, &args.worker.progress) else {
        progress("unknown decoder");
        return ExitCode::FAILURE;
    };
    let order = Order {
        seed: args.seed,
        from: args.worker.from,
        time: Duration::from_millis(args.worker.worker_ms),
        inputs: args.inputs.unwrap_or(0),
        progress: noted.clone(),
    };
    let told = fuzzing::work(decoder, &order)
        .and_then(|tally| serde_json::to_writer(std::io::stdout(), &tally).map_err(Into::into));
    match told {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            progress(error);
            ExitCode::FAILURE
        }
    }
}
