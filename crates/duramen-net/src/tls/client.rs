//! The client side of TLS.

use std::io;
use std::sync::Arc;

use duramen_env::{Connection, Listener, Net};
use futures::future::BoxFuture;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::filters::{ReadAhead, Revocable};
use super::pem;
use crate::filtered::Filter as _;
use crate::limits;
use crate::tls_error::TlsError;

/// The name of HTTP/2 in the handshake.
pub(super) const HTTP2: &[u8] = b"h2";

/// The certificates of a client, in PEM format.
#[derive(Clone, Copy, Default)]
pub struct ClientTls<'a> {
    /// The trusted CAs; `None` = those of the system.
    pub ca: Option<&'a [u8]>,
    /// The client's certificate chain and its key.
    pub identity: Option<(&'a [u8], &'a [u8])>,
}

/// A network whose outgoing connections use TLS. Writers must flush them. [`TlsError::of`]
/// recognizes the failures that are permanent.
#[derive(Clone, Debug)]
pub struct TlsNet {
    inner: Arc<dyn Net>,
    config: Arc<ClientConfig>,
}

impl TlsNet {
    /// Wraps a network. Reads the system's CAs from the disk if `tls` has none.
    ///
    /// # Errors
    /// If a certificate or the key is invalid, or the system has no CAs.
    pub fn new(inner: Arc<dyn Net>, tls: ClientTls<'_>) -> Result<Self, TlsError> {
        let roots = tls.ca.map_or_else(system_roots, |ca| pem::roots("the CA certificate", ca))?;
        let builder = ClientConfig::builder_with_provider(pem::provider())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::invalid("TLS"))?
            .with_root_certificates(roots);
        let mut config = match tls.identity {
            Some((chain, key)) => {
                let identity = pem::identity("the client certificate", chain, key)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![HTTP2.to_vec()];
        Ok(Self { inner, config: Arc::new(config) })
    }

    /// Does not offer HTTP/2 to servers, for clients of HTTP/1 or Kafka's protocol.
    #[must_use]
    pub fn without_http2(mut self) -> Self {
        Arc::make_mut(&mut self.config).alpn_protocols.clear();
        self
    }
}

impl Net for TlsNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let stream = connect(&*self.inner, &self.config, address).await?;
            Ok(Revocable::default().wrap(Box::new(stream)))
        })
    }
}

/// Returns the name that the certificate of the server at `host:port` must have.
pub(super) fn server_name(address: &str) -> Result<ServerName<'static>, TlsError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned()).map_err(TlsError::invalid(host))
}

/// Connects to `host:port` and verifies that the server's certificate is for `host`.
pub(super) async fn connect(
    net: &dyn Net,
    config: &Arc<ClientConfig>,
    address: &str,
) -> io::Result<TlsStream<Connection>> {
    let name = server_name(address)?;
    let socket = ReadAhead::default().wrap(net.connect(address).await?);
    let connected = TlsConnector::from(Arc::clone(config)).connect(name, socket).await;
    let mut stream = connected.map_err(|error| TlsError::of(&error).map_or(error, Into::into))?;
    stream.get_mut().1.set_buffer_limit(Some(limits::TLS_WRITE_BYTES));
    Ok(stream)
}

fn system_roots() -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(TlsError::Invalid("this system has no CA certificates".into()));
    }
    Ok(roots)
}
