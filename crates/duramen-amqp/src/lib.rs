//! The AMQP 0-9-1 listener, for the clients of RabbitMQ.
//!
//! An AMQP queue is a Duramen queue with a topic of its own. The node that receives a message
//! routes it, and stores it in the topic of each matching queue. An exclusive queue is in the
//! memory of its connection's node. Exchanges and bindings are in the broker's topology.
//!
//! - `format` encodes frames, `message` converts between messages and records, and `arguments` and
//!   `labels` define what is stored with a queue. `readable` shows stored properties as JSON.
//! - `serve` accepts connections. `handshake` opens one, `connection` runs it, `reader` passes its
//!   commands to a task for each `channel`, and `outbox` collects its output.
//! - `channel` publishes, consumes and runs transactions. `queues`, `streams`, `exchanges` and `settle` execute
//!   the other commands, and `management` the requests of the HTTP API.
//! - `routing` passes messages to the exchanges of the broker, and gives it their [`Format`].
//! - `before_finalize` makes the dead letters that queues do not make below feature level 14.
//! - `node` has the state of the node and of its clients, which these modules share.

mod arguments;
mod before_finalize;
mod channel;
mod connection;
mod creation;
mod deliveries;
mod error;
mod exchanges;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod handshake;
mod hashing;
mod headers;
mod intake;
mod labels;
mod limits;
mod management;
mod message;
mod node;
mod outbox;
mod queues;
mod readable;
mod reader;
mod routing;
mod serve;
mod settle;
mod streams;

pub use node::AmqpOptions;
pub use routing::letters::Format;
pub use serve::serve;
