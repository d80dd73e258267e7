//! What the channels of one connection share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use duramen_broker::{Operation, Resource, SelfMetered};
use duramen_net::Account;
use tokio::sync::{Semaphore, watch};

use crate::error::Failure;
use crate::handshake::Agreement;
use crate::labels::Owner;
use crate::limits;
use crate::node::Node;
use crate::outbox::Outbox;

/// The state of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Open,
    /// Consumers stop. The channels still execute the commands that the client has sent.
    Closing,
    /// A channel has an error that closes the connection.
    Failed(Failure),
}

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) node: Arc<Node>,
    pub(crate) session: SelfMetered,
    /// Identifies the connection in the cluster.
    pub(crate) owner: Owner,
    pub(crate) outbox: Outbox,
    /// The memory of deliveries that are not sent yet.
    pub(crate) account: Account,
    /// Whether the client understands `basic.cancel` from the node.
    pub(crate) accepts_cancel: bool,
    /// One permit for each further consumer.
    pub(crate) consumers: Arc<Semaphore>,
    /// Whether the connection has tried to declare an exclusive queue.
    pub(crate) may_own_queues: AtomicBool,
    pub(crate) phase: watch::Sender<Phase>,
}

impl Client {
    pub(crate) fn new(node: Arc<Node>, agreement: Agreement) -> Self {
        Self {
            // A message counts with all its copies, and a client is delayed but never rejected.
            session: agreement.session.self_metered(),
            owner: Owner {
                node: node.broker.housekeeping().node_id(),
                connection: node.env.random.next_u64(),
            },
            outbox: Outbox::new(agreement.frame_bytes),
            account: Account::open(node.broker.client_memory()),
            accepts_cancel: agreement.accepts_cancel,
            consumers: Arc::new(Semaphore::new(limits::CONSUMERS_MAX)),
            may_own_queues: AtomicBool::new(false),
            phase: watch::Sender::new(Phase::Open),
            node,
        }
    }

    /// Authorizes an operation on a Duramen queue.
    pub(crate) fn authorize(&self, operation: Operation, queue: &str) -> Result<(), Failure> {
        Ok(self.session.authorize(operation, Resource::Queue(queue))?)
    }

    /// Closes the connection. Only the first failure is sent to the client.
    pub(crate) fn fail(&self, failure: Failure) {
        self.phase.send_modify(|phase| {
            if !matches!(phase, Phase::Failed(_)) {
                *phase = Phase::Failed(failure);
            }
        });
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        match &*self.phase.borrow() {
            Phase::Failed(failure) => Some(failure.clone()),
            Phase::Open | Phase::Closing => None,
        }
    }

    /// Waits until the client has read enough of its output, or the connection has failed.
    pub(crate) async fn room(&self) {
        let mut phase = self.phase.subscribe();
        tokio::select! {
            biased;
            () = self.outbox.room() => {}
            _ = phase.wait_for(|phase| matches!(phase, Phase::Failed(_))) => {}
        }
    }

    /// Waits until the connection begins to close.
    pub(crate) async fn closing(&self) {
        drop(self.phase.subscribe().wait_for(|phase| *phase != Phase::Open).await);
    }
}
