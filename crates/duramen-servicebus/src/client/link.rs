//! A link: its attachment, its credit and its end.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use duramen_broker::Receipt;
use duramen_env::panics::lock;
use fe2o3_amqp_types::definitions::{Fields, Handle, ReceiverSettleMode, Role};
use fe2o3_amqp_types::messaging::{FilterSet, Source, Target, TargetArchetype};
use fe2o3_amqp_types::performatives::{Attach, Detach};
use fe2o3_amqp_types::transaction::{Coordinator, TxnCapability};
use serde_amqp::primitives::Array;
use tokio::sync::watch;

use super::Client;
use super::channel::{Channel, LinkFlow};
use crate::entity::path_of;
use crate::error::{Condition, Failure};
use crate::format::as_text;
use crate::limits;
use crate::rabbit::Address;

/// With this, a sender names its destination. Its address is then the entity of its transactions.
const DESTINATION: &str = "com.microsoft:transfer-destination-address";

pub(crate) struct Link {
    pub(crate) channel: Arc<Channel>,
    handle: u32,
    /// The client's handle.
    pub(crate) their_handle: u32,
    /// The entity or service at our end.
    pub(crate) path: String,
    /// Set if that is an exchange or a queue of RabbitMQ.
    pub(crate) rabbit: Option<Address>,
    /// The address at the client's end.
    pub(crate) their_address: Option<String>,
    /// Our `attach`, until it is sent.
    pub(crate) answer: Mutex<Option<Attach>>,
    pub(crate) credit: watch::Sender<Credit>,
    /// Set when the client has left the link.
    pub(crate) left: watch::Sender<Option<Leaving>>,
    /// The deliveries that the client had not settled when it left.
    pub(crate) abandoned: Mutex<Vec<Receipt>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Credit {
    /// The number of deliveries so far.
    pub(crate) count: u32,
    pub(crate) left: u32,
    /// Whether the client wants to hear when there are no more messages.
    pub(crate) drain: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Leaving {
    Detach {
        closed: bool,
    },
    /// The channel or the connection has ended.
    Silently,
}

impl Link {
    pub(crate) fn new(channel: &Arc<Channel>, theirs: &Attach) -> Result<Self, Failure> {
        let source = theirs.source.as_ref().and_then(|it| it.address.clone());
        let target = match theirs.target.as_deref() {
            Some(TargetArchetype::Target(it)) => it.address.clone(),
            _ => None,
        };
        let destination = theirs.properties.as_ref().and_then(|it| as_text(it.get(DESTINATION)?));
        if [source.as_deref(), target.as_deref(), destination, Some(&theirs.name)]
            .iter()
            .flatten()
            .any(|it| it.len() > limits::ADDRESS_BYTES_MAX)
        {
            return Err(Condition::Limit.because("the name or an address of a link is too long"));
        }
        let handle = channel
            .take_handle()
            .ok_or_else(|| Condition::Limit.because("the channel has too many links"))?;
        let answer = answer(theirs, handle, source.clone(), target.clone());
        let (ours, their_address, count) = match theirs.role {
            Role::Sender => (
                destination.map(str::to_owned).or(target),
                source,
                theirs.initial_delivery_count.unwrap_or(0),
            ),
            Role::Receiver => (source, target, 0),
        };
        let client = &channel.client;
        let is_service_bus = client.has_sent_token.load(Ordering::Relaxed);
        let rabbit_address = |it| client.node.rabbit_address(it, &client.host, is_service_bus);
        Ok(Self {
            channel: Arc::clone(channel),
            handle,
            their_handle: theirs.handle.0,
            rabbit: ours.as_deref().and_then(rabbit_address),
            path: path_of(&ours.unwrap_or_default()),
            their_address,
            answer: Mutex::new(Some(answer)),
            credit: watch::Sender::new(Credit { count, ..Credit::default() }),
            left: watch::Sender::new(None),
            abandoned: Mutex::default(),
        })
    }

    pub(crate) fn client(&self) -> &Client {
        &self.channel.client
    }

    pub(crate) fn accept(&self) {
        self.accept_with(None, None);
    }

    pub(crate) fn accept_with(&self, filter: Option<FilterSet>, properties: Option<Fields>) {
        let mut answer = lock(&self.answer);
        let Some(ours) = answer.take() else { return };
        let source = ours.source.map(|it| Box::new(Source { filter, ..*it }));
        self.channel.send(&Attach { source, properties, ..ours });
    }

    /// Ends our side. A link that was not accepted is refused, by an `attach` without ends.
    pub(crate) fn end(&self, failure: Option<Failure>) {
        let closed = match *self.left.borrow() {
            Some(Leaving::Silently) => return,
            Some(Leaving::Detach { closed }) => closed,
            None => true,
        };
        if let Some(ours) = lock(&self.answer).take() {
            self.channel.send(&Attach { source: None, target: None, ..ours });
        }
        self.channel.send(&Detach {
            handle: Handle(self.handle),
            closed,
            error: failure.map(|it| it.to_wire()),
        });
        self.left.send_replace(Some(Leaving::Silently));
        self.channel.free_handle(self.handle);
    }

    pub(crate) fn has_left(&self) -> bool {
        self.left.borrow().is_some()
    }

    /// Runs work that can be cancelled, until the client leaves.
    pub(crate) async fn unless_left<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut left = self.left.subscribe();
        tokio::select! {
            biased;
            _ = left.wait_for(Option::is_some) => None,
            done = work => Some(done),
        }
    }

    pub(crate) async fn wait_for(&self, is_ready: impl Fn(&Credit) -> bool) -> Credit {
        self.credit.subscribe().wait_for(is_ready).await.map(|it| *it).unwrap_or_default()
    }

    /// Counts a delivery. Returns `false` if there is no credit.
    fn use_credit(&self) -> bool {
        let mut has_some = false;
        self.credit.send_if_modified(|it| {
            has_some = it.left > 0;
            (it.count, it.left) =
                (it.count.wrapping_add(has_some.into()), it.left.saturating_sub(1));
            false
        });
        has_some
    }

    /// Changes the credit, and tells the client if the change returns `true`.
    fn announce(&self, drain: bool, change: impl FnOnce(&mut Credit) -> bool) {
        self.credit.send_modify(|it| {
            if change(it) && !self.has_left() {
                self.channel.flow(Some(LinkFlow {
                    handle: self.handle,
                    count: it.count,
                    credit: it.left,
                    drain,
                }));
            }
        });
    }

    /// Uses up the credit of a client that has asked for that, unless it has changed its mind since.
    pub(crate) fn drain(&self, asked: Credit) {
        self.announce(true, |it| {
            let is_current = *it == asked;
            if is_current {
                *it = Credit { count: it.count.wrapping_add(it.left), left: 0, drain: false };
            }
            is_current
        });
    }

    pub(crate) fn grant(&self, left: impl FnOnce(u32) -> u32) {
        self.announce(false, |it| {
            it.left = left(it.left);
            true
        });
    }

    pub(crate) fn remember(&self, id: u32, receipt: Receipt) {
        let mut unsettled = lock(&self.client().unsettled);
        if self.has_left() {
            return;
        }
        if unsettled.len() >= limits::UNSETTLED_MAX {
            unsettled.pop_first();
        }
        unsettled.insert((self.channel.number, id), (self.their_handle, receipt));
    }

    /// Sends a message, which is settled unless it has a receipt. Returns `false` if the client has left
    /// or has taken its credit back.
    pub(crate) async fn send(&self, tag: &[u8], message: &[u8], receipt: Option<Receipt>) -> bool {
        let remember = |id| receipt.into_iter().for_each(|it| self.remember(id, it));
        self.use_credit()
            && self
                .unless_left(self.channel.transfer(
                    self.handle,
                    (tag, receipt.is_none()),
                    message,
                    remember,
                ))
                .await
                .is_some()
    }
}

fn answer(theirs: &Attach, handle: u32, source: Option<String>, target: Option<String>) -> Attach {
    let sends = theirs.role == Role::Receiver;
    let target = match theirs.target.as_deref() {
        Some(TargetArchetype::Coordinator(_)) => {
            let all = vec![
                TxnCapability::LocalTransactions,
                TxnCapability::MultiTxnsPerSsn,
                TxnCapability::MultiSsnsPerTxn,
            ];
            TargetArchetype::Coordinator(Coordinator { capabilities: Some(Array(all)) })
        }
        _ => TargetArchetype::Target(Target { address: target, ..Target::default() }),
    };
    Attach {
        name: theirs.name.clone(),
        handle: Handle(handle),
        role: if sends { Role::Sender } else { Role::Receiver },
        snd_settle_mode: theirs.snd_settle_mode.clone(),
        rcv_settle_mode: if sends {
            theirs.rcv_settle_mode.clone()
        } else {
            ReceiverSettleMode::First
        },
        source: Some(Box::new(Source { address: source, ..Source::default() })),
        target: Some(Box::new(target)),
        unsettled: None,
        incomplete_unsettled: false,
        initial_delivery_count: sends.then_some(0),
        max_message_size: (!sends).then_some(limits::MESSAGE_BYTES_MAX as u64),
        offered_capabilities: None,
        desired_capabilities: None,
        properties: None,
    }
}
