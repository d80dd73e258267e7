//! Lets other nodes and the HTTP listener reach the AMQP listener of this node.

use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_record::PlainRecord;
use duramen_topology::Binding;
use duramen_types::{FeatureLevel, NodeId, QueueId};
use futures::future::BoxFuture;

use super::Housekeeping;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::{Answer, PeerCall};
use crate::forward::send::send;
use crate::forward::values::Consumers;
use crate::limits;

/// A running AMQP listener.
pub trait AmqpListener: fmt::Debug + Send + Sync {
    /// Returns its consumers of a queue.
    fn consumers(&self, queue: QueueId) -> Consumers;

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

impl Housekeeping {
    /// Registers the node's AMQP listener, before it accepts a client.
    pub fn set_amqp_listener(&self, listener: Weak<dyn AmqpListener>) {
        self.amqp.get_or_init(|| listener);
    }

    /// Returns that listener while it runs.
    #[must_use]
    pub fn amqp_listener(&self) -> Option<Arc<dyn AmqpListener>> {
        self.amqp.get()?.upgrade()
    }

    pub(crate) fn own_consumers(&self, queues: &[QueueId]) -> Vec<Consumers> {
        let listener = self.amqp_listener();
        queues
            .iter()
            .map(|id| listener.as_ref().map(|it| it.consumers(*id)).unwrap_or_default())
            .collect()
    }

    /// Asks another node for its AMQP consumers of each of some queues.
    ///
    /// # Errors
    /// [`BrokerError`] if it does not answer soon.
    #[boxed]
    pub async fn consumers_at(
        &self,
        node: NodeId,
        queues: Vec<QueueId>,
    ) -> Result<Vec<Consumers>, BrokerError> {
        let local = self.gate.local()?;
        local.metadata().state().require(FeatureLevel::NINE)?;
        if !local.host.is_node_up(node) {
            return Err(BrokerError::NoLeader);
        }
        let asking = tokio::time::timeout(
            limits::APPLIED_WAIT,
            send(local, node, PeerCall::Consumers(queues)),
        );
        match asking.await.map_err(|_| BrokerError::UnknownOutcome)?? {
            Answer::Consumers(counts) => Ok(counts),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}
