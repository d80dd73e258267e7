//! Makes the dead letters that queues do not make themselves below feature level 14: rejected messages,
//! those beyond their delivery limit, and the expired ones of [`polled`] queues.
//!
//! The copy is stored before the message ends, so a failure in between repeats it.

mod polled;

use std::sync::Arc;

use duramen_auth::{Mode, Proof};
use duramen_broker::{DeadLetter, MessageId, Operation, PeekRequest, Resource, Session};
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_net::Account;
use duramen_queue::{DeadCause, Delivery, Outcome};
use futures::future::BoxFuture;
use tokio::time::sleep;

use self::polled::expiry;
use crate::deliveries::Lease;
use crate::error::{Code, Failure};
use crate::labels::{DELIVERY_LIMIT, Declared};
use crate::limits;
use crate::message::Message;
use crate::node::{Node, with_retries};

impl Node {
    /// Returns why a leased message must not be delivered.
    pub(crate) fn dead_letter_cause(
        &self,
        queue: &Declared,
        it: &Delivery,
        message: &Message,
    ) -> Option<DeadCause> {
        if self.has_level_fourteen() {
            return None;
        }
        if queue
            .number::<u16>(DELIVERY_LIMIT)
            .is_some_and(|limit| it.attempt.saturating_sub(1) > limit)
        {
            return Some(DeadCause::Failed);
        }
        let end = expiry(queue, message, &it.record)?;
        (end <= self.broker.try_agreed_now()?).then_some(DeadCause::Expired)
    }

    /// Stores the copy of a rejected message. The record is read again, so that unacknowledged
    /// messages need no memory.
    pub(crate) async fn dead_letter_rejected(
        self: &Arc<Self>,
        session: &Session,
        lease: &Lease,
    ) -> Result<(), Failure> {
        let (queue, delivery) = (&lease.queue, lease.receipt.delivery);
        let (topic, partition) = (lease.topic.to_string(), lease.receipt.partition.partition);
        let start = Some(MessageId { topic, partition, offset: delivery.offset });
        let request = PeekRequest { start, messages_max: 1, ..PeekRequest::default() };
        let page = loop {
            if self.current(queue)?.is_none() {
                return Ok(());
            }
            let page =
                with_retries(|| self.broker.queues().peek(session, queue.name(), request.clone()))
                    .await?;
            // A busy leader returns an empty page that continues at the same message.
            if page.next != request.start {
                break page;
            }
        };
        // After a lost lease, the message belongs to its next consumer.
        let mut same = page.messages.iter().filter(|it| it.record.offset == delivery.offset);
        let Some(found) = same.find(|it| it.deliveries == delivery.number) else { return Ok(()) };
        self.store_dead_letters(
            session,
            queue,
            vec![lease.dead_letter(&found.record, DeadCause::Rejected)],
        )
        .await
    }

    /// Dead-letters leased messages and ends them. After an error they are ready again.
    pub(crate) async fn end_dead_letters(
        self: &Arc<Self>,
        session: &Session,
        queue: &Declared,
        dead: Vec<(Lease, DeadLetter)>,
    ) -> Result<(), Failure> {
        let (leases, messages): (Vec<_>, _) = dead.into_iter().unzip();
        if let Some(first) = leases.first().filter(|_| queue.is_polled()) {
            self.await_earlier_expired(first).await;
        }
        let stored = self.store_dead_letters(session, queue, messages).await;
        let outcome = if stored.is_ok() { Outcome::DONE } else { Outcome::Release };
        let settlements = leases.into_iter().map(|lease| (lease, outcome.clone())).collect();
        stored.and(self.settle(session, settlements).await)
    }

    pub(crate) fn start_expirers(self: &Arc<Self>) {
        self.expirers.forget_finished();
        if !self.has_level_fourteen() && self.broker.ready().is_ok() {
            self.all_known().into_iter().flatten().for_each(|it| self.start_expirer(None, &it));
        }
    }

    /// Starts to dead-letter the expired messages of a queue, unless this node does so already.
    pub(crate) fn start_expirer(self: &Arc<Self>, client: Option<&Session>, queue: &Declared) {
        if self.expiring_session(client, queue).is_none() {
            return;
        }
        let mut tasks = lock(&self.expirers.0);
        if tasks.get(&queue.id()).is_none_or(TaskHandle::is_finished) {
            let client = client.map(|it| it.for_call(""));
            let running = run_expirer(Arc::clone(self), client, queue.clone());
            tasks.insert(queue.id(), self.env.tasks.request("amqp-expirer", running));
        }
    }

    /// Returns the session that takes the expired messages of a queue, if there is one.
    ///
    /// The node takes them if the setting has an owner, who then stores them. Otherwise a client must
    /// lend its permissions. With those of the node, any user who may declare a queue could write to
    /// every other queue.
    fn expiring_session<'a>(
        &'a self,
        client: Option<&'a Session>,
        queue: &Declared,
    ) -> Option<&'a Session> {
        if !queue.is_polled() {
            return None;
        }
        if queue.0.owners.dead_exchange.is_some()
            || self.broker.gate().security_mode() != Mode::Enforce
        {
            return Some(&self.own);
        }
        client.filter(|it| {
            !matches!(it.identity().proof, Proof::Node(_))
                && it.allows(Operation::Read, Resource::Queue(queue.name()))
        })
    }
}

/// Runs until the queue is deleted or the caller lacks a permission. The result is boxed, because a
/// dead letter can start another such task.
fn run_expirer(
    node: Arc<Node>,
    client: Option<Session>,
    queue: Declared,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let account = Account::open(node.broker.client_memory());
        while let Ok(Some(queue)) = node.current(&queue) {
            let Some(session) = node.expiring_session(client.as_ref(), &queue) else { return };
            let round = async {
                let sources = node.broker.queues().find_queue(session, queue.name()).await?.1;

                node.poll_expired(session, &queue, &sources, &account).await
            };
            match Box::pin(round).await {
                Ok(wait) => sleep(wait).await,
                Err(error) if error.is_temporary || error.code == Code::NotFound => {
                    sleep(limits::EXPIRY_INTERVAL).await;
                }
                Err(error) => {
                    tracing::warn!(queue = queue.name(), %error, "could not dead-letter expired messages");
                    // A busy client would otherwise start the task again at once.
                    return sleep(duramen_broker::limits::HELD_RETRY).await;
                }
            }
        }
    })
}
