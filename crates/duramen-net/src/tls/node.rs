//! TLS for the listeners and the outgoing connections of a node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::{Connection, Env, Listener, Net};
use futures::future::BoxFuture;

use super::client;
use super::server::{Pacer, Plaintext, Role, TlsServer};
use super::store::{Advertised, Store};
use crate::acceptor::Acceptor;
use crate::filtered::Filter as _;
use crate::limits;
use crate::log_limit::LogLimit;
use crate::tls_error::TlsError;

/// When the node's certificate expires, in seconds since 1970.
const EXPIRY: &str = "duramen_tls_certificate_expiry_timestamp_seconds";

/// 1 while the node keeps the previous contents of a file, or its CAs reject its own certificate.
const RELOAD_FAILING: &str = "duramen_tls_reload_failing";

/// The certificates of a node. As a [`Net`], it connects only to other nodes.
#[derive(Clone, Debug)]
pub struct NodeTls {
    pub(super) store: Arc<Store>,
    plaintext: Plaintext,
    log: Arc<LogLimit>,
}

impl NodeTls {
    /// Reads `ca.pem`, `node.pem` and `node.key`, and `client-ca.pem` and `crl.pem` if they exist.
    /// Outgoing connections use the network of `env`. The caller must run [`Self::watch`].
    ///
    /// # Errors
    /// If a file is missing or invalid, or the certificate does not belong to `node`.
    pub fn open(env: &Env, dir: &Path, node: u64, plaintext: Plaintext) -> Result<Self, TlsError> {
        Ok(Self { store: Arc::new(Store::open(env, dir, node)?), plaintext, log: Arc::default() })
    }

    /// Whether those who connect to `host:port` accept the name in the node's certificate.
    #[must_use]
    pub fn is_valid_for(&self, address: &str) -> bool {
        self.store.trust().is_valid_for(address)
    }

    /// Creates an acceptor for clients, whose certificates are optional.
    #[must_use]
    pub fn clients(&self) -> Acceptor {
        self.acceptor(Role::Clients)
    }

    /// Creates an acceptor that requires a node certificate on every TLS connection.
    #[must_use]
    pub fn peers(&self) -> Acceptor {
        self.acceptor(Role::Peers).with_connections_per_address(limits::PEER_CONNECTIONS_MAX)
    }

    fn acceptor(&self, role: Role) -> Acceptor {
        let (store, plaintext) = (Arc::clone(&self.store), self.plaintext);
        let mut acceptor = Acceptor::default();
        acceptor.handshake = Some(Arc::new(TlsServer {
            store,
            plaintext,
            role,
            pacer: Pacer::new(),
            unfinished: std::sync::Mutex::default(),
        }));
        acceptor
    }

    /// Reloads changed files and closes connections that are no longer trusted. Never returns.
    pub async fn watch(self, advertised: Advertised) {
        let advertised = Arc::new(advertised);
        let mut reported = None;
        loop {
            let store = Arc::clone(&self.store);
            let advertised = Arc::clone(&advertised);
            let reload = move || {
                let reloaded = store.reload(&advertised);
                store.close_untrusted();
                reloaded.err()
            };
            let failure = self.store.env.tasks.blocking("tls-reload", reload).await;
            if let Some(error) = failure.as_ref().filter(|_| failure != reported) {
                let dir = self.store.dir.display();
                tracing::warn!(%dir, %error, "keeping the previous certificates");
            }
            reported = failure;
            let expiry = u64::try_from(self.store.trust().expires_at_ms).unwrap_or(0);
            metrics::gauge!(EXPIRY).set(Duration::from_millis(expiry));
            metrics::gauge!(RELOAD_FAILING).set(u8::from(reported.is_some()));
            tokio::time::sleep(limits::TLS_RELOAD_INTERVAL).await;
        }
    }

    async fn connect_encrypted(&self, address: &str) -> io::Result<Connection> {
        let trust = self.store.trust();
        let stream = client::connect(&*self.store.env.net, &trust.outgoing, address).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let (revocable, certificate) = self.store.register(trust, chain)?;
        certificate.and_then(|certificate| certificate.node).ok_or(TlsError::NotNode)?;
        Ok(revocable.wrap(Box::new(stream)))
    }
}

impl Net for NodeTls {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.store.env.net.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let connected = self.connect_encrypted(address).await;
            let Some(error) = connected.as_ref().err().and_then(|error| TlsError::of(error)) else {
                return connected;
            };
            if error == TlsError::NotTls && self.plaintext == Plaintext::Allowed {
                return self.store.env.net.connect(address).await;
            }
            if let Some(omitted) = self.log.admit() {
                tracing::warn!(address, %error, omitted, "could not connect to a node with TLS");
            }
            connected
        })
    }
}
