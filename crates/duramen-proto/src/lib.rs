//! The generated gRPC code: the public API ([`v1`]) and the protocol between nodes (`internal`).
//! All messages are documented in `proto/`.
//!
//! The code is committed: run `cargo xtask proto` after a change. The SDK needs only the public
//! messages and clients; the feature `server` adds everything else.
//!
//! One message is handwritten: [`RecordList`]. A record of two bytes on the wire can occupy more
//! than a hundred bytes in memory, so the decoder stops at [`limits::RECORD_ITEMS_MAX`].

pub mod limits;
mod majority;
mod record_list;
mod unary;

pub use record_list::RecordList;

/// The public API, `duramen.v1`.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    unused_qualifications,
    unreachable_pub,
    reason = "generated code"
)]
pub mod v1 {
    include!("generated/duramen.v1.rs");
    #[cfg(feature = "server")]
    include!("generated/duramen.v1.server.rs");

    pub use crate::RecordList;

    /// The encoded file descriptors of the public API, for the reflection service.
    #[cfg(feature = "server")]
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/duramen.v1.bin");

    /// Name of the trailer that carries an encoded [`Error`] when a unary call fails.
    pub const ERROR_TRAILER: &str = "duramen-error-bin";

    /// Name of the header whose value `client` asks for `NOT_LEADER` instead of forwarding.
    pub const ROUTING_HEADER: &str = "duramen-routing";
}

/// The protocol between nodes, `duramen.internal.v1`. Not for clients: it changes with the node's
/// version.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    unused_qualifications,
    unreachable_pub,
    reason = "generated code"
)]
#[cfg(feature = "server")]
pub mod internal {
    include!("generated/duramen.internal.v1.rs");
}
