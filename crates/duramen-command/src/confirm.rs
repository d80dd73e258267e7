//! Asks before a change that cannot be undone.

use std::io::{self, IsTerminal};

use clap::Args;

use crate::error::CliError;
use crate::output;

/// The option of commands that ask for confirmation.
#[derive(Clone, Copy, Debug, Args)]
pub struct ConfirmArgs {
    /// Do not ask for confirmation; only a command on a terminal asks
    #[arg(long, short)]
    pub yes: bool,
}

/// Whether [`confirm`] would ask: without `--yes`, if both stdin and stderr are terminals.
pub fn would_ask(yes: bool) -> bool {
    !yes && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints `question` with ` [y/N] ` and fails unless the answer is yes. Scripts are not asked.
/// Call it before handling signals, so that Ctrl-C ends the command.
pub fn confirm(question: &str, yes: bool) -> Result<(), CliError> {
    if !would_ask(yes) {
        return Ok(());
    }
    output::prompt(&format!("{question} [y/N] "));
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|source| CliError::System { action: "read the answer", source })?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::Failed("not confirmed; nothing was changed".into())),
    }
}
