//! TLS 1.2 and 1.3 for clients and nodes.
//!
//! [`TlsNet`] secures outgoing connections. [`NodeTls`] holds a node's certificates, reloads them,
//! and provides the node's network and the acceptors of its listeners. Nodes never resume sessions,
//! so every connection is verified against the current files.

#[cfg(any(test, feature = "certs"))]
mod authority;
mod client;
#[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only a server authenticates"))]
mod filters;
#[cfg(feature = "server")]
mod node;
mod pem;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod store;
#[cfg(test)]
mod tests;
#[cfg(feature = "server")]
mod trust;

#[cfg(any(test, feature = "certs"))]
pub use authority::{Authority, Issued, Subject};
pub use client::{ClientTls, TlsNet};
#[cfg(feature = "server")]
pub use node::NodeTls;
#[cfg(feature = "server")]
pub use server::Plaintext;
#[cfg(feature = "server")]
pub use store::Advertised;
#[cfg(feature = "server")]
pub use trust::{CA_FILE, CRL_FILE};
