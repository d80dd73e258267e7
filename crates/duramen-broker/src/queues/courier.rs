//! Runs a task for each partition of a queue with a dead-letter exchange. It claims the dead letters,
//! routes them, and returns them to the dispatcher's mover with their copies.
//!
//! The routing is outside of the dispatcher, because it waits for quotas and for the metadata.

mod post;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_auth::Proof;
use duramen_boxed::boxed;
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_metadata::aliases::amqp::is_polled;
use duramen_metadata::{DeadExchange, Queue};
use duramen_queue::{Call, DeadCause, Peeked, Reply};
use duramen_types::{ErrorKind, FeatureLevel, LedgerId, Offset, Timestamp, TopicPartition};
use tokio::time::{Instant, sleep};

use self::post::Post;
use super::Queues;
use super::letters::{Addresser, DeadLetter};
use super::sources::{OpenQueue, Source};
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// How long the node that has set an exchange works for the leader, which starts its tasks in intervals.
const HEAD_START: Duration = limits::QUEUES_INTERVAL.saturating_mul(3);

/// Refused dead letters are not tried again for this many times as long as they have taken.
const HELD_PAUSE_FACTOR: u32 = 10;

/// The tasks of this node.
#[derive(Debug, Default)]
pub(super) struct Couriers(Mutex<BTreeMap<(LedgerId, TopicPartition), TaskHandle<()>>>);

impl Couriers {
    pub(super) fn forget_finished(&self) {
        lock(&self.0).retain(|_, task| !task.is_finished());
    }

    /// Ends all tasks when the result is dropped.
    pub(super) fn until_dropped(&self) -> impl Drop + Send {
        struct Running<'a>(&'a Couriers);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                lock(&self.0.0).clear();
            }
        }
        Running(self)
    }
}

/// Why a node runs a courier.
#[derive(Clone)]
pub(super) enum Duty {
    /// It leads the partition. Below feature level 14, the leader may be unable to route, so every node does.
    Leader,
    /// It has set the exchange at this time.
    Author(Instant),
    /// The setting has no owner, and this client of the node lends its permissions.
    Lender(Session),
}

pub(super) fn needs_courier(queue: &Queue) -> bool {
    DeadExchange::of(&queue.settings).is_some() && !is_polled(&queue.settings)
}

/// With the node's own permissions, any user who may declare a queue could write to every other one.
fn needs_lender(local: &ServingNode, queue: &Queue) -> bool {
    queue.owners.dead_exchange.is_none() && local.guard.is_enforced()
}

impl Duty {
    fn applies(&self, local: &ServingNode, queue: &Queue, source: &Source) -> bool {
        if !needs_courier(queue) || needs_lender(local, queue) != matches!(self, Self::Lender(_)) {
            return false;
        }
        match (self, queue.holder) {
            (Self::Lender(client), _) => {
                client.allows(Operation::Read, Resource::Queue(&queue.name))
            }
            (Self::Author(since), _) if since.elapsed() < HEAD_START => true,
            _ if local.metadata().level() < FeatureLevel::FOURTEEN => true,
            (_, Some(holder)) => holder.node == local.host.identity().node,
            (_, None) => {
                local.replicas.get(source.id).is_some_and(|it| it.group.serving_term().is_some())
            }
        }
    }
}

impl Queues {
    /// If the dead-letter exchange of a queue has no owner, lets it use the permissions of a client that
    /// may read the queue.
    pub fn lend_permissions(&self, client: &Session, queue: &Arc<Queue>) {
        if let Ok(local) = self.gate.local()
            && needs_lender(local, queue)
            && needs_courier(queue)
            && !matches!(client.identity().proof, Proof::Node(_))
        {
            self.start_couriers(
                local,
                queue,
                &Duty::Lender(client.for_call("").self_metered().into()),
            );
        }
    }

    pub(super) fn start_couriers(&self, local: &Arc<ServingNode>, queue: &Arc<Queue>, duty: &Duty) {
        let sources = OpenQueue::own(self, local, Arc::clone(queue)).sources();
        for source in sources.into_iter().filter(|it| duty.applies(local, queue, it)) {
            let key = (source.ledger, source.id);
            let mut tasks = lock(&self.couriers.0);
            if tasks.get(&key).is_none_or(TaskHandle::is_finished) {
                let courier = Courier {
                    queues: self.clone(),
                    queue: Arc::clone(queue),
                    source,
                    duty: duty.clone(),
                    held: None,
                };
                tasks.insert(key, local.env.tasks.request("queue-courier", courier.run()));
            }
        }
    }
}

struct Courier {
    queues: Queues,
    queue: Arc<Queue>,
    source: Source,
    duty: Duty,
    held: Option<Held>,
}

/// Refused dead letters stay in their queue, and the later ones pass them.
#[derive(Clone, Copy)]
struct Held {
    last: (Timestamp, Offset),
    retry_at: Instant,
}

impl Courier {
    fn run(mut self) -> duramen_env::Boxed<'static> {
        Box::pin(async move {
            while self.current().is_some() {
                let before = self.held.map(|it| it.last);
                if let Err(error) = self.pass_batch().await {
                    if is_refusal(&error) {
                        self.warn(&error);
                        sleep(limits::HELD_RETRY).await;
                    }
                    sleep(limits::QUEUES_INTERVAL).await;
                }
                let is_over =
                    |it: &mut Held| Some(it.last) == before && it.retry_at <= Instant::now();
                // The next client may have the missing permission.
                if self.held.take_if(is_over).is_some() && matches!(self.duty, Duty::Lender(_)) {
                    break;
                }
            }
            if let Ok(local) = self.queues.gate.local() {
                let release = Call::Discard {
                    claimant: local.host.identity().node.get(),
                    offsets: Vec::new(),
                };
                drop(
                    OpenQueue::own(&self.queues, local, self.queue)
                        .call_within((self.source.id, self.source.ledger), release, Duration::ZERO)
                        .await,
                );
            }
        })
    }

    /// Returns the queue as it is now, while this task has a duty.
    fn current(&self) -> Option<Arc<Queue>> {
        let open = self.queues.reopen(&self.queue).ok()?;
        let applies = open.has_ledger(self.source.id.topic, self.source.ledger)
            && self.duty.applies(open.local, &open.queue, &self.source);
        applies.then_some(open.queue)
    }

    fn writer(&self, queue: &Queue) -> Session {
        match &self.duty {
            Duty::Lender(client) => client.clone(),
            _ => self
                .queues
                .exchange_owner(queue)
                .unwrap_or_else(|| self.queues.gate.own_session().self_metered().into()),
        }
    }

    fn warn(&self, error: &BrokerError) {
        tracing::warn!(queue = self.queue.name, %error, "could not dead-letter messages to their exchange");
    }

    async fn claim(&self) -> Result<Vec<Peeked>, BrokerError> {
        let open = self.queues.reopen(&self.queue)?;
        self.writer(&open.queue).writes().wait_for_short_debt().await;
        let claimant = open.local.host.identity().node.get();
        let wait = if self.held.is_some() { limits::WAIT_SLICE } else { limits::LONG_WAIT };
        let call = if open.local.metadata().level() >= FeatureLevel::FOURTEEN {
            Call::Collect { claimant, wait, after: self.held.map(|it| it.last) }
        } else if self.held.is_none() {
            Call::Claim { claimant, wait }
        } else {
            sleep(wait).await;
            return Ok(Vec::new());
        };
        match open.call_long(&self.source, call).await? {
            Some(Reply::Page(page)) => Ok(page.messages),
            Some(_) => Err(BrokerError::UnexpectedAnswer),
            None => Ok(Vec::new()),
        }
    }

    #[boxed]
    async fn pass_batch(&mut self) -> Result<(), BrokerError> {
        let claimed = self.claim().await?;
        let Some(queue) = self.current() else { return Ok(()) };
        let started = Instant::now();
        let writer = self.writer(&queue);
        let mut addresser = Addresser::new(&self.queues, &queue, &writer, &writer);
        let mut post = Post::new(self.queues.reopen(&queue)?, &self.source, &writer);
        let mut refused = None;
        for Peeked { record, cause, time, deliveries, .. } in claimed {
            let offset = record.offset;
            let id = format!("{}/{}/{offset}", self.source.topic, self.source.id.partition);
            let cause = cause.unwrap_or(DeadCause::Expired);
            let letter = DeadLetter { record, id, cause, was_delivered: deliveries > 0 };
            match addresser.address(&letter).await {
                Ok(parcel) => post.add(offset, parcel).await?,
                Err(error) if is_refusal(&error) => {
                    refused = Some((error, (time.unwrap_or(Timestamp::MIN), offset)))
                }
                Err(error) => return post.send().await.and(Err(error)),
            }
        }
        let pause = (started.elapsed() * HELD_PAUSE_FACTOR).min(limits::HELD_RETRY);
        post.send().await?;
        if let Some((error, last)) = refused {
            if self.held.is_none() {
                self.warn(&error);
            }
            let retry_at = self.held.map_or(started + limits::HELD_RETRY, |it| it.retry_at) + pause;
            self.held = Some(Held { last, retry_at });
        }
        Ok(())
    }
}

/// Whether an error lasts until a user changes something.
fn is_refusal(error: &BrokerError) -> bool {
    !matches!(error.kind(), ErrorKind::Retry | ErrorKind::Fenced) && !super::is_deleted(error)
}
