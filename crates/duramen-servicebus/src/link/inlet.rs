//! Starts the task of a link, and passes the client's frames to it.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_broker::Receipt;
use duramen_env::panics::lock;
use duramen_env::{Boxed, TaskHandle};
use duramen_queue::Fate;
use fe2o3_amqp_types::definitions::Role;
use fe2o3_amqp_types::messaging::{DeliveryState, TargetArchetype};
use fe2o3_amqp_types::performatives::{Attach, Disposition, Flow, Transfer};
use fe2o3_amqp_types::transaction::TransactionalState;
use tokio::sync::mpsc;

use super::intake::Assembly;
use super::receiver::{self, Disposed, Wishes};
use super::{publisher, requests, sender};
use crate::client::Verdict;
use crate::client::channel::{Channel, remaining};
use crate::client::link::{Leaving, Link};
use crate::client::transactions::OpenDelivery;
use crate::error::{Condition, Failure};
use crate::management::Service;
use crate::{limits, settle};

/// The reader's end of a link. Dropping it ends the link.
pub(crate) struct Inlet {
    link: Arc<Link>,
    kind: Kind,
}

enum Kind {
    Incoming(Box<Assembly>),
    Messages(mpsc::Sender<Disposed>),
    Replies,
}

impl Inlet {
    pub(crate) fn attach(
        channel: &Arc<Channel>,
        theirs: Attach,
    ) -> Result<(Self, TaskHandle<()>), Failure> {
        let node = &channel.client.node;
        channel.client.check_room(limits::LINK_BYTES)?;
        let charge = node.charge(limits::LINK_BYTES)?;
        let link = Arc::new(Link::new(channel, &theirs)?);
        let is_coordinator =
            matches!(theirs.target.as_deref(), Some(TargetArchetype::Coordinator(_)));
        let service =
            if is_coordinator { Some(Service::Transactions) } else { Service::at(&link.path) };
        let own = Arc::clone(&link);
        let (kind, work): (_, Boxed<'static, Result<(), Failure>>) = match (&theirs.role, service) {
            (Role::Sender, Some(service)) => {
                let (assembly, intake) = Assembly::new(own, false);
                (Kind::Incoming(assembly), Box::pin(requests::answer(intake, service)))
            }
            (Role::Sender, None) => {
                let (assembly, intake) = Assembly::new(own, true);
                if link.rabbit.is_some() || link.path.is_empty() {
                    (Kind::Incoming(assembly), Box::pin(publisher::publish(intake)))
                } else {
                    (Kind::Incoming(assembly), Box::pin(sender::store(intake)))
                }
            }
            (Role::Receiver, Some(service)) => {
                (Kind::Replies, Box::pin(requests::offer_replies(own, service)))
            }
            (Role::Receiver, None) => {
                let (sender, disposed) = mpsc::channel(limits::CALL_MESSAGES);
                (
                    Kind::Messages(sender),
                    Box::pin(receiver::serve(own, Wishes::of(&theirs), disposed)),
                )
            }
        };
        let own = Arc::clone(&link);
        let task = node.env.tasks.request("amqp1-link", async move {
            own.end(work.await.err());
            drop(charge);
        });
        Ok((Self { link, kind }, task))
    }

    pub(crate) fn flow(&self, flow: &Flow) {
        if let (Kind::Messages(_) | Kind::Replies, Some(credit)) = (&self.kind, flow.link_credit) {
            self.link.credit.send_modify(|it| {
                (it.left, it.drain) =
                    (remaining(credit, flow.delivery_count.unwrap_or(0), it.count), flow.drain)
            });
        }
        if flow.echo && lock(&self.link.answer).is_none() {
            self.link.grant(|left| left);
        }
    }

    pub(crate) async fn transfer(
        &mut self,
        transfer: Transfer,
        payload: &[u8],
    ) -> Result<(), Failure> {
        let Kind::Incoming(assembly) = &mut self.kind else {
            return Err(Condition::NotAllowed.because("a receiver has sent a message"));
        };
        assembly.add(transfer, payload).await
    }

    /// Takes the outcome of a delivery. It has an id if the client waits for a confirmation.
    pub(crate) async fn dispose(
        &self,
        id: Option<u32>,
        receipt: Receipt,
        outcome: Verdict,
        state: Option<&DeliveryState>,
    ) {
        let Kind::Messages(sender) = &self.kind else { return };
        let outcome = match outcome {
            // No client of RabbitMQ could fetch a deferred message.
            Verdict::Return(changes, Fate::Defer) if self.link.rabbit.is_some() => {
                Verdict::Return(changes, Fate::Reject(String::new()))
            }
            other => other,
        };
        let passed = match state {
            Some(DeliveryState::TransactionalState(it)) => self.enlist(id, receipt, outcome, it),
            _ => self.pass_on(sender, id, receipt, outcome, state).await,
        };
        if let (Some(id), Err(failure)) = (id, passed) {
            self.link.channel.settle(&Role::Sender, &[(id, failure.rejected())]);
        }
    }

    async fn pass_on(
        &self,
        sender: &mpsc::Sender<Disposed>,
        id: Option<u32>,
        receipt: Receipt,
        outcome: Verdict,
        state: Option<&DeliveryState>,
    ) -> Result<(), Failure> {
        let client = self.link.client();
        let mut charge = client.requests.empty();
        client.reserve(&mut charge, outcome.bytes()).await?;
        let confirmation = settle::confirmation(state);
        let disposed = Disposed { id, receipt, outcome, confirmation, _charge: charge };
        sender.send(disposed).await.map_err(|_| settle::lock_lost(false))
    }

    /// Adds an outcome to its transaction.
    fn enlist(
        &self,
        id: Option<u32>,
        receipt: Receipt,
        outcome: Verdict,
        state: &TransactionalState,
    ) -> Result<(), Failure> {
        let client = self.link.client();
        let mut transactions = lock(&client.transactions);
        transactions.settle(client, &state.txn_id, &self.link.path, receipt, outcome)?;
        let Some(id) = id else { return Ok(()) };
        let own = state.outcome.clone().map(DeliveryState::from);
        let confirmation = settle::confirmation(own.as_ref());
        let link = Arc::downgrade(&self.link);
        transactions.keep_open(&state.txn_id, OpenDelivery { link, id, receipt, confirmation });
        self.link.channel.send(&Disposition {
            role: Role::Sender,
            first: id,
            last: None,
            settled: false,
            state: Some(DeliveryState::TransactionalState(state.clone())),
            batchable: false,
        });
        Ok(())
    }

    /// Returns the channel and the id of each unsettled delivery.
    pub(crate) fn detach(self, closed: bool) -> BTreeSet<(u16, u32)> {
        self.leave(Leaving::Detach { closed })
    }

    fn leave(&self, how: Leaving) -> BTreeSet<(u16, u32)> {
        let Link { channel, their_handle, left, abandoned, .. } = &*self.link;
        let mut unsettled = lock(&channel.client.unsettled);
        let own = unsettled
            .extract_if((channel.number, 0)..=(channel.number, u32::MAX), |_, (handle, _)| {
                handle == their_handle
            });
        let own: Vec<_> = own.collect();
        lock(abandoned).extend(own.iter().map(|(_, (_, receipt))| *receipt));
        left.send_modify(|left| *left = left.or(Some(how)));
        own.into_iter().map(|(id, _)| id).collect()
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        self.leave(Leaving::Silently);
    }
}
