//! `duramen completions` and `duramen man`: files that are generated from the command line.

use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use duramen_command::error::CliError;
use duramen_command::output;

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(duramen completions bash)
  duramen completions fish > ~/.config/fish/completions/duramen.fish";

const MAN_EXAMPLES: &str = "\
Examples:
  duramen man ~/.local/share/man/man1
  man duramen-topic-create";

/// The arguments of `completions`.
#[derive(Debug, Args)]
#[command(after_help = COMPLETIONS_EXAMPLES)]
pub(crate) struct CompletionsArgs {
    /// The shell that will read the script
    shell: Shell,
}

impl CompletionsArgs {
    /// Prints the script that completes `program`.
    pub(crate) fn run(&self, mut program: Command) -> Result<(), CliError> {
        // The generator panics if it cannot write, for example to a closed pipe.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut program, "duramen", &mut script);
        output::write(&script)
    }
}

/// The arguments of `man`.
#[derive(Debug, Args)]
#[command(after_help = MAN_EXAMPLES)]
pub(crate) struct ManArgs {
    /// Directory for the pages; it is created if necessary
    dir: PathBuf,
}

impl ManArgs {
    /// Writes a page for each command of `program`.
    pub(crate) fn run(&self, program: Command) -> Result<(), CliError> {
        std::fs::create_dir_all(&self.dir)
            .and_then(|()| clap_mangen::generate_to(program, &self.dir))
            .map_err(CliError::file("write the pages to", &self.dir))
    }
}
