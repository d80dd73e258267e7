//! HTTP/2 transport for the generated gRPC code, over the network interface of `duramen-env`.
//!
//! [`Channel`] is the client side: a connection that reconnects automatically, for use with any
//! generated client. [`serve`] is the server side. Both allow large frames, because with HTTP/2's
//! default of 16 KiB the framing costs more than copying the payload.
//!
//! Servers also get a server and a client of HTTP/1, and a reader of XML.

#[cfg(feature = "server")]
mod acceptor;
mod channel;
mod filtered;
#[cfg(feature = "tls")]
mod flag;
pub mod grpc;
#[cfg(feature = "server")]
pub mod http1;
#[cfg(feature = "server")]
pub mod http_client;
#[cfg(feature = "server")]
mod incoming;
mod keepalive;
pub mod limits;
#[cfg(feature = "server")]
mod log_limit;
#[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only a server counts calls"))]
mod memory;
#[cfg(feature = "server")]
mod places;
#[cfg(feature = "server")]
mod remote;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod shared_port;
#[cfg(feature = "server")]
mod side;
#[cfg(feature = "tls")]
pub mod tls;
mod tls_error;
#[cfg(feature = "server")]
pub mod xml;

#[cfg(feature = "server")]
pub use acceptor::{Acceptor, Alpn, Handshake, counted_address};
pub use channel::{Channel, ChannelError};
#[cfg(feature = "server")]
pub use incoming::{Admission, Admitted, Incoming};
#[cfg(feature = "server")]
pub use log_limit::LogLimit;
pub use memory::{Account, Charge, ClientMemory, MemoryLimits, OpenCall, charged};
#[cfg(feature = "server")]
pub use places::{Occupant, Place, Places, Share};
#[cfg(feature = "server")]
pub use remote::{Certificate, Remote};
#[cfg(feature = "server")]
pub use server::{ServerOptions, serve};
#[cfg(feature = "server")]
pub use shared_port::{Guest, Opened};
#[cfg(feature = "server")]
pub use side::Side;
pub use tls_error::TlsError;
