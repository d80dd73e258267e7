//! The environment and global options that every command receives.

use std::sync::{Arc, OnceLock};

use duramen_env::Env;
use duramen_types::Timestamp;

use crate::error::CliError;
use crate::global_args::GlobalArgs;
use crate::logging::{self, LogOptions};
use crate::login::Login;

/// The environment of a command.
#[derive(Clone, Debug)]
pub struct Context {
    /// Clock, randomness, disk, network, tasks.
    pub env: Env,
    /// Whether results are printed as JSON.
    pub json: bool,
    /// The verbosity on stderr.
    pub verbose: u8,
    /// The logging options.
    pub log: LogOptions,
    /// The certificates and credentials for connections to the cluster.
    pub login: Login,
    /// The addresses through which the command first connected. All clones share them.
    pub connected: Arc<OnceLock<Vec<String>>>,
}

impl Context {
    /// Creates a context with the real environment.
    pub fn new(global: &GlobalArgs, login: Login) -> Self {
        Self {
            env: Env::real(),
            json: global.json,
            verbose: global.verbose,
            log: LogOptions { filter: global.log.clone(), format: global.log_format },
            login,
            connected: Arc::default(),
        }
    }

    /// Initializes logging for a client command. By default, only warnings are shown.
    pub fn init_logging(&self) -> Result<(), CliError> {
        let default = match self.verbose {
            0 => "warn",
            1 => "warn,duramen=info",
            _ => "info",
        };
        logging::init(&self.log, default)
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        self.env.clock.now()
    }
}
