//! The work of open transactions, until their commit.

use std::collections::BTreeMap;
use std::sync::Weak;

use bytes::Bytes;
use duramen_broker::Receipt;
use duramen_net::Charge;
use duramen_queue::SessionLock;
use duramen_queue::limits::{COMMIT_MESSAGES_MAX, SETTLE_BYTES_MAX};
use fe2o3_amqp_types::definitions::Role;
use fe2o3_amqp_types::messaging::DeliveryState;
use tokio::time::Instant;

use super::link::Link;
use super::{Client, Verdict};
use crate::error::{Condition, Failure};
use crate::limits;
use crate::memory::Share;
use crate::message::Payload;

/// The open transactions of a connection. One that has failed keeps only its error.
#[derive(Default)]
pub(crate) struct Transactions(
    pub(crate) BTreeMap<Vec<u8>, (Instant, Result<Work, Failure>, Share)>,
);

/// What a commit does. Each send has the path of its link.
#[derive(Default)]
pub(crate) struct Work {
    pub(crate) settlements: Vec<Enlisted<(Receipt, Verdict)>>,
    pub(crate) state: Option<Enlisted<(SessionLock, Option<Bytes>)>>,
    pub(crate) sends: Vec<(String, Payload)>,
    /// The deliveries of the settlements, if the client waits to hear of their end.
    pub(crate) deliveries: Vec<OpenDelivery>,
    /// The requests that have arrived, but have not succeeded.
    pub(crate) requests: i64,
}

/// A part of a transaction, with the path of its link and its charge.
pub(crate) struct Enlisted<T> {
    pub(crate) what: T,
    pub(crate) path: String,
    _charge: (Charge, Share),
}

impl<T> Enlisted<T> {
    fn new(client: &Client, path: &str, bytes: usize, what: T) -> Result<Self, Failure> {
        let charge = client.enlisted.charge(bytes).ok_or_else(Failure::no_memory)?;
        // The account does not count a small part.
        let rest = client.node.charge(limits::ENTRY_BYTES + path.len() + bytes - charge.bytes())?;
        Ok(Self { what, path: path.to_owned(), _charge: (charge, rest) })
    }
}

/// A delivery whose outcome belongs to a transaction. A client forgets a settled delivery, so it stays
/// unsettled until the commit.
pub(crate) struct OpenDelivery {
    pub(crate) link: Weak<Link>,
    pub(crate) id: u32,
    pub(crate) receipt: Receipt,
    pub(crate) confirmation: DeliveryState,
}

impl OpenDelivery {
    pub(crate) fn confirm(self) {
        if let Some(link) = self.link.upgrade().filter(|it| !it.has_left()) {
            link.channel.settle(&Role::Sender, &[(self.id, self.confirmation)]);
        }
    }

    /// Lets the client give the delivery another outcome.
    pub(crate) fn give_back(self) {
        if let Some(link) = self.link.upgrade() {
            link.remember(self.id, self.receipt);
        }
    }
}

pub(crate) fn unsupported() -> Failure {
    Condition::NotImplemented.because(
        "a transaction can settle messages and store one state in one entity, and send anywhere; \
         if it only sends, all messages must go to one partition",
    )
}

pub(crate) fn too_large() -> Failure {
    Condition::Limit.because(format!(
        "a transaction may have {} sends, {COMMIT_MESSAGES_MAX} settlements and {SETTLE_BYTES_MAX} bytes",
        limits::TRANSACTION_SENDS_MAX
    ))
}

pub(crate) fn unknown() -> Failure {
    Condition::UnknownTransaction
        .because("the transaction has ended, or belongs to another connection")
}

impl Transactions {
    pub(crate) fn send(
        &mut self,
        id: &[u8],
        path: &str,
        payload: Result<Payload, Failure>,
    ) -> Result<(), Failure> {
        self.change(id, |work| {
            work.sends.push((path.to_owned(), payload?));
            let bytes: usize = work.sends.iter().map(|(_, it)| it.bytes.len()).sum();
            if work.sends.len() > limits::TRANSACTION_SENDS_MAX || bytes > SETTLE_BYTES_MAX {
                Err(too_large())
            } else {
                Ok(())
            }
        })
    }

    pub(crate) fn settle(
        &mut self,
        client: &Client,
        id: &[u8],
        path: &str,
        receipt: Receipt,
        outcome: Verdict,
    ) -> Result<(), Failure> {
        self.change(id, |work| {
            // A later outcome of the same delivery replaces the earlier one.
            work.settlements.retain(|it| it.what.0 != receipt);
            if work.settlements.len() >= COMMIT_MESSAGES_MAX {
                return Err(too_large());
            }
            let bytes = outcome.bytes();
            work.settlements.push(Enlisted::new(client, path, bytes, (receipt, outcome))?);
            Ok(())
        })
    }

    pub(crate) fn set_state(
        &mut self,
        client: &Client,
        id: &[u8],
        path: &str,
        (lock, state): (SessionLock, Option<Bytes>),
    ) -> Result<(), Failure> {
        self.change(id, |work| {
            let is_other = |it: &Enlisted<(SessionLock, _)>| it.what.0 != lock;
            if work.state.as_ref().is_some_and(is_other) {
                return Err(unsupported());
            }
            let bytes = lock.name.len() + state.as_ref().map_or(0, Bytes::len);
            work.state = Some(Enlisted::new(client, path, bytes, (lock, state))?);
            Ok(())
        })
    }

    pub(crate) fn keep_open(&mut self, id: &[u8], delivery: OpenDelivery) {
        if let Some((_, Ok(work), _)) = self.0.get_mut(id) {
            work.deliveries.push(delivery);
        }
    }

    pub(crate) fn count_requests(&mut self, id: &[u8], change: i64) -> Result<(), Failure> {
        self.change(id, |work| {
            work.requests += change;
            Ok(())
        })
    }

    /// Makes the commit fail, because a part of the work is missing.
    pub(crate) fn fail(&mut self, id: &[u8], failure: &Failure) {
        drop(self.change(id, |_| Err(failure.clone())));
    }

    fn change(
        &mut self,
        id: &[u8],
        change: impl FnOnce(&mut Work) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (_, work, _) = self.0.get_mut(id).ok_or_else(unknown)?;
        let result = change(work.as_mut().map_err(|it| it.clone())?);
        if let Err(failure) = &result {
            undo(std::mem::replace(work, Err(failure.clone())));
        }
        result
    }

    pub(crate) fn expire(&mut self) {
        let old =
            self.0.extract_if(.., |_, (since, ..)| since.elapsed() >= limits::TRANSACTION_TIME);
        old.for_each(|(_, (_, work, _))| undo(work));
    }
}

/// Ends the work of a transaction without a commit.
pub(crate) fn undo(work: Result<Work, Failure>) {
    for delivery in work.into_iter().flat_map(|it| it.deliveries) {
        delivery.give_back();
    }
}
