//! A network that uses the current certificates for each new connection.

use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use bytes::Bytes;
use duramen_env::{Connection, Listener, Net};
use duramen_net::TlsError;
use duramen_net::tls::{ClientTls, TlsNet};
use futures::future::BoxFuture;

use super::TlsOptions;

pub(super) struct RenewingNet {
    plain: Arc<dyn Net>,
    options: TlsOptions,
    /// The latest contents, and the network for the latest valid ones.
    latest: Mutex<(Contents, TlsNet)>,
}

#[derive(PartialEq)]
struct Contents {
    ca: Option<Bytes>,
    identity: Option<(Bytes, Bytes)>,
}

impl Contents {
    fn of(options: &TlsOptions) -> Self {
        let identity = options.identity.as_ref().map(|(chain, key)| (chain.0(), key.0()));
        Self { ca: options.ca.as_ref().map(|ca| ca.0()), identity }
    }

    fn secure(&self, plain: &Arc<dyn Net>) -> Result<TlsNet, TlsError> {
        let identity = self.identity.as_ref().map(|(chain, key)| (&**chain, &**key));
        TlsNet::new(Arc::clone(plain), ClientTls { ca: self.ca.as_deref(), identity })
    }
}

impl RenewingNet {
    pub(super) fn new(plain: Arc<dyn Net>, options: TlsOptions) -> Result<Self, TlsError> {
        let contents = Contents::of(&options);
        let net = contents.secure(&plain)?;
        Ok(Self { plain, options, latest: Mutex::new((contents, net)) })
    }

    fn current(&self) -> TlsNet {
        let contents = Contents::of(&self.options);
        let (known, net) = &mut *self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if contents != *known {
            match contents.secure(&self.plain) {
                Ok(renewed) => *net = renewed,
                Err(error) => tracing::warn!(%error, "could not use the new certificates"),
            }
            *known = contents;
        }
        net.clone()
    }
}

impl Net for RenewingNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.plain.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { self.current().connect(address).await })
    }
}

impl fmt::Debug for RenewingNet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("RenewingNet").finish_non_exhaustive()
    }
}
