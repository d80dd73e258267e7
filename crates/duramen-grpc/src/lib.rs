//! The gRPC listener: converts messages, calls the broker and maps errors. It contains no business
//! logic.
//!
//! Reflection and health checks are enabled. The broker authorizes every call in a single place.

mod admin;
mod anywhere;
mod append;
mod backup;
mod balance;
mod consume;
mod discovery;
mod error;
mod faults;
mod fetch;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod gate;
mod group;
mod handler;
mod limits;
mod pacing;
mod produce;
mod publish;
mod queue;
mod report;
mod security;
mod serve;
mod service;
mod session;
mod shared_fetch;
mod transaction;
mod translate;

pub use serve::{GrpcOptions, serve, serve_with};
