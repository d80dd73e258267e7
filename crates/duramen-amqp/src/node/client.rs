//! What the channels of one connection share.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amq_protocol::protocol::AMQPClass;
use amq_protocol::protocol::connection::{AMQPMethod as Method, Blocked, Unblocked};
use duramen_broker::{Operation, Resource, SelfMetered, Session};
use duramen_env::panics::lock;
use duramen_net::Account;
use duramen_topology::names;
use tokio::sync::{Semaphore, watch};

use super::Node;
use super::running::{ConsumerDetails, Listed, OpenChannel};
use crate::error::Failure;
use crate::format::short;
use crate::labels::Holder;
use crate::limits;
use crate::outbox::Outbox;

/// The result of a handshake.
#[derive(Debug)]
pub(crate) struct Agreement {
    pub(crate) session: Session,
    pub(crate) frame_bytes: u32,
    pub(crate) heartbeat: Option<Duration>,
    pub(crate) host: String,
    pub(crate) peer: Peer,
}

/// What a client has said about itself.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub(crate) address: Option<SocketAddr>,
    /// The name that it has given to its connection.
    pub(crate) name: Option<String>,
    /// Whether it understands `basic.cancel` from the node.
    pub(crate) accepts_cancel: bool,
    /// Whether it understands `connection.blocked`.
    pub(crate) accepts_blocked: bool,
}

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
    /// `connection.update-secret` replaces it.
    pub(crate) login: watch::Sender<SelfMetered>,
    /// The virtual host.
    pub(crate) host: String,
    /// Identifies the connection in the cluster.
    pub(crate) owner: Holder,
    pub(crate) outbox: Outbox,
    /// The memory of deliveries that are not sent yet.
    pub(crate) account: Account,
    pub(crate) peer: Peer,
    /// The channels whose messages wait for space.
    blocked: Mutex<usize>,
    /// One permit for each further consumer.
    pub(crate) consumers: Arc<Semaphore>,
    pub(crate) listed_consumers: Listed<ConsumerDetails>,
    pub(crate) listed_channels: Listed<Arc<dyn OpenChannel>>,
    /// Whether the connection has tried to declare an exclusive queue.
    pub(crate) may_own_queues: AtomicBool,
    pub(crate) phase: watch::Sender<Phase>,
}

impl Client {
    pub(crate) fn new(node: Arc<Node>, agreement: Agreement) -> Self {
        Self {
            // A message counts with all its copies, and a client is delayed but never rejected.
            login: watch::Sender::new(agreement.session.self_metered()),
            host: agreement.host,
            owner: Holder {
                node: node.broker.peers().node_id(),
                connection: node.env.random.next_u64(),
            },
            outbox: Outbox::new(agreement.frame_bytes),
            account: Account::open(node.broker.client_memory()),
            peer: agreement.peer,
            blocked: Mutex::default(),
            consumers: Arc::new(Semaphore::new(limits::CONSUMERS_MAX)),
            listed_consumers: Listed::new(),
            listed_channels: Listed::new(),
            may_own_queues: AtomicBool::new(false),
            phase: watch::Sender::new(Phase::Open),
            node,
        }
    }

    /// Returns a client for a call of another protocol.
    pub(crate) fn without_connection(node: Arc<Node>, session: Session, host: String) -> Self {
        let frame_bytes = limits::FRAME_BYTES_MAX;
        Self::new(
            node,
            Agreement { session, frame_bytes, heartbeat: None, host, peer: Peer::default() },
        )
    }

    pub(crate) fn session(&self) -> SelfMetered {
        self.login.borrow().clone()
    }

    /// Waits until the current login has lost its identity or a permission.
    pub(crate) async fn logged_out(&self) -> Failure {
        let mut logins = self.login.subscribe();
        loop {
            let session = logins.borrow_and_update().clone();
            tokio::select! {
                biased;
                _ = logins.changed() => {}
                error = session.ended() => return error.into(),
            }
        }
    }

    /// Returns the full name of a queue or an exchange.
    pub(crate) fn full<'a>(&self, name: &'a str) -> Cow<'a, str> {
        names::full(&self.host, name)
    }

    /// Tells the client that its messages wait for space, until the result is dropped.
    pub(crate) fn block(&self) -> impl Drop + Send + Sync {
        struct Blocking<'a>(&'a Client);
        impl Drop for Blocking<'_> {
            fn drop(&mut self) {
                self.0.count_blocked(-1, Method::Unblocked(Unblocked {}));
            }
        }
        self.count_blocked(
            1,
            Method::Blocked(Blocked { reason: short("low on disk space or memory") }),
        );
        Blocking(self)
    }

    fn count_blocked(&self, change: isize, notice: Method) {
        let mut blocked = lock(&self.blocked);
        let before = *blocked;
        *blocked = before.saturating_add_signed(change);
        if self.peer.accepts_blocked && before.min(*blocked) == 0 {
            self.outbox.send(0, &AMQPClass::Connection(notice));
        }
    }

    /// Authorizes an operation on a Duramen queue.
    pub(crate) fn authorize(&self, operation: Operation, queue: &str) -> Result<(), Failure> {
        Ok(self.session().authorize(operation, Resource::Queue(queue))?)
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
