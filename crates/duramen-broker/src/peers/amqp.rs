//! Lets the HTTP listener reach the AMQP listener of this node.

use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_topology::Binding;
use futures::future::BoxFuture;

use super::Peers;
use crate::access::session::Session;

/// A running AMQP listener.
pub trait AmqpListener: fmt::Debug + Send + Sync {
    /// Returns the arguments of a binding as JSON text.
    fn arguments(&self, binding: &Binding) -> String;

    /// Returns the header `amqp-properties` as JSON text, if the record has a valid one.
    fn properties(&self, record: &PlainRecord) -> Option<String>;

    /// Answers a request of RabbitMQ's management API with a status and JSON.
    fn manage(self: Arc<Self>, request: ManagementRequest) -> BoxFuture<'static, (u16, Bytes)>;
}

/// An admitted HTTP request.
#[derive(Debug)]
pub struct ManagementRequest {
    /// Its caller.
    pub session: Session,
    /// Its method.
    pub method: String,
    /// Its path after `/api/`, still percent-encoded.
    pub path: String,
    /// Its query.
    pub query: String,
    /// Its body.
    pub body: Bytes,
}

impl Peers {
    /// Registers the node's AMQP listener, before it accepts a client.
    pub fn set_amqp_listener(&self, listener: Weak<dyn AmqpListener>) {
        self.amqp.get_or_init(|| listener);
    }

    /// Returns that listener while it runs.
    #[must_use]
    pub fn amqp_listener(&self) -> Option<Arc<dyn AmqpListener>> {
        self.amqp.get()?.upgrade()
    }
}
