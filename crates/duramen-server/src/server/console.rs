//! The options of the web console and its API.

use duramen_auth::Mode;
use duramen_command::connect::split_address;
use duramen_command::error::CliError;
use duramen_http::{ConsoleOptions, HttpAccess};

use super::options::Options;

impl Options {
    /// Adds the defaults, and the hosts of the node's advertised addresses.
    pub(super) fn console(&self, advertised: [&str; 2]) -> Result<ConsoleOptions, CliError> {
        let access = match self.http_access.as_deref() {
            None if self.mode() == Mode::Enforce => HttpAccess::All,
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
