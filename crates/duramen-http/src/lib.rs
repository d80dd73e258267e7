//! The API on a node's HTTP port: the schema registry, in the format of Confluent's REST API.
//!
//! The listener accepts a connection and identifies its caller. [`Api::answer`] then does what all
//! routes share: it rejects requests of foreign web pages, applies the quota, and reads the body.
//! The handlers only translate. The broker authorizes every call.

mod api;
mod call;
mod error;
pub mod limits;
mod origin;
mod registry;

pub use api::{Api, Client};
pub use axum::body::Body;
#[cfg(feature = "fuzz")]
pub use registry::read_schema;
