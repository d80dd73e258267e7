//! Parses the command line, with the defaults of a profile.
//!
//! The selected profile applies only if no servers are given, so that its credentials do not reach
//! another cluster.

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser as _};
use duramen_command::error::CliError;
use duramen_command::profiles::{self, Profile, Profiles};

use crate::cli::Cli;

/// Returns the command and its profile, which is empty if none applies. Exits on wrong usage.
pub(crate) fn parse() -> Result<(Cli, Profile), CliError> {
    let matches = Cli::command().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let source = source_of_servers(&matches);
    let profile = select(cli.global.profile.as_deref(), source)?;
    match profile {
        Some(profile) if source == Some(ValueSource::DefaultValue) => {
            let mut arguments: Vec<_> = std::env::args_os().collect();
            let end = arguments.iter().position(|it| it == "--").unwrap_or(arguments.len());
            arguments.insert(end, format!("--servers={}", profile.servers.join(",")).into());
            Ok((Cli::parse_from(arguments), profile))
        }
        profile => Ok((cli, profile.unwrap_or_default())),
    }
}

/// Returns `None` for a command that does not connect to an existing cluster.
fn source_of_servers(matches: &ArgMatches) -> Option<ValueSource> {
    match matches.subcommand() {
        Some((_, inner)) => source_of_servers(inner),
        None => matches.value_source(matches.ids().find(|id| *id == "servers")?.as_str()),
    }
}

fn select(flag: Option<&str>, servers: Option<ValueSource>) -> Result<Option<Profile>, CliError> {
    match (flag, servers) {
        (None, Some(ValueSource::DefaultValue)) => {
            let all = Profiles::load()?;
            all.selected().map(|name| all.get(&name).cloned()).transpose()
        }
        (None | Some(profiles::NONE), _) => Ok(None),
        (Some(_), None) => Err(CliError::Usage(
            "--profile is for connecting to an existing cluster; bench also needs --servers".into(),
        )),
        (Some(_), Some(ValueSource::EnvVariable)) => Err(CliError::Usage(
            "both --profile and DURAMEN_SERVERS name a cluster; unset the variable or add --servers"
                .into(),
        )),
        (Some(name), _) => Profiles::load()?.get(name).cloned().map(Some),
    }
}
