//! Lets a listener pass connections to another protocol, which their first bytes identify.

use std::sync::Arc;

use duramen_env::{Boxed, Connection};
use tokio::sync::watch;

use crate::remote::Remote;

/// A protocol on the port of another one.
pub trait Guest: Send + Sync {
    /// Whether a connection that starts with these bytes speaks this protocol.
    fn claims(&self, start: [u8; 8]) -> bool;

    /// Serves a connection until it ends, or `stopping` is true.
    fn serve(self: Arc<Self>, opened: Opened, stopping: watch::Receiver<bool>) -> Boxed<'static>;
}

/// An admitted connection whose first bytes were read.
pub struct Opened {
    /// Those bytes.
    pub start: [u8; 8],
    /// The rest.
    pub connection: Connection,
    /// The client.
    pub remote: Arc<Remote>,
}

impl Opened {
    /// Returns the connection as if nothing had been read.
    #[must_use]
    pub fn rewound(self) -> Connection {
        let (input, output) = tokio::io::split(self.connection);
        Box::new(tokio::io::join(
            tokio::io::AsyncReadExt::chain(std::io::Cursor::new(self.start), input),
            output,
        ))
    }
}
