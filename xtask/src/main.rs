//! Commands for developers and CI. CI runs `cargo xtask check`, which writes only build output.

mod campaigns;
mod compat;
mod dist;
mod go;
mod grpc;
mod process;
mod prove;
mod python;
mod steps;
mod testing;
mod tidy;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask COMMAND

  quick   format, tidy, and the tests of the packages with uncommitted changes
  test    all Rust tests with the long ones, or those whose names contain an argument
  check   all that CI runs: lints, licenses, Rust tests, clients and console; changes no files
  prove   all that CI does not run, for a given time; prints what has passed at which commit
  compat  the clients of other systems, and deploy/
  dist    write a static program and its packages to target/dist; DURAMEN=PROGRAM skips the build
  fix     format the code and apply clippy's suggestions
  proto   regenerate the committed code after a change in proto/
  tidy    check the project's own rules; fast

Long test programs. All support --help and --json, and print their results at the end:

  sim          whole clusters in one thread; each seed draws their loads, settings and faults
  crashpoints  power cuts and failing calls at every point of everything durable
  corrupt      damage in every region of every kind of file
  chaos        clusters of real processes: kill, pause, cut, fill
  powercut     real processes on a disk that forgets what was not synced
  groups       consumer groups: churn, moves, processes that stand still
  queues       queues: scheduling, order, redrive, retention and outputs while leaders are killed
  hostile      clients that lie, or take no responses; a thousand clients in little memory
  life         a cluster grows, loses machines, gets new addresses, shrinks and restarts
  mutants      bugs planted on purpose, each of which must be found
  fuzz         every decoder of bytes from disk or network";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    let arguments: Vec<_> = arguments.collect();
    let root = root();
    let passed = match (command.as_str(), &arguments[..]) {
        ("compat", arguments) => compat::run(&root, arguments),
        ("prove", arguments) => prove::run(&root, arguments),
        ("test", filters) => testing::all(&root, filters),
        ("check", []) => steps::run(&root, &steps::CHECK),
        ("dist", []) => dist::run(&root),
        ("fix", []) => steps::run(&root, &steps::FIX),
        ("proto", []) => steps::run(&root, &steps::PROTO),
        ("quick", []) => steps::run(&root, &steps::QUICK),
        ("tidy", []) => steps::run(&root, &steps::TIDY),
        (name, arguments) if let Some(campaign) = campaigns::find(name) => {
            campaigns::run(&root, campaign, arguments)
        }
        _ => {
            say(USAGE);
            false
        }
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the workspace's directory.
fn root() -> PathBuf {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    own.parent().unwrap_or(own).to_owned()
}

/// Prints a line. Ignores errors, because the reader may have closed the pipe.
fn say(line: &str) {
    // Tests provoke failures on purpose, and their harness does not capture this output.
    if cfg!(test) {
        return;
    }
    drop(writeln!(std::io::stdout(), "{line}"));
}
