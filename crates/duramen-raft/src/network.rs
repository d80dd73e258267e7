//! Connects replicas: implements openraft's network traits on top of the connections between nodes.
//!
//! Each node has three connections to every other node. The *urgent* one is for beats, votes, heartbeats,
//! transfers and snapshots. The *bulk* one is for entries, so that many entries cannot delay a
//! vote. All partitions take turns on it, and the third is a bulk one for the metadata. When a connection is
//! lost or makes no progress, requests in flight fail. Replicas
//! that lost acknowledged entries are detected here, and their responses are ignored.

mod acknowledged;
mod append_stream;
mod backlog;
mod client;
mod commits;
pub(crate) mod feed;
mod handshake;
mod link;
mod links;
pub(crate) mod receiver;
pub(crate) mod service;
mod window;

pub(crate) use acknowledged::Acknowledged;
pub use acknowledged::Loss;
pub(crate) use client::{GroupNetworkFactory, Members};
pub use handshake::NodeIdentity;
pub(crate) use links::Links;
