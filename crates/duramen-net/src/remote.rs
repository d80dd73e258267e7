//! What a listener knows about the other end of a connection.

use std::any::Any;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use duramen_env::panics::poisoned;
use duramen_types::NameKind;

use crate::flag::Flag;

/// A verified certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The node's id, if the cluster's CA issued the certificate to a node.
    pub node: Option<u64>,
    /// The common names of the subject, and its alternative names.
    pub names: Vec<(NameKind, String)>,
    /// The end of the validity, in milliseconds since 1970.
    pub expires_at_ms: i64,
}

/// The other end of an accepted connection.
#[derive(Debug)]
pub struct Remote {
    /// The address from which the connection was opened.
    pub address: IpAddr,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The client's certificate, if it sent one.
    pub certificate: Option<Certificate>,
    pub(crate) authenticated: Arc<Flag>,
    attached: Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
}

impl Remote {
    /// Describes a connection without TLS.
    #[must_use]
    pub fn plaintext(address: IpAddr) -> Self {
        let (authenticated, attached) = Default::default();
        Self { address, is_encrypted: false, certificate: None, authenticated, attached }
    }

    /// Describes a connection with TLS.
    #[must_use]
    pub fn encrypted(address: IpAddr, certificate: Option<Certificate>) -> Self {
        Self { is_encrypted: true, certificate, ..Self::plaintext(address) }
    }

    /// Returns the node id that the certificate proves.
    #[must_use]
    pub fn node(&self) -> Option<u64> {
        self.certificate.as_ref()?.node
    }

    /// Lifts the limits on the bytes and the time of an unauthenticated connection.
    pub fn mark_authenticated(&self) {
        self.authenticated.set();
    }

    /// Returns the connection's value of type `T`. The first call creates it.
    #[must_use]
    pub fn attached<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut attached = self.attached.lock().unwrap_or_else(poisoned);
        let known = attached.iter().find_map(|value| Arc::clone(value).downcast().ok());
        known.unwrap_or_else(|| {
            let value = Arc::<T>::default();
            attached.push(value.clone());
            value
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_has_one_attached_value_per_type() {
        let remote = Remote::plaintext([127, 0, 0, 1].into());
        *remote.attached::<Mutex<u8>>().lock().unwrap() = 7;
        assert_eq!(*remote.attached::<Mutex<u16>>().lock().unwrap(), 0);
        assert_eq!(*remote.attached::<Mutex<u8>>().lock().unwrap(), 7);
    }
}
