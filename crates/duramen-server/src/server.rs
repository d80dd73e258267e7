//! `duramen server`: one node of a cluster.

mod address;
mod catalogs;
mod config;
mod console;
mod external;
mod faults;
pub(crate) mod health;

mod jwks;
mod layers;
mod memory;
mod notify;
mod options;
mod panics;
mod protocols;
mod run;
mod security;
mod security_config;
#[cfg(test)]
mod tests;
mod tier;
mod usage;

use std::path::PathBuf;

use clap::Args;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::logging::{self, LogOptions};

pub use catalogs::write_catalogs_inline;
use config::ServerConfig;
#[cfg(feature = "fuzz")]
pub(crate) use config::read as read_config;
use layers::Flags;
pub use layers::variables;
use options::Options;
pub use protocols::Protocol;
pub use tier::TierArgs;

const EXAMPLES: &str = "\
Examples:
  duramen server --config /etc/duramen/duramen.toml
  duramen server --id 1 --dir data --seed 127.0.0.1:7650    # a single node
  duramen server --id 1 --dir data/1 --listen 127.0.0.1:7650 \\
      --seed 127.0.0.1:7650,127.0.0.1:7660,127.0.0.1:7670

Servers started with the same seed list form a cluster; further servers join through any seed.
Options can also be set in the --config file or the environment: --id is `id` in the file and
DURAMEN_ID in the environment. Flags override variables, and variables override the file.
SIGTERM hands the node's leaderships over, and waits while a partition needs the node for its
majority. SIGINT or a second signal skips the wait.";

/// Options of `duramen server`. Missing ones are taken from the environment, the configuration file
/// or the defaults.
#[derive(Clone, Debug, Default, Args)]
#[command(after_help = EXAMPLES)]
pub struct ServerArgs {
    /// Configuration file with these options (TOML) [env: DURAMEN_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    options: Flags,
    /// Exit when stdin is closed, for programs that start servers and may crash
    #[arg(long)]
    exit_with_stdin: bool,
    /// Inject the faults that are ordered on stdin, with this random seed; for `dev --faults`
    #[arg(long, hide = true, value_name = "SEED", requires = "exit_with_stdin")]
    faults_from_stdin: Option<u64>,
}

/// Runs the command.
pub(crate) async fn run(args: ServerArgs, context: Context) -> Result<(), CliError> {
    let stdin = match (args.exit_with_stdin, args.faults_from_stdin) {
        (_, Some(seed)) => Stdin::Faults { seed },
        (true, None) => Stdin::Life,
        (false, None) => Stdin::Unused,
    };
    let config = args.resolve(context.log.clone(), |name| std::env::var(name).ok())?;
    if matches!(stdin, Stdin::Faults { .. }) {
        config.check_unreachable()?;
    }
    logging::init(&config.log, &config::log_default())?;
    #[cfg(target_os = "linux")]
    if stdin != Stdin::Unused {
        continue_when_parent_ends();
    }
    run::run(config, context, stdin).await
}

/// Requests SIGCONT for the end of the parent, because a paused server cannot see the end of stdin.
/// Linux sends it by itself only if the pause is complete and the process group becomes an orphan.
#[cfg(target_os = "linux")]
fn continue_when_parent_ends() {
    use rustix::process::{Signal, set_parent_process_death_signal};

    if let Err(error) = set_parent_process_death_signal(Some(Signal::CONT)) {
        tracing::warn!(%error, "if this server is paused, it can outlive its parent");
    }
}

/// The purpose of the server's stdin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stdin {
    /// Not used.
    Unused,
    /// The server exits when stdin is closed.
    Life,
    /// The same, and stdin also contains orders for fault injection.
    Faults {
        /// The seed for random choices.
        seed: u64,
    },
}

impl ServerArgs {
    /// Combines flags, environment variables, the configuration file and the defaults.
    fn resolve(
        self,
        log: LogOptions,
        read_variable: impl Fn(&str) -> Option<String>,
    ) -> Result<ServerConfig, CliError> {
        ServerConfig::new(
            Options::load(self.config, read_variable)?.with_flags(&self.options, log)?,
        )
    }
}
