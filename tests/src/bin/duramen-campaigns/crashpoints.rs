//! Cuts the power at every point of seeded traces of all durable data of a node.

use std::process::ExitCode;

use clap::Parser;
use duramen_tests::campaign::{Ending, progress};
use duramen_tests::crashpoints::{FaultKind, Only, Options, SUBJECTS, Tally, run};

/// Cuts the power after every call that changes the disk, makes calls fail, and checks the
/// recovery: no acknowledged data is lost, no deleted data returns, and a power failure is never
/// reported as damage.
#[derive(Debug, Parser)]
#[command(after_help = "Examples:\n  \
        cargo xtask crashpoints --traces 200\n  \
        cargo xtask crashpoints --traces 1 --from 17 --subject votes --only point:132\n  \
        cargo xtask crashpoints --list")]
pub(crate) struct Arguments {
    /// Number of seeds. Each seed runs one trace of every subject.
    #[arg(long, default_value_t = 20)]
    traces: u64,
    /// The first seed.
    #[arg(long, alias = "seed", default_value_t = 0)]
    from: u64,
    /// Run only this subject.
    #[arg(long)]
    subject: Option<String>,
    /// Run only this point or fault of each trace, in all variants: `point:132`, `sync-lies:7`.
    #[arg(long)]
    only: Option<Only>,
    /// Maximum number of failing calls of each kind per trace, evenly distributed. 0 means all.
    #[arg(long, default_value_t = 6)]
    faults: u64,
    /// List the subjects and faults, then exit.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    ending: Ending,
}

pub(crate) fn start(arguments: Arguments) -> ExitCode {
    if arguments.list {
        SUBJECTS.iter().for_each(|subject| progress(subject.name));
        FaultKind::ALL.iter().for_each(progress);
        return ExitCode::SUCCESS;
    }
    if let Err(code) = arguments.ending.plant() {
        return code;
    }
    let options = Options {
        traces: arguments.traces,
        from: arguments.from,
        subject: arguments.subject,
        only: arguments.only,
        faults_max: arguments.faults,
        stop_early: arguments.ending.stop,
    };
    let mut outcome = run(&options, &mut |seed, tally: &Tally| {
        if (seed + 1) % 10 == 0 {
            progress(format_args!("seed {seed}: recovered from {} crashes", tally.tried));
        }
    });
    if let Some(traces) = outcome.traces_to_first {
        outcome.figures.set("traces_to_first_finding", traces);
    }
    arguments.ending.finish(&outcome.figures, outcome.findings)
}
