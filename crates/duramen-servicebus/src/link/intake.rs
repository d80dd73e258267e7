//! Joins the frames of the transfers that a client sends, and gives it credit.

use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_env::panics::lock;
use duramen_net::{Charge, charged};
use fe2o3_amqp_types::definitions::Role;
use fe2o3_amqp_types::messaging::{Accepted, DeliveryState, Outcome};
use fe2o3_amqp_types::performatives::Transfer;
use fe2o3_amqp_types::transaction::{TransactionId, TransactionalState};
use tokio::sync::mpsc;

use crate::client::link::Link;
use crate::error::{Condition, Failure};
use crate::limits::{self, MESSAGE_BYTES_MAX};
use crate::message::Payload;

/// The transfers that no step has taken yet.
pub(super) type Arrived = std::vec::IntoIter<Incoming>;

/// The memory of a transfer besides its payload.
const OVERHEAD_BYTES: usize = 512;

/// A whole transfer.
pub(super) struct Incoming {
    /// `None` if the client waits for no outcome.
    pub(super) id: Option<u32>,
    pub(super) transaction: Option<TransactionId>,
    pub(super) payload: Result<Payload, Failure>,
}

impl Incoming {
    pub(super) fn accepted(&self) -> DeliveryState {
        match self.transaction.clone() {
            Some(txn_id) => DeliveryState::TransactionalState(TransactionalState {
                txn_id,
                outcome: Some(Outcome::Accepted(Accepted {})),
            }),
            None => DeliveryState::Accepted(Accepted {}),
        }
    }
}

/// The reader's end.
pub(super) struct Assembly {
    link: Arc<Link>,
    has_messages: bool,
    partial: Option<Partial>,
    /// Gets `None` for an aborted transfer.
    whole: mpsc::Sender<Option<Incoming>>,
}

struct Partial {
    id: Option<u32>,
    format: u32,
    transaction: Option<TransactionId>,
    /// `None` once the message is too large.
    bytes: Option<Vec<u8>>,
    charge: Charge,
}

/// The end of the link's task.
pub(super) struct Intake {
    pub(super) link: Arc<Link>,
    pub(super) transfers: mpsc::Receiver<Option<Incoming>>,
    window: u32,
    /// Answered transfers whose credit the client has not got back.
    owed: u32,
}

impl Assembly {
    pub(super) fn new(link: Arc<Link>, has_messages: bool) -> (Box<Self>, Intake) {
        let window = if has_messages { limits::SEND_CREDIT } else { limits::REQUEST_CREDIT };
        let (whole, transfers) = mpsc::channel(window as usize);
        (
            Box::new(Self { link: Arc::clone(&link), has_messages, partial: None, whole }),
            Intake { link, transfers, window, owed: 0 },
        )
    }

    pub(super) async fn add(&mut self, transfer: Transfer, payload: &[u8]) -> Result<(), Failure> {
        let client = self.link.client();
        client.check_room(OVERHEAD_BYTES + payload.len())?;
        let mut partial = self.partial.take().unwrap_or_else(|| {
            // Some clients do not wait for credit. They wait for the queue of transfers instead.
            self.link.credit.send_if_modified(|it| {
                (it.count, it.left) = (it.count.wrapping_add(1), it.left.saturating_sub(1));
                false
            });
            Partial {
                id: transfer.delivery_id,
                format: transfer.message_format.unwrap_or(0),
                transaction: None,
                bytes: Some(Vec::new()),
                charge: client.requests.empty(),
            }
        });
        partial.id.take_if(|_| transfer.settled == Some(true));
        if let Some(DeliveryState::TransactionalState(mut it)) = transfer.state {
            it.txn_id.truncate(32);
            it.txn_id.shrink_to_fit();
            partial.transaction = Some(it.txn_id);
        }
        partial.bytes.take_if(|bytes| bytes.len() + payload.len() > MESSAGE_BYTES_MAX);
        if let Some(bytes) = &mut partial.bytes {
            client
                .reserve(&mut partial.charge, OVERHEAD_BYTES + bytes.len() + payload.len())
                .await?;
            bytes.extend_from_slice(payload);
        }
        if transfer.more && !transfer.aborted {
            self.partial = Some(partial);
        } else {
            drop(self.whole.send((!transfer.aborted).then(|| self.finish(partial))).await);
        }
        Ok(())
    }

    fn finish(&self, Partial { id, format, transaction, bytes, charge }: Partial) -> Incoming {
        let bytes = bytes.ok_or_else(|| {
            Condition::TooLarge
                .because(format!("a message or a batch may have {MESSAGE_BYTES_MAX} bytes"))
        });
        let client = self.link.client();
        let mut payload = bytes.and_then(|bytes| {
            let size = charge.bytes();
            let mut charge = if transaction.is_some() { client.enlisted.empty() } else { charge };
            if !charge.resize(size) {
                return Err(Condition::Limit
                    .because("the open transactions of the connection need too much memory"));
            }
            Ok(Payload { format, bytes: charged(Bytes::from(bytes), charge) })
        });
        // The commit may be the next frame, so this cannot wait for the link's task.
        if let Some(id) = &transaction {
            let mut open = lock(&client.transactions);
            let enlisted = if self.has_messages {
                open.send(id, &self.link.path, payload.clone())
            } else {
                open.count_requests(id, 1)
            };
            payload = enlisted.and(payload);
        }
        Incoming { id, transaction, payload }
    }
}

impl Intake {
    /// Accepts the link, and runs steps until it ends. A step takes some of the transfers that have arrived.
    pub(super) async fn run(
        &mut self,
        step: for<'a> fn(&'a Self, &'a mut Arrived) -> Boxed<'a, Result<(), Failure>>,
    ) -> Result<(), Failure> {
        self.accept();
        loop {
            let mut arrived = Vec::new();
            let count = self.transfers.recv_many(&mut arrived, limits::SEND_CREDIT as usize).await;
            if count == 0 {
                return Ok(());
            }
            let mut transfers = Vec::from_iter(arrived.into_iter().flatten()).into_iter();
            while transfers.len() > 0 {
                step(self, &mut transfers).await?;
            }
            self.repay(count);
        }
    }

    pub(super) fn accept(&self) {
        self.link.accept();
        self.link.grant(|_| self.window);
    }

    pub(super) fn settle(&self, states: &[(u32, DeliveryState)]) {
        self.link.channel.settle(&Role::Receiver, states);
    }

    /// Gives back the credit of finished transfers, in few frames.
    pub(super) fn repay(&mut self, count: usize) {
        self.owed += u32::try_from(count).unwrap_or(0);
        if self.owed >= self.window / 4 {
            let owed = std::mem::take(&mut self.owed);
            self.link.grant(|left| (left + owed).min(self.window));
        }
    }
}
