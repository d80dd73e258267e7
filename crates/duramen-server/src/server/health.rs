//! `duramen health`: checks the node on this machine, for supervisors and images without a shell.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use duramen_auth::Mode;
use duramen_command::connect::split_address;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::{DEFAULT_SERVER, HTTP_PORT_STEP};
use duramen_command::{output, values};
use duramen_env::{Connection, Listener, Net};
use duramen_net::tls::{CA_FILE, ClientTls, TlsNet};
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

use super::address::OFF;
use super::options::Options;
use crate::limits;

const EXAMPLES: &str = "\
Examples:
  duramen health                                       has the local node caught up?
  duramen health --live                                does its process answer?
  duramen health --config /etc/duramen/duramen.toml --wait 10m

The node is found through the same file and environment variables as in `duramen server`. Repeat
the options that the server received as flags. Exits with 0 if the node is healthy, or else with 1.";

/// Options of `duramen health`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct HealthArgs {
    /// Only check that the process answers
    #[arg(long)]
    live: bool,
    /// Repeat the check until it succeeds, for at most this long (5m without a value)
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m")]
    #[arg(value_parser = values::duration)]
    wait: Option<Duration>,
    /// The server's configuration file [env: DURAMEN_CONFIG]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The server's address for clients [default: 127.0.0.1:7650]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The server's address for health checks [default: --listen with its port + 1]
    #[arg(long, value_name = "HOST:PORT")]
    http_listen: Option<String>,
    /// The server's advertised address, whose host is in its certificate
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// The server's directory with certificates
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<PathBuf>,
}

/// Runs the command.
pub(crate) async fn run(args: HealthArgs, context: Context) -> Result<(), CliError> {
    let HealthArgs { live, wait, config, listen, http_listen, advertise, tls_dir } = args;
    let below = Options::load(config, |name| std::env::var(name).ok())?;
    let layer = Options {
        listen: listen.or(below.listen),
        http_listen: http_listen.or(below.http_listen),
        advertise: advertise.or(below.advertise),
        tls_dir: tls_dir.or(below.tls_dir),
        ..below
    }
    .with_full_paths()?;
    let address = http_address(&layer)?;
    let mut net: Arc<dyn Net> = Arc::new(Pinned { net: context.env.net, address: address.clone() });
    if let Some(dir) = layer.tls_dir.as_ref().filter(|_| layer.mode() != Mode::Off) {
        net = Arc::new(secure(net, dir, layer.id)?);
    }
    let name = layer.advertise.or(layer.listen).unwrap_or_else(|| address.clone());
    let state = if live { "live" } else { "ready" };
    let (started, mut reported) = (Instant::now(), None);
    let problem = loop {
        let answer = tokio::time::timeout(limits::HEALTH_TIMEOUT, check(&*net, &name, state)).await;
        let problem = answer.map_err(io::Error::from).and_then(|it| it).unwrap_or_else(|error| {
            Some(format!("no answer from {address}: {error}; start the node, or pass its --config"))
        });
        match &problem {
            Some(reason) if started.elapsed() < wait.unwrap_or_default() => {
                if problem != reported {
                    output::note(reason);
                }
            }
            _ => break problem,
        }
        reported = problem;
        tokio::time::sleep(limits::HEALTH_INTERVAL).await;
    };
    if context.json {
        let is_healthy = problem.is_none();
        output::json(&serde_json::json!({ state: is_healthy, "reason": problem }))?;
    } else if problem.is_none() {
        output::note(&format!("checked the node at {address}"));
        output::line(state)?;
    }
    problem.map_or(Ok(()), |reason| Err(CliError::Failed(reason)))
}

/// Returns the address at which this machine reaches the node's HTTP listener.
fn http_address(layer: &Options) -> Result<String, CliError> {
    let (address, step) = match layer.http_listen.as_deref() {
        Some(OFF) => {
            let advice = "the node has no health checks: set its http_listen to an address";
            return Err(CliError::Usage(advice.into()));
        }
        Some(http) => (http, 0),
        None => (layer.listen.as_deref().unwrap_or(DEFAULT_SERVER), HTTP_PORT_STEP),
    };
    match split_address(address).and_then(|(host, port)| Some((host, port.checked_add(step)?))) {
        Some(("0.0.0.0", port)) => Ok(format!("127.0.0.1:{port}")),
        Some(("[::]", port)) => Ok(format!("[::1]:{port}")),
        Some((host, port)) => Ok(format!("{host}:{port}")),
        None => Err(CliError::Usage(format!("{address:?} is not an address; use HOST:PORT"))),
    }
}

/// Adds TLS. With the node's certificate, if it is readable, the node says why it is not ready.
fn secure(net: Arc<dyn Net>, dir: &Path, id: Option<u64>) -> Result<TlsNet, CliError> {
    let ca_file = dir.join(CA_FILE);
    let ca = std::fs::read(&ca_file).map_err(CliError::file("read", &ca_file))?;
    let read = |name: String| std::fs::read(dir.join(name)).ok();
    let [chain, key] = ["pem", "key"].map(|kind| {
        id.and_then(|id| read(format!("node-{id}.{kind}"))).or_else(|| read(format!("node.{kind}")))
    });
    let tls = ClientTls { ca: Some(&ca), identity: chain.as_deref().zip(key.as_deref()) };
    TlsNet::new(net, tls).map(TlsNet::without_http2).map_err(|error| {
        CliError::Failed(format!("could not use --tls-dir {}: {error}", dir.display()))
    })
}

/// Requests a health page. Returns the problem that the node reports, if any.
async fn check(net: &dyn Net, name: &str, page: &str) -> io::Result<Option<String>> {
    let (mut connection, mut response) = (net.connect(name).await?, String::new());
    connection.write_all(format!("GET /health/{page} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    connection.flush().await?;
    connection.take(limits::HEALTH_RESPONSE_BYTES).read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::InvalidData)?;
    Ok(match head.split(' ').nth(1) {
        Some("200") => None,
        Some("400") if body.contains("TLS") => {
            Some("the node requires TLS: pass its --config or --tls-dir".into())
        }
        _ => Some(body.trim().to_owned()),
    })
}

/// A network that always connects to one address. TLS can then verify the node's advertised name,
/// which may not lead to the node from its own machine.
#[derive(Debug)]
struct Pinned {
    net: Arc<dyn Net>,
    address: String,
}

impl Net for Pinned {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }

    fn connect<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.net.connect(&self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_follows_the_configuration_of_the_server() {
        for (file, expected) in [
            ("", Some("127.0.0.1:7651")),
            ("listen = '0.0.0.0:80'", Some("127.0.0.1:81")),
            ("listen = 'oak:80'\nhttp_listen = '[::]:90'", Some("[::1]:90")),
            ("listen = 'oak:65535'", None),
            ("http_listen = 'off'", None),
        ] {
            let address = http_address(&toml::from_str(file).unwrap());
            assert_eq!(address.ok().as_deref(), expected, "{file}");
        }
    }
}
