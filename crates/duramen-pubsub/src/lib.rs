//! The Google Cloud Pub/Sub listener: serves `google.pubsub.v1` over gRPC and REST.
//!
//! A topic is a topic, a subscription is a queue, and a schema is a subject of the registry. Snapshots and
//! the fields without a setting are labels. Background tasks push messages and remove deleted topics.
//! Only the flow control of open streams is kept in memory. `docs/use/pubsub.md` lists the
//! differences from Google's service.

mod acknowledge;
mod call;
mod decode;
mod dialect;
mod error;
mod filter;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod iam;
mod inflate;
mod labels;
mod limits;
mod message;
mod names;
mod page;
mod projects;
mod pull;
mod push;
mod push_config;
mod push_hosts;
mod rest;
mod retired;
mod schemas;
mod seek;
mod serve;
mod settings;
mod snapshots;
mod stream;
mod subscriptions;
mod time;
mod topics;
mod v1;
mod validation;
mod window;

pub use dialect::Labels;
pub use push_hosts::PushHosts;
pub use serve::serve;
