//! The AMQP 0-9-1 listener, for the clients of RabbitMQ.
//!
//! An AMQP queue is a Duramen queue with a topic of its own. The node that receives a message
//! routes it, and stores it in the topic of each matching queue. An exchange is a queue without
//! topics, whose labels are the bindings.
//!
//! - `format` encodes frames, `message` converts between messages and records, and `labels` and
//!   `binding` define what is stored in the metadata.
//! - `serve` accepts connections. `handshake` opens one, `connection` runs it, `reader` passes its
//!   commands to a task for each `channel`, and `outbox` collects its output.
//! - `queues`, `exchanges`, `publish`, `consumer` and `settle` execute the commands.
//! - `routing` finds the queues of a message, and `meter` charges and paces that work.
//! - `usage` counts consumers and deletes temporary queues, and `removal` confirms every deletion.
//!   `dead_letters` reroutes messages, and `expiry` finds the expired ones.

mod arguments;
mod binding;
mod channel;
mod client;
mod connection;
mod consumer;
mod dead_letters;
mod deliveries;
mod error;
mod exchanges;
mod expiry;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handshake;
mod intake;
mod labels;
mod limits;
mod message;
mod meter;
mod node;
mod outbox;
mod publish;
mod queues;
mod reader;
mod removal;
mod routing;
mod serve;
mod settle;
mod usage;

pub use serve::serve;
