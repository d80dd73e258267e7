//! The listener for Azure Service Bus and other clients of AMQP 1.0. It shares the AMQP port.
//!
//! A connection has one task that reads frames, one that writes them, and one for each link. This
//! crate calls AMQP's sessions *channels*, because a session is something else in Service Bus.

mod admin;
mod channel;
mod client;
mod connection;
mod entity;
mod error;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handshake;
mod limits;
mod link;
mod login;
mod management;
mod memory;
mod message;
mod node;
mod outbox;
mod routing;
mod rules;
mod settle;
mod transaction;
mod work;

pub use node::guest;
pub use rules::language::rule_language;
