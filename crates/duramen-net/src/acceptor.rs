//! Admits the connections of a listener: limits them per address and does the TLS handshake.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use duramen_env::Connection;
use duramen_env::panics::poisoned;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead as _, ReadBuf};

use crate::filtered::Filter;
use crate::log_limit::LogLimit;
use crate::remote::Remote;

/// The number of open connections of each address.
type Counts = Arc<Mutex<BTreeMap<IpAddr, usize>>>;

/// The protocol that a listener announces in the TLS handshake.
#[derive(Clone, Copy, Debug)]
pub enum Alpn {
    /// Kafka clients offer no protocol, and HTTP clients fall back to HTTP/1.
    None,
    /// For gRPC.
    Http2,
    /// For gRPC on a port that also serves HTTP/1. A client that offers both gets HTTP/2.
    Both,
}

/// Secures an accepted connection.
pub trait Handshake: Send + Sync + std::fmt::Debug {
    /// Returns when the listener's certificate expires, in ms since 1970.
    fn certificate_expires_at_ms(&self) -> i64;

    /// Returns the secured connection, and what its other end has proved.
    fn run(
        &self,
        connection: Connection,
        address: IpAddr,
        alpn: Alpn,
    ) -> BoxFuture<'_, io::Result<(Connection, Remote)>>;
}

/// Admits connections. The default accepts plaintext without limits. Clones share their counts.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    pub(crate) handshake: Option<Arc<dyn Handshake>>,
    per_address: Option<usize>,
    counts: Counts,
    log: Arc<LogLimit>,
}

impl Acceptor {
    /// Sets the handshake. A simulation has its own, because that of TLS is random.
    #[must_use]
    pub fn with_handshake(self, handshake: Arc<dyn Handshake>) -> Self {
        Self { handshake: Some(handshake), ..self }
    }

    /// Limits the number of open connections from one [`counted_address`].
    #[must_use]
    pub fn with_connections_per_address(self, connections: usize) -> Self {
        Self { per_address: Some(connections), ..self }
    }

    /// Returns when the listener's certificate expires, in ms since 1970; `None` without TLS.
    #[must_use]
    pub fn certificate_expires_at_ms(&self) -> Option<i64> {
        self.handshake.as_ref().map(|handshake| handshake.certificate_expires_at_ms())
    }

    /// Admits a connection for Kafka's protocol or HTTP/1. Call it in the connection's own task,
    /// because it waits for the client. Writers must flush the returned connection.
    ///
    /// # Errors
    /// If the address has too many connections, or the handshake fails. Rejections are audited.
    pub async fn accept(
        &self,
        connection: Connection,
        peer: SocketAddr,
    ) -> io::Result<(Connection, Arc<Remote>)> {
        self.accept_with(connection, peer, Alpn::None).await
    }

    pub(crate) async fn accept_with(
        &self,
        connection: Connection,
        peer: SocketAddr,
        alpn: Alpn,
    ) -> io::Result<(Connection, Arc<Remote>)> {
        let address = peer.ip().to_canonical();
        let accepted = match (self.count(connection, counted_address(address)), &self.handshake) {
            (Ok(connection), Some(handshake)) => handshake.run(connection, address, alpn).await,
            (counted, _) => counted.map(|connection| (connection, Remote::plaintext(address))),
        };
        // Health checks connect and disconnect without sending anything.
        if let Err(error) = &accepted
            && !matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            )
            && let Some(omitted) = self.log.admit()
        {
            let event = "connection_rejected";
            tracing::warn!(target: "audit", event, %address, %error, omitted, "rejected a connection");
        }
        accepted.map(|(connection, remote)| (connection, Arc::new(remote)))
    }

    fn count(&self, connection: Connection, address: IpAddr) -> io::Result<Connection> {
        let Some(limit) = self.per_address else { return Ok(connection) };
        let mut counts = self.counts.lock().unwrap_or_else(poisoned);
        let open = counts.get(&address).copied().unwrap_or(0);
        if open >= limit {
            let reason = format!("the address already has {open} connections");
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, reason));
        }
        counts.insert(address, open + 1);
        Ok(Counted { counts: Arc::clone(&self.counts), address }.wrap(connection))
    }
}

/// Returns the address for which limits count a client. For IPv6 this is the /64 network, because
/// one machine can use all of its addresses.
#[must_use]
pub fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Counts a connection as open until it is dropped.
struct Counted {
    counts: Counts,
    address: IpAddr,
}

impl Filter for Counted {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        inner.poll_read(context, buffer)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = self.counts.lock().unwrap_or_else(poisoned);
        if let Some(open @ 2..) = counts.remove(&self.address) {
            counts.insert(self.address, open - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_are_limited_per_address() {
        let acceptor = Acceptor::default().with_connections_per_address(2);
        let from =
            |peer: &str| acceptor.accept(Box::new(tokio::io::empty()), peer.parse().unwrap());
        let first = from("10.0.0.1:1").await.unwrap();
        let second = from("[::ffff:10.0.0.1]:2").await.unwrap();
        assert!(from("10.0.0.1:3").await.is_err());
        assert!(from("10.0.0.2:1").await.is_ok());
        drop(first);
        assert!(from("10.0.0.1:3").await.is_ok());
        drop(second);
        assert!(acceptor.counts.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn ipv6_network_counts_as_one_address() {
        let acceptor = Acceptor::default().with_connections_per_address(1);
        let from =
            |peer: &str| acceptor.accept(Box::new(tokio::io::empty()), peer.parse().unwrap());
        let (_open, remote) = from("[2001:db8::1]:1").await.unwrap();
        assert_eq!(remote.address.to_string(), "2001:db8::1");
        assert!(from("[2001:db8::8000:0:0:2]:1").await.is_err());
        assert!(from("[2001:db8:0:1::1]:1").await.is_ok());
    }
}
