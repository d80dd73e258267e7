//! The options of the web console and its API.

use clap::Args;
use duramen_auth::Mode;
use duramen_command::connect::split_address;
use duramen_command::error::CliError;
use duramen_http::{ConsoleOptions, HttpAccess};
use serde::Deserialize;

/// The environment variables, in the order of the fields in `ConsoleLayer`.
pub(super) const CONSOLE_ENVIRONMENT: [&str; 2] = ["DURAMEN_HTTP_ACCESS", "DURAMEN_HTTP_HOSTS"];

/// The options from one source. The field names are the keys in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize)]
#[command(next_help_heading = "Web console and JSON API")]
pub(super) struct ConsoleLayer {
    /// Connections that may use the console and /v1: local, all or off [default: all if security is
    /// enforced, otherwise local]
    #[arg(long, value_name = "WHICH")]
    http_access: Option<String>,
    /// Further host names by which the console is reached without TLS, such as that of a proxy
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    http_hosts: Option<Vec<String>>,
}

impl ConsoleLayer {
    pub(super) fn from_environment(text: impl Fn(&str) -> Option<String>) -> Self {
        let [http_access, hosts] = CONSOLE_ENVIRONMENT.map(text);
        let split = |text: String| text.split(',').map(|name| name.trim().to_owned()).collect();
        Self { http_access, http_hosts: hosts.map(split) }
    }

    /// Removes these options from the contents of a configuration file.
    pub(super) fn take_from(file: &mut toml::Table) -> Result<Self, toml::de::Error> {
        let keys = ["http_access", "http_hosts"].into_iter();
        keys.filter_map(|key| file.remove_entry(key)).collect::<toml::Table>().try_into()
    }

    /// Combines this layer with one of lower priority.
    pub(super) fn or(self, below: Self) -> Self {
        Self {
            http_access: self.http_access.or(below.http_access),
            http_hosts: self.http_hosts.or(below.http_hosts),
        }
    }

    /// Adds the defaults, and the hosts of the node's advertised addresses.
    pub(super) fn options(
        self,
        mode: Mode,
        advertised: [&str; 2],
    ) -> Result<ConsoleOptions, CliError> {
        let access = match self.http_access.as_deref() {
            None if mode == Mode::Enforce => HttpAccess::All,
            None | Some("local") => HttpAccess::Local,
            Some("all") => HttpAccess::All,
            Some("off") => HttpAccess::Off,
            Some(_) => return Err(CliError::Usage("http_access must be local, all or off".into())),
        };
        let named = self.http_hosts.iter().flatten().map(String::as_str).chain(advertised);
        let hosts = named.map(|name| split_address(name).map_or(name, |(host, _)| host).to_owned());
        Ok(ConsoleOptions { access, hosts: hosts.collect() })
    }
}
