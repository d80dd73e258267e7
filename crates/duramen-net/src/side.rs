//! Tells the clients of a node's internal listener from those of its external one. One loop accepts
//! the connections of both, so that they share all limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use duramen_env::{Connection, Listener};

tokio::task_local! {
    static OF_CALL: Side;
}

/// The listener to which a client has connected. It decides which addresses the client receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Side {
    /// The listener for the nodes' own network.
    #[default]
    Internal,
    /// The listener for another network.
    External,
}

impl Side {
    /// Returns the side of the gRPC call that the current task serves.
    #[must_use]
    pub fn of_call() -> Self {
        OF_CALL.try_with(|side| *side).unwrap_or_default()
    }

    /// Runs work of a gRPC call. A task that a call starts needs this if it returns addresses.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        OF_CALL.scope(self, work)
    }

    /// Chooses one of a node's addresses: the internal one if the external one is empty.
    #[must_use]
    pub const fn address<'a>(self, internal: &'a str, external: &'a str) -> &'a str {
        match self {
            Self::External if !external.is_empty() => external,
            _ => internal,
        }
    }
}

/// The listeners of one protocol.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// The listener for the nodes' own network.
    pub(crate) internal: Arc<dyn Listener>,
    /// The listener for another network, if any.
    pub(crate) external: Option<Arc<dyn Listener>>,
}

impl Listeners {
    /// Waits for the next connection of either listener. Cancel-safe.
    pub(crate) async fn accept(&self) -> io::Result<(Connection, SocketAddr, Side)> {
        let (accepted, side) = match &self.external {
            None => (self.internal.accept().await, Side::Internal),
            Some(external) => tokio::select! {
                accepted = self.internal.accept() => (accepted, Side::Internal),
                accepted = external.accept() => (accepted, Side::External),
            },
        };
        accepted.map(|(connection, peer)| (connection, peer, side))
    }
}
