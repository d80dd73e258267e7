//! Delivers messages to a client's receiver, and settles them.
//!
//! The link watches and then takes without waiting, because a cancelled call could still lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_broker::labels::amqp::counts_requeues;
use duramen_broker::limits::LONG_WAIT;
use duramen_broker::{BrokerError, Receipt, ReceiveRequest, Received, Session, Taking};
use duramen_env::panics::lock;
use duramen_net::Charge;
use duramen_queue::{Outcome, SessionLock, Standing, Take};
use fe2o3_amqp_types::definitions::{Role, SenderSettleMode};
use fe2o3_amqp_types::messaging::{DeliveryState, DistributionMode};
use fe2o3_amqp_types::performatives::Attach;
use serde_amqp::Value;
use tokio::sync::mpsc;

use super::{holding, session};
use crate::client::Verdict;
use crate::client::link::Link;
use crate::entity::{Entity, Use};
use crate::error::{Condition, Failure, persist};
use crate::format::{as_integer, ids};
use crate::rabbit::Address;
use crate::shown::Shown;
use crate::{limits, settle};

/// What a receiver's `attach` asks for.
pub(super) struct Wishes {
    deletes: bool,
    /// The value of the filter, if the receiver wants a session.
    session: Option<Value>,
    session_wait: Duration,
}

impl Wishes {
    pub(super) fn of(theirs: &Attach) -> Result<Self, Failure> {
        let source = theirs.source.as_deref().cloned().unwrap_or_default();
        let mut filters = source.filter.unwrap_or_default();
        let session = filters.swap_remove(session::FILTER).map(session::checked).transpose()?;
        if source.dynamic
            || !filters.is_empty()
            || matches!(source.distribution_mode, Some(DistributionMode::Copy))
        {
            return Err(Condition::NotImplemented
                .because("temporary queues, selectors and browsing links are not supported"));
        }
        let timeout = theirs
            .properties
            .as_ref()
            .and_then(|it| u64::try_from(as_integer(it.get("com.microsoft:timeout")?)?).ok());
        Ok(Self {
            deletes: theirs.snd_settle_mode == SenderSettleMode::Settled,
            session,
            session_wait: timeout
                .map_or(limits::SESSION_WAIT, Duration::from_millis)
                .min(limits::SESSION_WAIT),
        })
    }
}

/// A client's outcome of a delivery.
pub(super) struct Disposed {
    pub(super) id: Option<u32>,
    pub(super) receipt: Receipt,
    pub(super) outcome: Verdict,
    pub(super) confirmation: DeliveryState,
    pub(super) _charge: Charge,
}

pub(super) async fn serve(
    link: Arc<Link>,
    wishes: Result<Wishes, Failure>,
    mut disposed: mpsc::Receiver<Disposed>,
) -> Result<(), Failure> {
    let (client, wishes) = (link.client(), wishes?);
    let user = client.session(&link.path)?;
    user.requests().pay(1).await;
    let purpose = Use::Receive { sessions: wishes.session.is_some() };
    let entity = match &link.rabbit {
        Some(address) => Box::pin(holding::open(&link, &user, address)).await?,
        None => Entity::open(&client.node, &user, &link.path, purpose).await?,
    };
    let mut counted = None;
    if link.rabbit.is_some() {
        counted = Some(Box::pin(holding::count(&link, &entity)).await?);
    }
    let held = match wishes.session {
        Some(filter) => {
            Some(session::accept(&link, entity.name(), filter, wishes.session_wait).await?)
        }
        None => {
            link.accept();
            None
        }
    };
    let worker = format!(
        "servicebus-{}-{:x}",
        client.remote.address,
        client.node.env.random.next_u64() >> 32
    );
    let receiver = Receiver { link: &link, entity, held, worker, deletes: wishes.deletes };
    let working = futures::future::try_join(
        Box::pin(receiver.deliver()),
        Box::pin(receiver.settle(&mut disposed)),
    );
    let ended = tokio::select! {
        biased;
        ended = working => ended,
        () = Box::pin(holding::renew(&link, &receiver.entity)), if link.rabbit.is_some() => Ok(((), ())),
    };
    // After an error, outcomes may still wait.
    disposed.close();
    drop(Box::pin(receiver.settle(&mut disposed)).await);
    receiver.clean_up(&user).await;
    if let Some(counted) = counted {
        let taking = if wishes.deletes { Taking::Unacknowledged } else { Taking::Acknowledged };
        client.node.broker.queues().remove_consumer(counted, taking).await;
    }
    ended.map(drop)
}

struct Receiver<'a> {
    link: &'a Link,
    entity: Entity,
    held: Option<SessionLock>,
    worker: String,
    deletes: bool,
}

impl Receiver<'_> {
    /// Returns when the client has left.
    async fn deliver(&self) -> Result<(), Failure> {
        let (link, client) = (self.link, self.link.client());
        let (mut entity, mut may_have_more) = (self.entity.clone(), true);
        while let Some(credit) = link.unless_left(link.wait_for(|it| it.left > 0 || it.drain)).await
        {
            let user = client.session(&link.path)?;
            entity.refresh(&client.node, &user).await?;
            let count = (credit.left as usize).min(limits::CALL_MESSAGES);
            if credit.drain && (count == 0 || !may_have_more) {
                link.drain(credit);
                may_have_more = true;
            } else if may_have_more {
                link.unless_left(user.reads().wait_for_short_debt()).await;
                let started = client.now();
                let received = persist(|| self.take(&user, count))
                    .await?
                    .filter(|it| !it.taken.deliveries.is_empty());
                may_have_more = received
                    .as_ref()
                    .is_some_and(|it| credit.drain || it.taken.deliveries.len() == count);
                match received {
                    Some(received) => {
                        entity.learn(&client.node, &user, &received.source).await?;
                        self.send(&user, &entity, received, started).await?
                    }

                    // The message that was announced may be for another receiver, or over a limit.
                    None => tokio::time::sleep(Duration::from_millis(1)).await,
                }
            } else {
                tokio::select! {
                    biased;
                    _ = link.unless_left(link.wait_for(|it| it.drain || it.left == 0)) => {
                        may_have_more = link.credit.borrow().left == 0;
                    }
                    found = persist(|| self.watch(&user, count)) => may_have_more = found?,
                }
            }
        }
        Ok(())
    }

    fn request(&self, messages_max: usize, wait: Duration) -> ReceiveRequest {
        let take = Take {
            worker: self.worker.clone(),
            messages_max,
            bytes_max: limits::CALL_BYTES,
            wait,
            lease: None,
        };
        ReceiveRequest {
            standing: Standing { priority: 0, returns_within: limits::RETRY_PAUSE },
            ..take.into()
        }
    }

    async fn watch(&self, user: &Session, count: usize) -> Result<bool, BrokerError> {
        let (queues, name) = (self.link.client().node.broker.queues(), self.entity.name());
        match &self.held {
            Some(held) => queues.held(user, name, held).watch(limits::CHECK_INTERVAL).await,
            None => queues.wait_for_message(user, name, &self.request(count, LONG_WAIT)).await,
        }
    }

    async fn take(&self, user: &Session, count: usize) -> Result<Option<Received>, BrokerError> {
        let (client, name, request) =
            (self.link.client(), self.entity.name(), self.request(count, Duration::ZERO));
        let queues = client.node.broker.queues();
        let Some(held) = &self.held else {
            return queues.receive(user, name, &request, &client.responses).await;
        };
        let key = (name.to_owned(), held.name.clone());
        let open = lock(&client.sessions)
            .get(&key)
            .into_iter()
            .flat_map(|it| it.open.iter().copied())
            .collect();
        let received =
            queues.held(user, name, held).receive(request.take, open, &client.responses).await?;
        if let Some(it) = lock(&client.sessions).get_mut(&key) {
            it.open.extend(received.taken.deliveries.iter().map(|it| it.id));
        }
        Ok(Some(received))
    }

    async fn send(
        &self,
        user: &Session,
        entity: &Entity,
        received: Received,
        started: duramen_types::Timestamp,
    ) -> Result<(), Failure> {
        let (link, client) = (self.link, self.link.client());
        let receipts: Vec<_> =
            received.taken.deliveries.iter().map(|it| received.receipt(it.id)).collect();
        let wanted = if link.has_left() {
            0
        } else {
            receipts.len().min(link.credit.borrow().left as usize)
        };
        if self.deletes {
            settle::delete(client, user, entity, &receipts[..wanted]).await?;
        }
        let mut sent = 0;
        let mut work = 0;
        for (delivery, receipt) in received.taken.deliveries.iter().zip(&receipts).take(wanted) {
            let token = ids::token(entity.place(&received.source), receipt);
            let mut shown =
                Shown::delivered(entity, &received, delivery, (!self.deletes).then_some(started))
                    .locked((!self.deletes).then(|| Value::Uuid(token.into())));
            if let Some(queue) = link.rabbit.as_ref().and_then(Address::queue) {
                shown.add_rabbit_properties(&client.node, queue, delivery);
            }
            let message = shown.encode(&mut work);
            let tag = ids::tag(token);
            // A deleted message cannot go back, so it waits for credit.
            if self.deletes {
                link.unless_left(link.wait_for(|it| it.left > 0)).await;
            }
            if !link.send(&tag, &message, (!self.deletes).then_some(*receipt)).await {
                break;
            }
            sent += 1;
            work = link.unless_left(client.node.pay_slices(user, work)).await.unwrap_or(0);
        }
        self.release(user, &receipts[sent..]).await;
        Ok(())
    }

    async fn release(&self, user: &Session, receipts: &[Receipt]) {
        for part in receipts.chunks(limits::CALL_MESSAGES) {
            settle::all(
                self.link.client(),
                user,
                &self.entity,
                part.iter().map(|it| (*it, Outcome::Release)).collect(),
            )
            .await;
        }
    }

    /// Returns when the client has left, and all its outcomes are stored.
    async fn settle(&self, disposed: &mut mpsc::Receiver<Disposed>) -> Result<(), Failure> {
        let (client, mut batch) = (self.link.client(), Vec::new());
        while disposed.recv_many(&mut batch, limits::CALL_MESSAGES).await > 0 {
            let user = client.session(&self.link.path)?;
            let counts_releases = self.counts_releases(&user);
            let mut outcomes = Vec::new();
            for it in &mut batch {
                let mut outcome = std::mem::replace(&mut it.outcome, Outcome::Release);
                if counts_releases && outcome == Outcome::Release {
                    outcome = holding::FAILURE;
                }
                outcomes.push((it.receipt, outcome));
            }
            let results = settle::all(client, &user, &self.entity, outcomes).await;
            for (it, result) in batch.iter().zip(&results) {
                // Java's client then repeats its disposition.
                if let (
                    Some(id),
                    Err(Failure { condition: Condition::Busy | Condition::Timeout, .. }),
                ) = (it.id, result)
                {
                    self.link.remember(id, it.receipt);
                }
            }
            let states = batch.drain(..).zip(results).filter_map(|(it, result)| {
                Some((
                    it.id?,
                    result.map_or_else(|failure| failure.rejected(), |()| it.confirmation),
                ))
            });
            self.link.channel.settle(&Role::Sender, &states.collect::<Vec<_>>());
            batch.shrink_to_fit();
        }
        Ok(())
    }

    /// Whether a returned message has failed, as in RabbitMQ. A policy may be newer than the link.
    fn counts_releases(&self, user: &Session) -> bool {
        if self.link.rabbit.is_none() {
            return false;
        }
        let current = self.link.client().node.broker.queues().known_queue(user, self.entity.name());
        current.ok().flatten().is_some_and(|it| counts_requeues(&it.settings))
    }

    async fn clean_up(&self, user: &Session) {
        let (client, name) = (self.link.client(), self.entity.name());
        if let Some(held) = &self.held {
            return session::release(self.link, user, name, held).await;
        }
        // A client of Service Bus can still settle by the lock token.
        if !client.has_sent_token.load(Ordering::Relaxed) {
            let abandoned = std::mem::take(&mut *lock(&self.link.abandoned));
            if self.counts_releases(user) {
                holding::fail(self.link, user, &self.entity, &abandoned).await;
            } else {
                self.release(user, &abandoned).await;
            }
        }
        client.node.broker.queues().leave(user, name, &self.worker).await;
    }
}
