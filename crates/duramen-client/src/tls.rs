//! The certificates of a client.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Env;

use crate::ClientError;

/// Options of TLS, which needs the feature `tls`. By default, the client trusts the system's CAs
/// and has no certificate.
#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    /// The only CAs to trust.
    pub ca: Option<Pem>,
    /// The certificate chain that identifies the client, and its key.
    pub identity: Option<(Pem, Pem)>,
}

/// Certificates or a key in PEM format.
#[derive(Clone)]
pub struct Pem(
    #[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only TLS reads certificates"))]
    Arc<dyn Fn() -> Bytes + Send + Sync>,
);

impl Pem {
    /// Uses the contents of a file.
    #[must_use]
    pub fn new(contents: impl Into<Bytes>) -> Self {
        let contents = contents.into();
        Self::provider(move || contents.clone())
    }

    /// Uses contents that change. `current` is called for every new connection, and must return
    /// quickly. While the contents are invalid, the client uses the previous ones.
    #[must_use]
    pub fn provider(current: impl Fn() -> Bytes + Send + Sync + 'static) -> Self {
        Self(Arc::new(current))
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Pem(..)")
    }
}

impl TlsOptions {
    /// Creates options that trust only these CAs, in PEM format.
    #[must_use]
    pub fn with_ca(ca: impl Into<Bytes>) -> Self {
        Self { ca: Some(Pem::new(ca)), identity: None }
    }

    /// Returns an environment whose connections use TLS. A [`Client`](crate::Client) does this
    /// itself.
    ///
    /// # Errors
    /// If a certificate or the key is invalid, or the feature `tls` is disabled.
    pub fn secure(&self, env: Env) -> Result<Env, ClientError> {
        #[cfg(feature = "tls")]
        {
            let net = net::RenewingNet::new(env.net, self.clone());
            Ok(Env { net: Arc::new(net.map_err(ClientError::InvalidTls)?), ..env })
        }
        #[cfg(not(feature = "tls"))]
        {
            drop(env);
            let rule = "needs the feature `tls` of duramen-client";
            Err(ClientError::InvalidOption { option: "tls", rule })
        }
    }
}

#[cfg(feature = "tls")]
mod net;
