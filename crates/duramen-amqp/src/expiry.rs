//! Finds the expired messages of queues with a dead-letter exchange.
//!
//! A queue from feature level 9 on makes them dead letters, which the listeners claim. In an older
//! queue, only the listeners know the times to live, so they look at its front again and again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_auth::{Mode, Proof};
use duramen_broker::{MessageId, Operation, PeekRequest, PlainRecord, Resource, Session, Source};
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_net::Account;
use duramen_queue::headers::POSTPONE;
use duramen_queue::{DeadCause, Outcome, Status};
use duramen_types::{Offset, QueueId, Timestamp};
use futures::future::{BoxFuture, select_all};
use tokio::time::{sleep, timeout};

use crate::consumer::ready_messages;
use crate::dead_letters::Cause;
use crate::deliveries::Lease;
use crate::error::{Code, Failure};
use crate::labels::{BURIES, DEAD_EXCHANGE, Declared};
use crate::limits;
use crate::message::Message;
use crate::node::{Node, with_retries};

/// The worker that takes expired messages.
const EXPIRER: u64 = 0;

/// The tasks that dead-letter the expired messages of queues, even if they have no consumer.
#[derive(Debug, Default)]
pub(crate) struct Expirers(Mutex<BTreeMap<QueueId, TaskHandle<()>>>);

impl Expirers {
    pub(crate) fn forget_finished(&self) {
        lock(&self.0).retain(|_, task| !task.is_finished());
    }

    pub(crate) fn stop(&self) {
        lock(&self.0).clear();
    }
}

/// Returns when the listener must dead-letter the message of a record.
pub(crate) fn expiry(
    queue: &Declared,
    message: &Message,
    record: &PlainRecord,
) -> Option<Timestamp> {
    let ttl = queue
        .ttl_ms(message.ttl_ms().ok().flatten())
        .filter(|_| queue.has(DEAD_EXCHANGE) && !queue.has(BURIES))?;
    let postponed = record.header(POSTPONE).and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    Some(record.timestamp.saturating_add_millis(ttl.saturating_add(postponed.unwrap_or(0))))
}

impl Node {
    /// Starts to dead-letter the expired messages of a queue that a client uses.
    pub(crate) fn expire_messages(self: &Arc<Self>, client: &Session, queue: &Declared) {
        self.start_expirer(Some(client), queue);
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
        if !queue.has(DEAD_EXCHANGE) {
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

    /// Moves the dead letters of a partition to the exchange, until the queue changes.
    async fn move_buried(
        self: &Arc<Self>,
        session: &Session,
        queue: &Declared,
        source: &Source,
        sources: usize,
    ) -> Result<(), Failure> {
        let (queues, claimant) = (self.broker.queues(), self.broker.housekeeping().node_id().get());
        loop {
            let payer = self.dead_letter_owner(queue).unwrap_or_else(|| session.clone());
            payer.writes().wait_for_short_debt().await;
            let claimed =
                queues.claim_dead_letters(session, queue.name(), source, claimant).await?;
            if self.current(queue)?.is_none_or(|it| it.0 != queue.0)
                || self.broker.queues().find_queue(&self.own, queue.name()).await?.1.len()
                    != sources
            {
                return Ok(());
            }
            if claimed.is_empty() {
                continue;
            }
            let offsets: Vec<_> = claimed.iter().map(|it| it.record.offset).collect();
            let discard = || {
                queues.discard_dead_letters(
                    session,
                    queue.name(),
                    source,
                    claimant,
                    offsets.clone(),
                )
            };
            if is_planted(Planted::DiscardBeforeCopy) {
                discard().await?;
            }
            let messages = claimed.iter().map(|it| {
                let cause = if it.cause == Some(DeadCause::Overflow) {
                    Cause::Overflow
                } else {
                    Cause::Expired
                };
                let id =
                    || format!("{}/{}/{}", source.topic, source.id.partition, it.record.offset);
                (Message::from_record(&it.record, queue.local_name(), id), cause)
            });
            let messages = messages.collect();
            self.store_dead_letters(session, queue, messages).await?;
            with_retries(discard).await?;
        }
    }

    /// Waits for a limited time while another node moves expired messages that precede a lease.
    pub(crate) async fn await_earlier_expired(&self, lease: &Lease) {
        let (topic, partition) = (lease.topic.to_string(), lease.receipt.partition.partition);
        let start = Some(MessageId { topic, partition, offset: Offset::ZERO });
        let request = PeekRequest {
            status: Some(Status::Leased),
            start,
            messages_max: 1,
            ..Default::default()
        };
        let expirer = format!("{EXPIRER:016x}");
        let waiting = async {
            while let Ok(page) =
                self.broker.queues().peek(&self.own, lease.queue.name(), request.clone()).await
                && page.messages.iter().any(|it| {
                    it.record.offset < lease.receipt.delivery.offset
                        && it.worker.ends_with(&expirer)
                })
            {
                sleep(limits::EMPTY_TAKE_PAUSE).await;
            }
        };
        drop(timeout(limits::LEASE_RENEWAL, Box::pin(waiting)).await);
    }

    /// Dead-letters the expired messages at the front of a partition. Returns how long to wait.
    async fn expire_front(
        self: &Arc<Self>,
        session: &Session,
        (queue, source): (&Declared, &Source),
        account: &Account,
    ) -> Result<Duration, Failure> {
        let (topic, partition) = (source.topic.to_string(), source.id.partition);
        let start = Some(MessageId { topic, partition, offset: Offset::ZERO });
        let mut request = PeekRequest {
            status: Some(Status::Ready),
            start,
            messages_max: 1,
            ..Default::default()
        };
        let mut wait = limits::EXPIRY_INTERVAL;
        loop {
            let page = self.broker.queues().peek(session, queue.name(), request.clone()).await?;
            let (now, mut expired) = (self.env.clock.now(), 0);
            for record in page.messages.into_iter().map(|it| it.record) {
                let message = Message::from_record(&record, queue.name(), String::new);
                match expiry(queue, &message, &record) {
                    Some(end) if end <= now => expired += 1,
                    end => {
                        wait = end.map_or(wait, |end| Duration::from_millis(end.millis_since(now)));
                        break;
                    }
                }
            }
            if expired == 0 {
                return Ok(wait);
            }
            // Waiting messages should not be leased.
            let payer = self.dead_letter_owner(queue).unwrap_or_else(|| session.clone());
            payer.writes().wait_for_short_debt().await;
            // A long backlog must not keep an outdated setting in use.
            if self.current(queue)?.is_none_or(|it| !Arc::ptr_eq(&it.0, &queue.0)) {
                return Ok(limits::RETRY_PAUSE);
            }
            let front = ready_messages(session, EXPIRER, expired, Some(source));
            let taken = self.take(session, queue, &front, account).await?;
            let Some(taken) = taken else { return Ok(limits::RETRY_PAUSE) };
            // Another task has taken the expired messages first.
            let releases = taken.messages.into_iter().map(|it| (it.lease, Outcome::Release));
            let releases: Vec<_> = releases.collect();
            if !releases.is_empty() {
                return self.settle(session, releases).await.map(|()| limits::RETRY_PAUSE);
            }
            request.messages_max = (2 * expired).min(limits::BATCH_MESSAGES);
        }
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
                if queue.has(BURIES) && !sources.is_empty() {
                    let all: Vec<_> = sources
                        .iter()
                        .map(|it| Box::pin(node.move_buried(session, &queue, it, sources.len())))
                        .collect();
                    return select_all(all).await.0.map(|()| Duration::ZERO);
                }
                let ttl = queue.ttl_ms(None).map(|ms| Duration::from_millis(ms.unsigned_abs()));
                let mut wait = ttl
                    .unwrap_or(Duration::MAX)
                    .clamp(limits::RETRY_PAUSE, limits::EXPIRY_INTERVAL);
                for source in sources {
                    wait = wait.min(node.expire_front(session, (&queue, &source), &account).await?);
                }
                Ok::<_, Failure>(wait)
            };
            match Box::pin(round).await {
                Ok(wait) => sleep(wait).await,
                Err(error) if error.is_temporary || error.code == Code::NotFound => {
                    sleep(limits::EXPIRY_INTERVAL).await;
                }
                Err(error) => {
                    tracing::warn!(queue = queue.name(), %error, "could not dead-letter expired messages");
                    // A busy client would otherwise start the task again at once.
                    return sleep(limits::NODE_GONE_AFTER).await;
                }
            }
        }
    })
}
