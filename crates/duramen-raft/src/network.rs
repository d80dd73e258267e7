//! Connects replicas: implements openraft's network traits on top of the connections between nodes.
//!
//! Each node has two connections to every other node. The *urgent* one is for beats, votes, heartbeats,
//! transfers and snapshots. The *bulk* one is for entries, so that many entries cannot delay a
//! vote. All groups share these connections. When a connection is lost, requests in flight fail. An
//! append stream ends when there are no more responses, because openraft sets no timeout. Replicas
//! that lost acknowledged entries are detected here, and their responses are ignored.

mod acknowledged;
mod append_stream;
mod client;
mod commits;
mod handshake;
mod link;
mod links;
pub(crate) mod receiver;
pub(crate) mod service;

pub(crate) use acknowledged::Acknowledged;
pub use acknowledged::Loss;
pub(crate) use client::{GroupNetworkFactory, Members};
pub use handshake::NodeIdentity;
pub(crate) use links::Links;
