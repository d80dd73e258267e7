//! Enables deliberate bugs and counts the seeds until each one is detected: `cargo xtask mutants`.

use std::process::ExitCode;

use clap::Parser;
use duramen_env::planted::Planted;
use duramen_tests::campaign::{finish, progress};
use duramen_tests::mutants::{Size, parse_bug, run};

/// Enables deliberate bugs one after the other and counts the seeds until each one is detected.
///
/// An undetected bug shows a gap in the tests. Needs a build with the feature `planted`, as made by
/// `cargo xtask mutants`.
#[derive(Debug, Parser)]
#[command(after_help = "Examples:\n  cargo xtask mutants\n  \
    cargo xtask mutants --bug forget-vote --starts 9\n  cargo xtask mutants --json")]
pub(crate) struct Arguments {
    /// Use only this bug. Can be repeated. The default is all bugs.
    #[arg(long = "bug", value_parser = parse_bug)]
    bugs: Vec<Planted>,
    /// Number of starting points per bug. The result is their median.
    #[arg(long, default_value_t = 1)]
    starts: u64,
    /// Maximum number of seeds from each starting point. After them, the bug counts as missed.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
}

pub(crate) fn start(arguments: Arguments) -> ExitCode {
    let bugs = match arguments.bugs.as_slice() {
        [] => Planted::ALL.to_vec(),
        chosen => chosen.to_vec(),
    };
    let size = Size {
        bugs,
        starts: arguments.starts.max(1),
        seeds: arguments.seeds.max(1),
        from: arguments.from,
    };
    match run(&size) {
        Ok((figures, findings)) => finish(&figures, &findings, arguments.json),
        Err(error) => {
            progress(format_args!(
                "could not start a detector from this program's directory: {error}"
            ));
            ExitCode::FAILURE
        }
    }
}
