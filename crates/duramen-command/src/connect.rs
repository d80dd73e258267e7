//! Connects client commands to the cluster.

use std::time::Duration;

use clap::Args;
use duramen_client::{Client, ClientOptions};

use crate::confirm::{ConfirmArgs, confirm};
use crate::context::Context;
use crate::error::CliError;
use crate::limits::DEFAULT_SERVER;
use crate::{outage, values};

/// Options of all commands that connect to a cluster.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// Addresses of some nodes; the others are discovered
    #[arg(long, env = "DURAMEN_SERVERS", value_delimiter = ',', value_name = "HOST:PORT")]
    #[arg(short = 'b', alias = "brokers")]
    #[arg(default_value = DEFAULT_SERVER)]
    pub servers: Vec<String>,
    /// Timeout for calls, including retries
    #[arg(long, value_parser = values::duration, default_value = "30s")]
    pub timeout: Duration,
}

impl ClientArgs {
    /// Asks on a terminal whether to perform an action. The question names the cluster, which a
    /// profile may have selected.
    pub fn confirm(&self, action: &str, ask: ConfirmArgs) -> Result<(), CliError> {
        confirm(&format!("{action} on {}?", self.servers.join(",")), ask.yes)
    }

    /// Connects.
    pub async fn connect(&self, context: &Context) -> Result<Client, CliError> {
        connect(context, &self.servers, self.timeout).await
    }
}

/// Connects to a cluster through some of its nodes.
pub async fn connect(
    context: &Context,
    servers: &[String],
    timeout: Duration,
) -> Result<Client, CliError> {
    check_addresses(servers)?;
    let options = ClientOptions {
        seeds: servers.to_vec(),
        client_id: "duramen-cli".into(),
        request_timeout: timeout,
        tls: context.login.tls.clone(),
        credentials: context.login.credentials.clone(),
    };
    let mut connecting = Box::pin(Client::with_env(context.env.clone(), options));
    let client = tokio::select! {
        client = &mut connecting => client?,
        () = outage::note_if_unreachable(context, servers, timeout) => connecting.await?,
    };
    context.connected.get_or_init(|| servers.to_vec());
    Ok(client)
}

/// Whether a string has the form `host:port`.
pub fn is_address(text: &str) -> bool {
    split_address(text).is_some()
}

/// Splits `host:port`. An IPv6 host must be in brackets, which are kept.
pub fn split_address(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let is_bare_v6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    if host.is_empty() || is_bare_v6 || host.contains(char::is_whitespace) {
        return None;
    }
    Some((host, port.parse().ok()?))
}

/// Checks the value of `--servers`.
pub fn check_addresses(servers: &[String]) -> Result<(), CliError> {
    if let Some(server) = servers.iter().find(|server| !is_address(server)) {
        return Err(CliError::Usage(format!(
            "{server:?} is not an address; use --servers HOST:PORT, for example {DEFAULT_SERVER}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_a_host_and_a_port() {
        assert_eq!(split_address("a.example:7650"), Some(("a.example", 7650)));
        assert_eq!(split_address("[::1]:7650"), Some(("[::1]", 7650)));
        for wrong in ["", "a", ":1", "a:", "a:b", "a:70000", "::1:5", "a b:1"] {
            assert_eq!(split_address(wrong), None, "{wrong}");
        }
    }
}
