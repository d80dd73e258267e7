//! Moves rejected and expired messages to the dead-letter exchange of their queue.
//!
//! The copy is stored before the message ends. A failure in between therefore repeats the copy, and
//! never loses the message.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_auth::Mode;
use duramen_broker::{Caller, MessageId, Operation, PeekRequest, PlainRecord, Resource, Source};
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_net::Account;
use duramen_queue::{Delivery, Outcome, Status};
use duramen_types::{Offset, QueueId, Timestamp};
use futures::future::BoxFuture;
use tokio::time::sleep;

use crate::consumer::{Leased, ready_messages};
use crate::deliveries::Lease;
use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text, short, table, text_value};
use crate::labels::{DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, Declared};
use crate::limits;
use crate::message::Message;
use crate::node::{Node, with_retries};
use crate::publish::Batch;

const DEATHS: &str = "x-death";

/// Why a message leaves its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Rejected,
    Expired,
    DeliveryLimit,
}

impl Cause {
    const fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::DeliveryLimit => "delivery_limit",
        }
    }
}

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

impl Lease {
    /// Converts the leased record.
    pub(crate) fn message(&self, record: &PlainRecord) -> Message {
        let id =
            || format!("{}/{}/{}", self.topic, self.receipt.partition.partition, record.offset);
        Message::from_record(record, self.queue.name(), id)
    }
}

/// Returns when the listener must dead-letter a message that was stored at a time.
fn expiry(queue: &Declared, message: &Message, stored_at: Timestamp) -> Option<Timestamp> {
    let ttl = queue.ttl_ms(message.ttl_ms().ok().flatten()).filter(|_| queue.has(DEAD_EXCHANGE))?;
    Some(stored_at.saturating_add_millis(ttl))
}

impl Node {
    /// Returns why a leased message must not be delivered.
    pub(crate) fn dead_letter_cause(
        &self,
        queue: &Declared,
        it: &Delivery,
        message: &Message,
    ) -> Option<Cause> {
        if queue
            .number::<u16>(DELIVERY_LIMIT)
            .is_some_and(|limit| it.attempt.saturating_sub(1) > limit)
        {
            return Some(Cause::DeliveryLimit);
        }
        let end = expiry(queue, message, it.record.timestamp)?;
        (end <= self.env.clock.now()).then_some(Cause::Expired)
    }

    /// Stores the copy of a rejected message. The record is read again, so that unacknowledged
    /// messages need no memory.
    pub(crate) async fn dead_letter_rejected(
        self: &Arc<Self>,
        caller: &Caller,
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
                with_retries(|| self.broker.peek(caller, queue.name(), request.clone())).await?;
            // A busy leader returns an empty page that continues at the same message.
            if page.next != request.start {
                break page;
            }
        };
        // After a lost lease, the message belongs to its next consumer.
        let mut same = page.messages.iter().filter(|it| it.record.offset == delivery.offset);
        let Some(found) = same.find(|it| it.deliveries == delivery.number) else { return Ok(()) };
        self.store_dead_letters(
            caller,
            queue,
            vec![(lease.message(&found.record), Cause::Rejected)],
        )
        .await
    }

    /// Dead-letters leased messages and ends them. After an error they are ready again.
    pub(crate) async fn end_dead_letters(
        self: &Arc<Self>,
        caller: &Caller,
        queue: &Declared,
        dead: Vec<(Leased, Cause)>,
    ) -> Result<(), Failure> {
        let (leases, messages): (Vec<_>, _) =
            dead.into_iter().map(|(it, cause)| (it.lease, (it.message, cause))).unzip();
        let stored = self.store_dead_letters(caller, queue, messages).await;
        let outcome = if stored.is_ok() { Outcome::DONE } else { Outcome::Release };
        let settlements = leases.into_iter().map(|lease| (lease, outcome.clone())).collect();
        stored.and(self.settle(caller, settlements).await)
    }

    async fn store_dead_letters(
        self: &Arc<Self>,
        caller: &Caller,
        queue: &Declared,
        messages: Vec<(Message, Cause)>,
    ) -> Result<(), Failure> {
        let Some(exchange) = queue.label(DEAD_EXCHANGE) else { return Ok(()) };
        let mut batch = Batch::default();
        for (mut message, cause) in messages {
            message.make_routable();
            record_death(&mut message, queue.name(), cause, self.env.clock.now());
            exchange.clone_into(&mut message.exchange);
            if let Some(key) = queue.label(DEAD_ROUTING_KEY) {
                key.clone_into(&mut message.routing_key);
                message.remove_header("CC");
            }
            // As in RabbitMQ, a dead letter without a queue is dropped.
            let mut queues = self.find_queues(&message, true).await?.unwrap_or_default();
            queues.retain(|queue| !is_cycle(&message, queue.name()));
            batch.add(self, caller, message, &queues)?;
        }
        batch.store(self, caller).await.into_values().next().map_or(Ok(()), Err)
    }

    /// Starts to dead-letter the expired messages of a queue, unless this node does so already.
    ///
    /// The task has the permissions of the client. With those of the node, any user with the right to declare
    /// a queue could write to every other queue.
    pub(crate) fn expire_messages(self: &Arc<Self>, caller: &Caller, queue: &Declared) {
        let may_read =
            || self.broker.allows(caller, Operation::Read, Resource::Queue(queue.name()));
        if !queue.has(DEAD_EXCHANGE) || !may_read() {
            return;
        }
        let mut tasks = lock(&self.expirers.0);
        if tasks.get(&queue.id()).is_none_or(TaskHandle::is_finished) {
            let is_enforced = self.broker.security_mode() == Mode::Enforce;
            let caller = if is_enforced { caller.for_call("") } else { self.own.clone() };
            let running = run_expirer(Arc::clone(self), caller, queue.clone());
            tasks.insert(queue.id(), self.env.tasks.request("amqp-expirer", running));
        }
    }

    /// Dead-letters the expired messages at the front of a partition. Returns how long to wait.
    async fn expire_front(
        self: &Arc<Self>,
        caller: &Caller,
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
            let page = Box::pin(self.broker.peek(caller, queue.name(), request.clone())).await?;
            let (now, mut expired) = (self.env.clock.now(), 0);
            for record in page.messages.into_iter().map(|it| it.record) {
                let message = Message::from_record(&record, queue.name(), String::new);
                match expiry(queue, &message, record.timestamp) {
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
            let front = ready_messages(caller, 0, expired, Some(source));
            let taken = self.take(caller, queue, &front, account).await?;
            let Some(taken) = taken else { return Ok(limits::RETRY_PAUSE) };
            // Another task has taken the expired messages first.
            let releases = taken.messages.into_iter().map(|it| (it.lease, Outcome::Release));
            let releases: Vec<_> = releases.collect();
            if !releases.is_empty() {
                return self.settle(caller, releases).await.map(|()| limits::RETRY_PAUSE);
            }
            request.messages_max = (2 * expired).min(limits::BATCH_MESSAGES);
        }
    }
}

/// Runs until the queue is deleted or the caller lacks a permission. The result is boxed, because a
/// dead letter can start another such task.
fn run_expirer(node: Arc<Node>, caller: Caller, queue: Declared) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let account = Account::open(node.broker.client_memory());
        while let Ok(Some(queue)) = node.current(&queue) {
            let round = async {
                let ttl = queue.ttl_ms(None).map(|ms| Duration::from_millis(ms.unsigned_abs()));
                let mut wait = ttl
                    .unwrap_or(Duration::MAX)
                    .clamp(limits::RETRY_PAUSE, limits::EXPIRY_INTERVAL);
                for source in node.broker.find_queue(&caller, queue.name()).await?.1 {
                    wait = wait.min(node.expire_front(&caller, (&queue, &source), &account).await?);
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

fn deaths(message: &Message) -> impl Iterator<Item = &FieldTable> {
    let all = match message.header(DEATHS) {
        Some(AMQPValue::FieldArray(all)) => all.as_slice(),
        _ => &[],
    };
    all.iter().filter_map(AMQPValue::as_field_table)
}

fn has(death: &FieldTable, field: &str, text: &str) -> bool {
    death.inner().get(field).and_then(as_text) == Some(text)
}

/// Adds the headers of RabbitMQ. `x-death` has one entry for each queue and cause, the newest first.
fn record_death(message: &mut Message, queue: &str, cause: Cause, now: Timestamp) {
    let (same, others): (Vec<_>, Vec<_>) = deaths(message)
        .cloned()
        .partition(|it| has(it, "queue", queue) && has(it, "reason", cause.name()));
    let count = same.first().and_then(|it| as_integer(it.inner().get("count")?)).unwrap_or(0);
    let mut death = table([
        ("count", AMQPValue::LongLongInt(count.saturating_add(1))),
        ("reason", text_value(cause.name())),
        ("queue", text_value(queue)),
        ("time", AMQPValue::Timestamp(now.millis_since(Timestamp::EPOCH) / 1_000)),
        ("exchange", text_value(&message.exchange)),
        ("routing-keys", AMQPValue::FieldArray(vec![text_value(&message.routing_key)].into())),
    ]);
    if let Some(expiration) = message.expiration.take() {
        death.insert(short("original-expiration"), text_value(expiration.as_str()));
    }
    let all: Vec<_> = [death].into_iter().chain(others).map(AMQPValue::FieldTable).collect();
    message.set_header(DEATHS, AMQPValue::FieldArray(all.into()));
    let exchange = message.exchange.clone();
    for (field, text) in [("reason", cause.name()), ("queue", queue), ("exchange", &exchange)] {
        let first = format!("x-first-death-{field}");
        if message.header(&first).is_none() {
            message.set_header(&first, text_value(text));
        }
        message.set_header(&format!("x-last-death-{field}"), text_value(text));
    }
}

/// Whether a message would return to a queue although no client has rejected it on the way.
fn is_cycle(message: &Message, queue: &str) -> bool {
    let mut automatic = deaths(message).take_while(|it| !has(it, "reason", Cause::Rejected.name()));
    automatic.any(|it| has(it, "queue", queue))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deaths_are_counted_and_only_a_rejection_permits_a_cycle() {
        let mut message = Message { expiration: Some("5".into()), ..Message::default() };
        let mut die = |queue, cause| {
            record_death(&mut message, queue, cause, Timestamp::EPOCH);
            let counts = deaths(&message).filter_map(|it| as_integer(&it.inner()["count"]));
            (counts.collect::<Vec<_>>(), is_cycle(&message, "work"), is_cycle(&message, "wait"))
        };
        assert_eq!(die("work", Cause::Rejected), (vec![1], false, false));
        assert_eq!(die("wait", Cause::Expired), (vec![1, 1], false, true));
        assert_eq!(die("work", Cause::Rejected), (vec![2, 1], false, false));
        assert_eq!(die("work", Cause::Expired), (vec![1, 2, 1], true, false));
        assert_eq!(message.header("x-first-death-reason"), Some(&text_value("rejected")));
        assert_eq!(message.expiration, None);
    }
}
