//! The `duramen` command: a server, a local cluster for development, and tools.

mod advice;
mod archive;
mod arguments;
mod certificates;
mod cli;
mod commands;
mod confirm;
mod connect;
mod context;
mod direct;
mod error;
mod faults;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod global_args;
mod held_back;
mod limits;
mod logging;
mod login;
mod nodes;
mod output;
mod partitions;
mod private_file;
mod profiles;
mod render;
mod secret_file;
mod server;
mod signals;
mod survey;
mod table;
mod threads;

use std::process::ExitCode;

pub use commands::backup::{BackupError, MemoryArchive, RestoreOptions, SaveOptions, SavedRange};
use context::Context;
use duramen_report::{numbers, time};
use error::CliError;

/// Runs the command and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.report();
            error.exit_code()
        }
    }
}

fn run() -> Result<(), CliError> {
    let (cli, profile) = arguments::parse()?;
    // This also applies to the nodes that `dev` and `bench` start.
    duramen_env::raise_open_files();
    duramen_env::use_built_in_resolver();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads::asynchronous()?)
        .enable_all()
        .thread_name("duramen")
        .build()
        .map_err(|source| CliError::System { action: "start the async runtime", source })?;
    let context = Context::new(&cli.global, cli.load_login(&profile)?);
    let outcome = runtime.block_on(Box::pin(cli.command.run(context)));
    // An abandoned read from stdin must not keep the process running.
    runtime.shutdown_background();
    outcome
}
