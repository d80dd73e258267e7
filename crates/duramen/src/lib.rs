//! The `duramen` program: parses the command line, and starts a command of another crate.

mod arguments;
mod cli;
mod limits;
mod manual;
mod threads;

use std::process::ExitCode;

use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::outage;

/// Runs the command and returns its exit code.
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
    let runtime = threads::start(threads::asynchronous()?)
        .map_err(|source| CliError::System { action: "start the async runtime", source })?;
    let context = Context::new(&cli.global, cli.load_login(&profile)?);
    let outcome = runtime.block_on(cli.command.run(context.clone()));
    outcome.map_err(|error| runtime.block_on(outage::explain(error, &context)))
}
