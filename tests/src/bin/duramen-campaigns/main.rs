//! The fault campaigns, in one program, because each program is linked with the whole workspace.
//!
//! `duramen-sim` replaces the clock and `duramen-fuzz` the allocator, so they stand alone.

mod chaos;
mod corrupt;
mod crashpoints;
mod groups;
mod hostile;
mod life;
#[cfg(feature = "planted")]
mod mutants;
mod powercut;
mod queues;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use duramen_tests::campaign::progress;
use duramen_tests::chaos::namespaces;
use duramen_tests::faultfs::FaultFs;

#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask")]
enum Command {
    Chaos(chaos::Arguments),
    Corrupt(corrupt::Arguments),
    Crashpoints(crashpoints::Arguments),
    Groups(groups::Arguments),
    Hostile(hostile::Arguments),
    Life(life::Arguments),
    #[cfg(feature = "planted")]
    Mutants(mutants::Arguments),
    Powercut(powercut::Arguments),
    Queues(queues::Arguments),
    /// Fails unless this machine can mount FUSE disks
    HasFuse,
    /// Fails unless this machine can create network namespaces
    HasNamespaces,
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Chaos(arguments) => chaos::start(arguments),
        Command::Corrupt(arguments) => corrupt::start(arguments),
        Command::Crashpoints(arguments) => crashpoints::start(arguments),
        Command::Groups(arguments) => groups::start(arguments),
        Command::Hostile(arguments) => hostile::start(arguments),
        Command::Life(arguments) => life::start(arguments),
        #[cfg(feature = "planted")]
        Command::Mutants(arguments) => mutants::start(arguments),
        Command::Powercut(arguments) => powercut::start(arguments),
        Command::Queues(arguments) => queues::start(arguments),
        Command::HasFuse => exit_code(FaultFs::available()),
        Command::HasNamespaces => exit_code(namespaces::available()),
    }
}

fn exit_code(probed: Result<(), String>) -> ExitCode {
    let Err(reason) = probed else { return ExitCode::SUCCESS };
    progress(reason);
    ExitCode::FAILURE
}

/// Returns the path of the `duramen` that was built with this program.
fn program_under_test() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("duramen-under-test")
}
