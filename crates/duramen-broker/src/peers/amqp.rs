//! Lets the listeners for HTTP and AMQP 1.0 reach the AMQP listener of this node, and lets that
//! listener ask those of the other nodes.

use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_topology::Binding;
use duramen_types::{ErrorKind, FeatureLevel, NodeId};
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::Peers;
use crate::access::authorize::Caller;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::{Answer, PeerCall};
use crate::forward::send::send;
use crate::limits;

/// A running AMQP listener.
pub trait AmqpListener: fmt::Debug + Send + Sync {
    /// Returns the arguments of a binding as JSON text.
    fn arguments(&self, binding: &Binding) -> String;

    /// Returns the header `amqp-properties` as JSON text, if the record has a valid one.
    fn properties(&self, record: &PlainRecord) -> Option<String>;

    /// Answers a request of RabbitMQ's management API with a status and JSON.
    fn manage(self: Arc<Self>, request: ManagementRequest) -> BoxFuture<'static, (u16, Bytes)>;

    /// Answers a question of [`Peers::ask_amqp_listener`].
    fn answer_peer(&self, session: &Session, question: &[u8]) -> Bytes;

    /// Routes and stores messages in a virtual host. Returns a result for each.
    fn publish(
        self: Arc<Self>,
        session: Session,
        host: String,
        messages: Vec<Addressed>,
    ) -> BoxFuture<'static, Vec<Publication>>;
}

/// A message of another protocol for an exchange.
#[derive(Debug)]
pub struct Addressed {
    /// The local name of the exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// The message as its protocol would store it.
    pub record: PlainRecord,
    /// Further headers, with their types.
    pub headers: Vec<(String, serde_json::Value)>,
    /// Its priority.
    pub priority: Option<u8>,
    /// Its time to live.
    pub ttl_ms: Option<u32>,
    /// The encoding of its body.
    pub content_encoding: Option<String>,
    /// When its sender has created it.
    pub created_ms: Option<i64>,
    /// Where a reply should go.
    pub reply_to: Option<String>,
}

/// What has become of such a message. A text is the reason of a refusal.
#[derive(Clone, Debug)]
pub enum Publication {
    /// It is in all its queues.
    Stored,
    /// It has no queue.
    Unroutable,
    /// One of its queues is full.
    Full,
    /// Its exchange does not exist.
    Missing(String),
    /// The caller lacks a permission.
    Denied(String),
    /// It may be in some of its queues.
    Failed(ErrorKind, String),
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

    /// Whether another node is connected.
    #[must_use]
    pub fn is_node_up(&self, node: NodeId) -> bool {
        self.gate.local().is_ok_and(|local| local.host.is_node_up(node))
    }

    /// Returns the answer of another node's AMQP listener. There is none if that node lacks the
    /// listener, or below feature level 14.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the node does not answer in time.
    pub async fn ask_amqp_listener(
        &self,
        session: &Session,
        node: NodeId,
        question: Bytes,
    ) -> Result<Option<Bytes>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        if local.metadata().level() < FeatureLevel::FOURTEEN {
            return Ok(None);
        }
        let asking = send(local, node, PeerCall::Amqp(Box::new(session.origin()), question));
        let answer = timeout(limits::APPLIED_WAIT, asking).await;
        match answer.map_err(|_| BrokerError::UnknownOutcome)?? {
            Answer::Relayed(bytes) => Ok(Some(bytes)),
            Answer::Received => Ok(None),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }

    /// Executes [`PeerCall::Amqp`].
    pub(crate) fn answer_amqp(&self, caller: Caller, question: &[u8]) -> Answer {
        let Some(listener) = self.amqp_listener() else { return Answer::Received };
        Answer::Relayed(listener.answer_peer(&self.gate.session(caller), question))
    }
}
