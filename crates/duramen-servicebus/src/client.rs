//! What the links of one connection share.

pub(crate) mod channel;
pub(crate) mod link;
pub(crate) mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use duramen_broker::{OutputTopic, Receipt, Session};
use duramen_env::panics::lock;
use duramen_net::{Account, Charge, Remote};
use duramen_queue::{DeliveryId, Outcome, SessionLock};
use duramen_types::Timestamp;
use tokio::time::{Instant, sleep};

use self::link::Link;
use self::transactions::Transactions;
use crate::error::Failure;
use crate::limits;
use crate::login::Logins;
use crate::node::Node;
use crate::outbox::Outbox;

pub(crate) struct Client {
    pub(crate) node: Arc<Node>,
    pub(crate) remote: Arc<Remote>,
    /// The virtual host of RabbitMQ's addresses.
    pub(crate) host: String,
    pub(crate) outbox: Outbox,
    pub(crate) frame_bytes: usize,
    /// The memory of what the client sends.
    pub(crate) requests: Account,
    /// The memory of its open transactions. The reader must not wait for that, because only a later
    /// frame frees it.
    pub(crate) enlisted: Account,
    /// The memory of its decoded requests.
    pub(crate) decoded: Account,
    /// The memory of the short replies that wait for credit, which `responses` does not count.
    pub(crate) replies: Account,
    /// Held while a request is decoded, or waits for the memory of its values.
    pub(crate) decoding: tokio::sync::Mutex<()>,
    /// Held while messages are routed.
    pub(crate) routing: tokio::sync::Mutex<()>,
    /// All memory that it has taken before its login.
    stranger_bytes: AtomicUsize,
    /// The memory of what it receives.
    pub(crate) responses: Account,
    pub(crate) logins: Mutex<Logins>,
    /// Whether it has sent a token, as only the clients of Service Bus do.
    pub(crate) has_sent_token: AtomicBool,
    /// The links for the replies to requests, the newest last.
    pub(crate) reply_links: Mutex<Vec<Weak<Link>>>,
    /// By their channel and delivery id, with the client's handle of their link.
    pub(crate) unsettled: Mutex<BTreeMap<(u16, u32), (u32, Receipt)>>,
    /// The sessions of its receivers, by their queue and name.
    pub(crate) sessions: Mutex<BTreeMap<(String, Vec<u8>), Held>>,
    /// Orders the states that it stores.
    pub(crate) next_state: AtomicU64,
    pub(crate) transactions: Mutex<Transactions>,
}

pub(crate) type Verdict = Outcome<OutputTopic>;

/// A session that a receiver has locked.
pub(crate) struct Held {
    pub(crate) lock: SessionLock,
    /// The deliveries that the client has got, until the leader has their outcomes.
    pub(crate) open: BTreeSet<DeliveryId>,
}

impl Client {
    pub(crate) fn new(node: Arc<Node>, remote: Arc<Remote>, host: &str, frame_bytes: u32) -> Self {
        let memory = node.broker.client_memory();
        let frame_bytes = frame_bytes.max(limits::FRAME_BYTES_MIN) as usize;
        Self {
            decoded: Account::open(memory),
            replies: Account::open(memory),
            decoding: tokio::sync::Mutex::default(),
            routing: tokio::sync::Mutex::default(),
            stranger_bytes: AtomicUsize::new(0),
            requests: Account::open(memory),
            enlisted: Account::open(memory),
            responses: Account::open(memory),
            node,
            remote,
            host: host[..host.floor_char_boundary(limits::ADDRESS_BYTES_MAX)].to_owned(),
            outbox: Outbox::new(frame_bytes),
            frame_bytes: frame_bytes.min(limits::FRAME_BYTES_MAX as usize),
            logins: Mutex::default(),
            has_sent_token: AtomicBool::new(false),
            reply_links: Mutex::default(),
            unsettled: Mutex::default(),
            sessions: Mutex::default(),
            next_state: AtomicU64::new(1),
            transactions: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.node.broker.now()
    }

    /// Returns the session for one call about an entity.
    pub(crate) fn session(&self, path: &str) -> Result<Session, Failure> {
        lock(&self.logins).session(path, self.node.env.clock.now())
    }

    /// Whether it has no login.
    pub(crate) fn is_stranger(&self) -> bool {
        lock(&self.logins).is_empty()
    }

    /// Fails if a client without a login would take memory that users need.
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), Failure> {
        if !self.is_stranger() {
            return Ok(());
        }
        let taken = self.stranger_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if taken > limits::LOGIN_BYTES && !self.node.broker.client_memory().has_room_to_wait(bytes)
        {
            return Err(Failure::no_memory());
        }
        Ok(())
    }

    /// Changes the size of a charge, and waits for a limited time if there is no room.
    pub(crate) async fn reserve(&self, charge: &mut Charge, bytes: usize) -> Result<(), Failure> {
        let mut deadline = None;
        while !charge.resize(bytes) {
            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + limits::PATIENCE)
            {
                return Err(Failure::no_memory());
            }
            self.requests.note_waiting();
            sleep(limits::RETRY_PAUSE / 10).await;
        }
        Ok(())
    }
}
