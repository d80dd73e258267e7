//! The APIs on a node's HTTP port: the schema registry in the format of Confluent's REST API
//! ([`Api`]), and the web console with its JSON API under `/v1` ([`Console`]).
//!
//! The listener accepts a connection and identifies its caller. Each API then does what all its
//! routes share: it rejects requests of foreign web pages, applies the quota, and reads the body.
//! The handlers only translate. The broker authorizes every call.

mod api;
mod call;
mod console;
mod error;
mod files;
pub mod limits;
mod listener;
mod management;
mod origin;
mod registry;
mod v1;

pub use api::{Api, Client};
pub use axum::body::Body;
pub use console::{Console, ConsoleOptions, HttpAccess};
pub use listener::{OpenedBroker, Pages, serve};
#[cfg(feature = "fuzz")]
pub use registry::read_schema;
#[cfg(feature = "fuzz")]
pub use v1::read_search;
