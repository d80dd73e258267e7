//! The Kafka listener: converts messages, calls the broker and maps errors. It contains no business
//! logic.
//!
//! - `format` contains the encoding, `messages` the schemas, and `api` the supported versions.
//! - `serve` accepts connections, `frames` reads requests, and `connection` answers them in order.
//! - `login` authenticates a connection with SASL, and `throttle` applies quotas.
//! - `calls` has a function for each API. `faults` injects faults for tests of clients.
//! - `relay` passes calls about a group to its coordinator.
//! - `share` keeps the members and sessions of share groups, which are queues.
//! - `source` is a client that reads from a Kafka cluster for imports.

#![cfg_attr(
    not(test),
    expect(
        clippy::wildcard_imports,
        reason = "each API has many messages, and no name occurs twice"
    )
)]

mod address;
mod api;
mod calls;
mod connection;
mod consumer;
mod context;
mod election_wait;
mod error;
mod faults;
mod fetch_session;
mod format;
mod frames;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod limits;
mod login;
mod messages;
mod pattern;
mod refusals;
mod relay;
mod serve;
mod settings;
mod share;
mod source;
mod throttle;

pub use context::KafkaOptions;
pub use serve::serve;
pub use source::{KafkaSource, SourceBatches, SourceError, SourceLogin, SourceOffset};
