//! The options that every command accepts.

use clap::{ArgAction, Args};

use crate::logging::LogFormat;

/// Options of all commands.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Print results as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Use the servers and credentials of this profile, or of none [env: DURAMEN_PROFILE]
    #[arg(long, global = true, value_name = "NAME")]
    pub profile: Option<String>,
    /// Log filter: a level, or a list such as "warn,duramen_raft=info"; default: RUST_LOG
    #[arg(long, global = true, value_name = "FILTER")]
    pub log: Option<String>,
    /// Format of log lines
    #[arg(long, global = true, value_enum)]
    pub log_format: Option<LogFormat>,
    /// Print more on stderr
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub verbose: u8,
}
