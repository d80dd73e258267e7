//! `duramen certs`: creates and revokes the certificates of a cluster.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use duramen_command::certificates::{self, create, validity};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_net::tls::{CA_FILE, Subject};
use duramen_report::time;
use duramen_types::Timestamp;
use serde_json::json;

const CREATE: &str = "\
Examples:
  duramen certs create --node 1=a.example.com --node 2=b.example.com --node 3=c.example.com
  duramen certs create --node 4=d.example.com,10.0.0.4 --client billing --days 90

The first call creates a CA in --dir, and later calls reuse it. Keep its ca.key off the servers.
Copy each node's directory to its machine and use it as --tls-dir. To renew a certificate, create
and copy it again; servers reload their files without a restart.";

const REVOKE: &str = "\
Examples:
  duramen certs revoke --client billing
  duramen certs revoke --node 3
  duramen certs revoke --file old/client.pem

Afterwards, copy crl.pem into the --tls-dir of every node. Open connections end within seconds.";

/// Certificates.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Create or renew certificates for nodes and clients, and a CA if there is none
    #[command(after_help = CREATE)]
    Create(CreateArgs),
    /// Add certificates to the revocation list
    #[command(after_help = REVOKE)]
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("owners").args(["node", "client"]).required(true).multiple(true)))]
pub struct CreateArgs {
    /// Directory of the CA and the certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Id of a node, and all names and IP addresses at which it is reached; can be repeated
    #[arg(long, value_name = "ID=HOST,...", value_parser = parse_node)]
    node: Vec<Subject>,
    /// User name of a client; can be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_client)]
    client: Vec<Subject>,
    /// How long the certificates are valid
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
    days: u16,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("revoked").args(["node", "client", "file"]).required(true).multiple(true)))]
pub struct RevokeArgs {
    /// Directory of the CA and the certificates
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Revoke all certificates that were created for this node so far
    #[arg(long, value_name = "ID")]
    node: Vec<u64>,
    /// Revoke all certificates that were created for this client so far
    #[arg(long, value_name = "NAME", value_parser = parse_client)]
    client: Vec<Subject>,
    /// Revoke the certificate in this file
    #[arg(long)]
    file: Vec<PathBuf>,
}

fn parse_node(text: &str) -> Result<Subject, &'static str> {
    let (id, hosts) = text.split_once('=').ok_or("use ID=HOST, such as 1=localhost,127.0.0.1")?;
    let id = id.parse::<u64>().ok().filter(|id| *id > 0).ok_or("node ids start at 1")?;
    let hosts = hosts.split(',').map(|host| host.trim_matches([' ', '[', ']']).to_owned());
    Ok(Subject::Node { id, hosts: hosts.collect() })
}

/// The name becomes part of a path, and a common name has at most 64 characters.
fn parse_client(name: &str) -> Result<Subject, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if !(1..=64).contains(&name.len()) || !name.bytes().all(is_plain) {
        return Err("use 1 to 64 letters, digits and the characters . _ - @");
    }
    Ok(Subject::Client(name.to_owned()))
}

/// Runs the command.
pub(crate) fn run(command: CertsCommand, context: &Context) -> Result<(), CliError> {
    let now = context.now();
    let (value, text) = match command {
        CertsCommand::Create(args) => {
            let dirs = create(&args.dir, &[args.node, args.client].concat(), now, args.days)?;
            let dirs: Vec<_> = dirs.iter().map(|dir| dir.display().to_string()).collect();
            let ca = args.dir.join(CA_FILE).display().to_string();
            let end = time::show(validity(now, args.days).end);
            let list = dirs.join("\n  ");
            let text =
                format!("created certificates, signed by {ca} and valid until {end}:\n  {list}");
            (json!({ "ca": ca, "expires_at": end, "directories": dirs }), text)
        }
        CertsCommand::Revoke(args) => {
            let crl = revoke(args, now)?.display().to_string();
            (json!({ "crl": crl }), format!("revoked; copy {crl} into the --tls-dir of every node"))
        }
    };
    if context.json { output::json(&value) } else { output::multiline(&text) }
}

fn revoke(args: RevokeArgs, now: Timestamp) -> Result<PathBuf, CliError> {
    let RevokeArgs { dir, node, client, file } = args;
    let nodes = node.into_iter().map(|id| Subject::Node { id, hosts: Vec::new() });
    certificates::revoke(&dir, nodes.chain(client), file, now)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;
    use std::path::Path;

    use duramen_command::certificates::CA_KEY_FILE;
    use duramen_env::Env;
    use duramen_net::tls::{NodeTls, Plaintext};

    use super::*;

    #[test]
    fn revocation_covers_replaced_certificates_but_not_later_ones() {
        let (env, temporary) = (Env::real(), tempfile::tempdir().unwrap());
        let (dir, now) = (temporary.path(), env.clock.now());
        let renew = || create(dir, &[parse_node("1=a,[::1]").unwrap()], now, 1).unwrap().remove(0);
        let is_valid = |dir: &Path| NodeTls::open(&env, dir, 1, Plaintext::Rejected).is_ok();
        let old = dir.join("old");
        std::fs::rename(renew(), &old).unwrap();
        let new = renew();
        assert!(is_valid(&old) && is_valid(&new));
        for private in [dir.join(CA_KEY_FILE), new.join("node.key"), new.clone()] {
            assert_eq!(private.metadata().unwrap().mode() & 0o077, 0);
        }
        revoke(RevokeArgs { dir: dir.into(), node: vec![1], client: vec![], file: vec![] }, now)
            .unwrap();
        assert!(!is_valid(&old) && !is_valid(&new));
        assert!(is_valid(&renew()));
        std::fs::remove_file(dir.join(CA_KEY_FILE)).unwrap();
        assert!(create(dir, &[], now, 1).is_err(), "an existing CA is never replaced");
    }

    #[test]
    fn client_name_cannot_leave_the_directory() {
        assert!(parse_client("ada@example.com").is_ok());
        assert!(parse_client("a/../../b").is_err());
    }
}
