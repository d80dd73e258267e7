//! Combines the sources of a server's options.
//!
//! ```text
//! flag > environment variable > file
//! ```
//!
//! Variables are converted to flags, so the declaration in [`Options`] serves all three.

use std::any::TypeId;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, ValueEnum as _};
use duramen_command::error::CliError;
use duramen_command::logging::{LogFormat, LogOptions};
use duramen_command::values::expand_home;

use super::options::Options;

/// The variable with the path of the configuration file.
const FILE_VARIABLE: &str = "DURAMEN_CONFIG";

const LOG_VARIABLE: &str = "DURAMEN_LOG";
const LOG_FORMAT_VARIABLE: &str = "DURAMEN_LOG_FORMAT";

/// The options on the command line. Unlike [`Options`], they can be laid over others.
#[derive(Clone, Debug, Default)]
pub(super) struct Flags(ArgMatches);

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        Options::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Options::augment_args_for_update(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

/// Returns the environment variables that configure a server.
pub fn variables() -> impl Iterator<Item = String> {
    let declared: Vec<_> = command().get_arguments().map(variable).collect();
    declared.into_iter().chain([LOG_VARIABLE, LOG_FORMAT_VARIABLE, FILE_VARIABLE].map(String::from))
}

impl Options {
    /// Reads the environment variables and, below them, the configuration file.
    pub(super) fn load(
        file: Option<PathBuf>,
        read_variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, CliError> {
        let file = file.or_else(|| std::env::var_os(FILE_VARIABLE).map(PathBuf::from));
        let below = match file.filter(|path| !path.as_os_str().is_empty()) {
            Some(path) => Self::from_file(&path)?,
            None => Self::default(),
        };
        below.with_variables(read_variable)
    }

    /// Reads a file. Unknown keys are errors, so that typos are found.
    fn from_file(path: &Path) -> Result<Self, CliError> {
        let text = duramen_command::input::file_text(path).map_err(CliError::file("read", path))?;
        Self::from_toml(&text).map_err(|error| usage(format_args!("{}: {error}", path.display())))
    }

    pub(super) fn from_toml(text: &str) -> Result<Self, toml::de::Error> {
        text.parse::<toml::Table>()?.try_into()
    }

    /// Overrides options with the environment variables. Empty ones are ignored.
    pub(super) fn with_variables(
        self,
        read: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, CliError> {
        let read = |name: &str| read(name).filter(|text| !text.is_empty());
        let mut words = Vec::new();
        for option in command().get_arguments() {
            let name = variable(option);
            let (Some(flag), Some(text)) = (option.get_long(), read(&name)) else { continue };
            let values = values(option, &text);
            let values = values.map_err(|rule| usage(format_args!("{name} must be {rule}")))?;
            words.extend(values.iter().map(|value| format!("--{flag}={value}")));
        }
        let flags = Flags(command().try_get_matches_from(words).map_err(usage)?);
        let format = read(LOG_FORMAT_VARIABLE).map(|text| LogFormat::from_str(&text, true));
        let invalid = |_| usage(format_args!("{LOG_FORMAT_VARIABLE} must be text or json"));
        let format = format.transpose().map_err(invalid)?;
        self.with_flags(&flags, LogOptions { filter: read(LOG_VARIABLE), format })
    }

    /// Expands the home directory in paths.
    pub(super) fn with_full_paths(self) -> Result<Self, CliError> {
        let expand = |key: &str, path: Option<PathBuf>| {
            path.map(expand_home)
                .transpose()
                .map_err(|problem| usage(format_args!("{key} {problem}")))
        };
        Ok(Self {
            dir: expand("dir", self.dir)?,
            tls_dir: expand("tls_dir", self.tls_dir)?,
            ..self
        })
    }

    /// Overrides options with the flags that were given.
    pub(super) fn with_flags(mut self, flags: &Flags, log: LogOptions) -> Result<Self, CliError> {
        self.update_from_arg_matches(&flags.0).map_err(usage)?;
        Ok(Self {
            log: log.filter.or(self.log),
            log_format: log.format.or(self.log_format),
            ..self
        })
    }
}

fn command() -> Command {
    Options::augment_args(Command::new("server").no_binary_name(true))
}

fn variable(option: &Arg) -> String {
    format!("DURAMEN_{}", option.get_id().as_str().to_uppercase())
}

/// Converts the text of a variable to the values of its flag. The error says what it must be.
fn values(option: &Arg, text: &str) -> Result<Vec<String>, String> {
    if matches!(option.get_action(), ArgAction::Append) {
        return Ok(text.split(',').map(|item| item.trim().to_owned()).collect());
    }
    let (kind, choices) = (option.get_value_parser().type_id(), option.get_possible_values());
    let integer = || text.parse::<u64>().map_err(|_| "an integer");
    let value = if kind == TypeId::of::<bool>() {
        match text {
            "1" | "true" | "yes" => true.to_string(),
            "0" | "false" | "no" => false.to_string(),
            _ => return Err("true or false".into()),
        }
    } else if option.get_value_names().is_some_and(|names| names == ["BYTES"]) {
        duramen_types::parse_size(text).map_err(|_| "a size such as 64MiB")?.to_string()
    } else if kind == TypeId::of::<u64>() || kind == TypeId::of::<usize>() {
        integer()?.to_string()
    } else if kind == TypeId::of::<u32>() {
        integer()?.min(u32::MAX.into()).to_string()
    } else if let Some((last, others)) = choices.split_last() {
        let Some(choice) = choices.iter().find(|choice| choice.matches(text, true)) else {
            let others: Vec<_> = others.iter().map(|choice| choice.get_name()).collect();
            return Err(format!("{} or {}", others.join(", "), last.get_name()));
        };
        choice.get_name().to_owned()
    } else {
        text.to_owned()
    };
    Ok(vec![value])
}

fn usage(text: impl ToString) -> CliError {
    CliError::Usage(text.to_string())
}
