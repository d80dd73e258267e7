//! The listener for Azure Service Bus and other clients of AMQP 1.0. It shares the AMQP port.
//!
//! A connection has one task that reads frames, one that writes them, and one for each link. This
//! crate calls AMQP's sessions *channels*, because a session is something else in Service Bus.
//!
//! Each layer imports only from itself and from those below it:
//!
//! - `serve` passes a connection to `connection`, also through `websocket`, or to `admin` if it speaks HTTP.
//! - `link`, `management`, `transaction`, `settle` and `routing` execute what clients ask for.
//! - `client` has the state of a connection, with its channels, links and open transactions.
//! - `entity` maps entities to queues and topics, and `language` gives the broker their rules.
//! - `rabbit` reads the addresses of RabbitMQ.
//! - `node` has what all connections share.
//! - `rules`, `message` and `format` know no connection.

mod admin;
mod client;
mod connection;
mod entity;
mod error;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handshake;
mod language;
mod limits;
mod link;
mod login;
mod management;
mod memory;
mod message;
mod node;
mod outbox;
mod rabbit;
mod routing;
mod rules;
mod serve;
mod settle;
mod shown;
mod transaction;
mod websocket;
mod work;

pub use entity::properties::Kind as EntityKind;
pub use language::rule_language;
pub use rules::format::correlated_fields;
pub use serve::guest;
