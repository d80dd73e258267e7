//! Connects a listener with the other listeners of this node, and with its peers on other nodes.

pub(crate) mod amqp;
pub(crate) mod relay;

use std::sync::{Arc, OnceLock, Weak};

use duramen_types::NodeId;

use self::amqp::AmqpListener;
use self::relay::Relay;
use crate::access::gate::Gate;

/// The listeners that others can reach.
#[derive(Debug)]
pub struct Peers {
    gate: Arc<Gate>,
    relay: OnceLock<Arc<dyn Relay>>,
    grpc: OnceLock<Weak<dyn Relay>>,
    kafka: OnceLock<Weak<dyn Relay>>,
    amqp: OnceLock<Weak<dyn AmqpListener>>,
}

impl Peers {
    pub(crate) const fn new(gate: Arc<Gate>) -> Self {
        Self {
            gate,
            relay: OnceLock::new(),
            grpc: OnceLock::new(),
            kafka: OnceLock::new(),
            amqp: OnceLock::new(),
        }
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.gate.options.id
    }

    /// Whether this node has announced its stop. It still serves calls while it hands over its work.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.gate.local().is_ok_and(|local| local.host.is_stopping(self.gate.options.id))
    }
}
