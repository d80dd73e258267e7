//! Secures a running node: its files, its certificates, the keys for tokens, and the setup token.

use std::path::PathBuf;
use std::sync::Arc;

use duramen_auth::{Mode, Secret};
use duramen_broker::{Broker, SecurityOptions};
use duramen_command::error::CliError;
use duramen_command::{output, private_file};
use duramen_env::{Env, TaskHandle};
use duramen_net::tls::{Advertised, CA_FILE, NodeTls, Plaintext};
use duramen_report::shell::{Command, duramen};

use super::config::ServerConfig;
use super::jwks::Source;

/// The file in the data directory with the token that creates the first administrator.
const SETUP_TOKEN_FILE: &str = "setup-token";

/// The security of a node.
pub(super) struct Security {
    tls: Option<NodeTls>,
}

impl Security {
    /// Makes new files private, reads the certificates, and adds TLS to the network of `env`.
    pub(super) async fn open(config: &ServerConfig, env: &mut Env) -> Result<Self, CliError> {
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        let security = &config.security;
        let Some(dir) = &security.tls_dir else { return Ok(Self { tls: None }) };
        // A wrong file stops the start, but an unreachable identity provider must not.
        if let Some(jwks) = &security.jwks
            && matches!(jwks.source, Source::File(_))
        {
            jwks.load(env).await?;
        }
        let plaintext =
            if security.mode == Mode::Enforce { Plaintext::Rejected } else { Plaintext::Allowed };
        let tls = NodeTls::open(env, dir, config.id, plaintext).map_err(|error| {
            CliError::Failed(format!("could not use --tls-dir {}: {error}", dir.display()))
        })?;
        let is_new = !env.disk.names(&config.dir).is_ok_and(|names| !names.is_empty());
        check_names(config, &tls, is_new)?;
        env.net = Arc::new(tls.clone());
        Ok(Self { tls: Some(tls) })
    }

    pub(super) fn options(&self, config: &ServerConfig) -> SecurityOptions {
        let config = &config.security;
        let clients = self.tls.as_ref().map(NodeTls::clients).unwrap_or_default();
        SecurityOptions {
            mode: config.mode,
            clients: match config.connections_per_address {
                0 => clients,
                connections => clients.with_connections_per_address(connections),
            },
            peers: self.tls.as_ref().map(NodeTls::peers).unwrap_or_default(),
            name_rules: config.name_rules.clone(),
            connections_per_user: config.connections_per_user,
            memory: config.memory,
        }
    }

    /// Starts the background tasks. `env` is the machine's environment, without the node's TLS.
    pub(super) fn start(
        self,
        config: &ServerConfig,
        env: &Env,
        broker: &Arc<Broker>,
    ) -> Vec<TaskHandle<()>> {
        let Some(tls) = self.tls else { return Vec::new() };
        let mut create =
            duramen("user create admin --admin").option("--servers", &config.advertise);
        if let Some(dir) = &config.security.tls_dir {
            create = create.option("--tls-ca", dir.join(CA_FILE).display());
        }
        let path = config.dir.join(SETUP_TOKEN_FILE);
        let setup = offer_setup(env.clone(), Arc::clone(broker), path, create);
        let advertised = Advertised {
            peer: config.advertise_peer.clone(),
            clients: client_addresses(config).cloned().collect(),
        };
        let mut tasks = vec![
            env.tasks.critical("tls-watch", tls.watch(advertised)),
            env.tasks.critical("setup-token", setup),
        ];
        if let Some(jwks) = config.security.jwks.clone() {
            broker.gate().expect_token_verifier();
            let (broker, own) = (Arc::clone(broker), env.clone());
            let refresh = async move {
                let apply = |keys, as_of| broker.gate().set_token_verifier_as_of(keys, as_of);
                jwks.refresh(own, || broker.gate().unknown_token_key(), apply).await;
            };
            tasks.push(env.tasks.critical("jwks-refresh", refresh));
        }
        tasks
    }
}

/// Rejects a certificate with which a new node could not join. A node with data may be alone despite
/// its seeds, so it only warns, as it does of an address for clients.
fn check_names(config: &ServerConfig, tls: &NodeTls, is_new: bool) -> Result<(), CliError> {
    let problem = |address: &str, others: &str| {
        format!(
            "the node's certificate lacks the host of {address}, so {others} cannot connect: issue \
             one with that host (duramen certs create --help), or advertise another address"
        )
    };
    let peer = &config.advertise_peer;
    if !tls.is_valid_for(peer) {
        let may_be_alone = matches!(&config.seeds[..], [seed] if *seed == config.advertise || tls.is_valid_for(seed));
        if is_new && !may_be_alone {
            return Err(CliError::Usage(problem(peer, "other nodes")));
        }
        tracing::warn!("{}", problem(peer, "other nodes"));
    }
    for address in client_addresses(config) {
        if !tls.is_valid_for(address) {
            tracing::warn!("{}", problem(address, "clients that check it"));
        }
    }
    Ok(())
}

/// Returns the addresses that the node advertises to clients.
fn client_addresses(config: &ServerConfig) -> impl Iterator<Item = &String> {
    let external = &config.external.advertised;
    let kafka = config.kafka_listen.as_ref().map(|_| &config.advertise_kafka);
    let all = [&config.advertise, &external.client, &external.kafka].into_iter().chain(kafka);
    all.filter(|address| !address.is_empty())
}

/// Offers a setup token until the cluster has an administrator, and then deletes its file.
async fn offer_setup(env: Env, broker: Arc<Broker>, path: PathBuf, create: Command) {
    if let Some(token) = broker.users().setup_token().await {
        publish_token(&env, token, path.clone(), create).await;
        broker.users().await_administrator().await;
    }
    // This also deletes the file of an earlier start.
    if let Err(error) = env.tasks.blocking("setup-token", move || std::fs::remove_file(path)).await
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "could not delete the spent setup token");
    }
}

/// Stores and prints a setup token. The token is never logged.
async fn publish_token(env: &Env, token: Secret, path: PathBuf, create: Command) {
    let offer = move || {
        let (token, file) = (token.expose(), path.display());
        let stored = private_file::write(&path, &format!("{token}\n"));
        tracing::info!(%file, "the cluster has no administrator: create one with the setup token");
        let create = create.option("--token-file", &file);
        stored.and(output::multiline(&format!(
            "The cluster has no administrator. This token creates the first one:\n  {token}\n\
             Run:\n  {create}"
        )))
    };
    if let Err(error) = env.tasks.blocking("setup-token", offer).await {
        tracing::warn!(error = error.full_text(), "could not store or print the setup token");
    }
}
