//! Carries a listener's question to the same listener on another node, together with its caller.
//!
//! The broker does not look into questions. The listener that answers calls its own broker with
//! that caller, so every operation is authorized where it is executed.

use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_types::{FeatureLevel, NodeId};
use futures::future::BoxFuture;

use super::Peers;
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::{Answer, Failure, PeerCall};
use crate::forward::send::send;
use crate::limits;

/// Answers the questions of [`Peers::relay`].
pub trait Relay: fmt::Debug + Send + Sync {
    /// Returns the encoded answer or error. The future is dropped if the asking node gives up.
    fn answer(&self, session: Session, question: Bytes) -> BoxFuture<'_, Bytes>;
}

impl Peers {
    /// Sets the receiver of questions from other nodes. Call this once, before [`crate::Broker::run`].
    pub fn set_relay(&self, relay: Arc<dyn Relay>) {
        self.relay.get_or_init(|| relay);
    }

    /// Answers the question of another node.
    pub(crate) async fn answer_relayed(
        &self,
        caller: Caller,
        question: Bytes,
    ) -> Result<Answer, Failure> {
        self.answer_with(self.relay.get().cloned(), caller, question).await
    }

    /// The relay is `None` while its listener does not run.
    async fn answer_with(
        &self,
        relay: Option<Arc<dyn Relay>>,
        caller: Caller,
        question: Bytes,
    ) -> Result<Answer, Failure> {
        let relay = relay.ok_or(Failure::NotLeader(None))?;
        Ok(Answer::Relayed(relay.answer(self.gate.session(caller), question).await))
    }

    /// Returns the id of this node, and those of all nodes.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the caller has no identity or the node is not ready.
    pub fn node_ids(&self, session: &Session) -> Result<(NodeId, Vec<NodeId>), BrokerError> {
        let local = self.gate.admit_user(session)?;
        let all = local.metadata().state().nodes().map(|node| node.id).collect();
        Ok((local.host.identity().node, all))
    }

    /// Sends a question to the [`Relay`] of another node, once.
    ///
    /// # Errors
    /// [`BrokerError::NoLeader`] if the node was not reached, and [`BrokerError::UnknownOutcome`]
    /// if it did not answer.
    #[boxed]
    pub async fn relay(
        &self,
        session: &Session,
        node: NodeId,
        question: Bytes,
    ) -> Result<Bytes, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.metadata().state().require(FeatureLevel::SIX)?;
        if !local.host.is_node_up(node) {
            return Err(BrokerError::NoLeader);
        }
        let call = PeerCall::Relay(Box::new(session.origin()), question);
        match send(local, node, call).await? {
            Answer::Relayed(answer) => Ok(answer),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}

impl Peers {
    /// Sets the receiver of the questions of [`Self::relay_grpc`].
    pub fn set_grpc_relay(&self, relay: Weak<dyn Relay>) {
        self.grpc.get_or_init(|| relay);
    }

    pub(crate) async fn answer_grpc(
        &self,
        caller: Caller,
        question: Bytes,
    ) -> Result<Answer, Failure> {
        self.answer_with(self.grpc.get().and_then(Weak::upgrade), caller, question).await
    }

    /// Like [`Self::relay`], for the gRPC listener. Its answers may take long, so the call ends when
    /// the other node falls silent.
    ///
    /// # Errors
    /// The same as [`Self::relay`].
    #[boxed]
    pub async fn relay_grpc(
        &self,
        session: &Session,
        node: NodeId,
        question: Bytes,
    ) -> Result<Bytes, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.metadata().state().require(FeatureLevel::ELEVEN)?;
        ask_until_silent(local, node, PeerCall::Grpc(Box::new(session.origin()), question)).await
    }

    /// Sets the receiver of the questions of [`Self::relay_kafka`].
    pub fn set_kafka_relay(&self, relay: Weak<dyn Relay>) {
        self.kafka.get_or_init(|| relay);
    }

    pub(crate) async fn answer_kafka(
        &self,
        caller: Caller,
        question: Bytes,
    ) -> Result<Answer, Failure> {
        self.answer_with(self.kafka.get().and_then(Weak::upgrade), caller, question).await
    }

    /// Like [`Self::relay_grpc`], for the Kafka listener. It also gives up once the node is frozen.
    ///
    /// # Errors
    /// The same as [`Self::relay`].
    #[boxed]
    pub async fn relay_kafka(
        &self,
        session: &Session,
        node: NodeId,
        question: Bytes,
    ) -> Result<Bytes, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.metadata().state().require(FeatureLevel::FOURTEEN)?;
        let call = PeerCall::Kafka(Box::new(session.origin()), question);
        tokio::select! {
            biased;
            answer = ask_until_silent(local, node, call) => answer,
            () = local.host.until_frozen(node) => Err(BrokerError::UnknownOutcome),
        }
    }
}

/// Sends a question once, and waits for the answer unless the other node falls silent.
async fn ask_until_silent(
    local: &ServingNode,
    node: NodeId,
    call: PeerCall,
) -> Result<Bytes, BrokerError> {
    if !local.host.is_node_up(node) {
        return Err(BrokerError::NoLeader);
    }
    let silent = async {
        while local.host.is_node_up(node) {
            tokio::time::sleep(limits::WAIT_SLICE).await;
        }
    };
    let answer = tokio::select! {
        biased;
        answer = send(local, node, call) => answer?,
        () = silent => return Err(BrokerError::UnknownOutcome),
    };
    match answer {
        Answer::Relayed(answer) => Ok(answer),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
}
