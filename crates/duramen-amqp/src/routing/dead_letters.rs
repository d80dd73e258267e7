//! Moves rejected and expired messages to the dead-letter exchange of their queue.
//!
//! The copy is stored before the message ends. A failure in between therefore repeats the copy, and
//! never loses the message.
//!
//! A copy needs the permissions of the user who has set the exchange, and those of the consumer that
//! has rejected or found the message. Neither lends its permissions to the other.

use std::collections::BTreeSet;
use std::sync::Arc;

use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_auth::Proof;
use duramen_broker::{
    BrokerError, MessageId, Operation, PeekRequest, PlainRecord, Resource, Session,
};
use duramen_net::{Account, Charge};
use duramen_queue::{Delivery, Outcome};
use duramen_topology::names;
use duramen_types::Timestamp;

use super::batch::Batch;
use super::expiry::polled::expiry;
use crate::deliveries::Lease;
use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text, nested_memory, short, table, text_value};
use crate::labels::{DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, Declared};
use crate::message::{Message, encoded_properties};
use crate::meter::Meter;
use crate::node::{Node, with_retries};

const DEATHS: &str = "x-death";

/// Why a message leaves its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Rejected,
    Expired,
    DeliveryLimit,
    Overflow,
}

impl Cause {
    const fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::DeliveryLimit => "delivery_limit",
            Self::Overflow => "maxlen",
        }
    }
}

/// A message that leaves its queue. It waits as a record, because its decoded headers can take a
/// hundred times the memory.
pub(crate) struct DeadLetter {
    pub(crate) record: PlainRecord,
    /// For a record of another protocol that has no message id.
    pub(crate) id: String,
    pub(crate) cause: Cause,
}

impl Lease {
    /// Converts the leased record.
    pub(crate) fn message(&self, record: &PlainRecord) -> Message {
        Message::from_record(record, self.queue.local_name(), || self.message_id(record))
    }

    pub(crate) fn dead_letter(&self, record: &PlainRecord, cause: Cause) -> DeadLetter {
        DeadLetter { record: record.clone(), id: self.message_id(record), cause }
    }

    fn message_id(&self, record: &PlainRecord) -> String {
        format!("{}/{}/{}", self.topic, self.receipt.partition.partition, record.offset)
    }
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
        let end = expiry(queue, message, &it.record)?;
        (end <= self.env.clock.now()).then_some(Cause::Expired)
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
            vec![lease.dead_letter(&found.record, Cause::Rejected)],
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

    /// Stores copies. The consumer pays for a message that it rejects, and the owner for any other.
    pub(crate) async fn store_dead_letters(
        self: &Arc<Self>,
        session: &Session,
        queue: &Declared,
        messages: Vec<DeadLetter>,
    ) -> Result<(), Failure> {
        let exchange = queue.label(DEAD_EXCHANGE).filter(|_| !messages.is_empty());
        let Some(exchange) = exchange else { return Ok(()) };
        let owner = self.dead_letter_owner(queue);
        let is_node = matches!(session.identity().proof, Proof::Node(_));
        let writer = owner.as_ref().filter(|_| is_node).unwrap_or(session);
        let is_rejected = messages.iter().all(|it| it.cause == Cause::Rejected);
        let payer = owner.as_ref().filter(|_| !is_rejected).unwrap_or(session);
        let (mut batch, mut meter) = (Batch::default(), Meter::new(self, payer));
        for DeadLetter { record, id, cause } in messages {
            let _charge = self.pay_for_decoding(&record, &mut meter).await?;
            let mut message = Message::from_record(&record, queue.local_name(), || id.clone());
            message.make_routable();
            record_death(&mut message, queue.local_name(), cause, self.env.clock.now());
            exchange.clone_into(&mut message.exchange);
            if let Some(key) = queue.label(DEAD_ROUTING_KEY) {
                key.clone_into(&mut message.routing_key);
                message.remove_header("CC");
            }
            // As in RabbitMQ, a dead letter without a queue is dropped.
            let mut queues = self
                .find_queues(&names::host(queue.name()), &message, true, &mut meter)
                .await?
                .unwrap_or_default();
            let passed = passed_queues(&message);
            queues.retain(|route| !passed.contains(route.queue.local_name()));
            batch.add(self, writer, message, &queues)?;
        }
        payer.writes().pay(batch.bytes).await;
        if let Some(owner) = &owner {
            self.authorize_owner(owner, queue, &batch)?;
        }
        batch.store(self, writer, &|| {}).await.into_values().next().map_or(Ok(()), Err)
    }

    /// Returns the charge for the decoded properties of a record, unless they are small.
    async fn pay_for_decoding(
        &self,
        record: &PlainRecord,
        meter: &mut Meter<'_>,
    ) -> Result<Option<Charge>, BrokerError> {
        let properties = encoded_properties(record).unwrap_or_default();
        let bytes = nested_memory(properties);
        if bytes <= duramen_net::limits::UNCOUNTED_BYTES {
            return Ok(None);
        }
        meter.spend(properties.len()).await;
        let charge = Account::open(self.broker.client_memory()).take_now(bytes);
        charge.map(Some).ok_or(BrokerError::Overloaded)
    }

    fn authorize_owner(
        &self,
        owner: &Session,
        queue: &Declared,
        batch: &Batch,
    ) -> Result<(), Failure> {
        let write = |topic: String| owner.authorize(Operation::Write, Resource::Topic(&topic));
        let reading = self.broker.queues().authorize_exchange_owner(owner, &queue.0);
        reading.and_then(|()| batch.topics().try_for_each(write)).map_err(|error| match error {
            BrokerError::Denied { .. } => Code::AccessRefused.because(format!(
                "the dead letters of queue '{}' need the permissions of the user who has set its \
                 dead-letter exchange: {error}",
                queue.name()
            )),
            error => error.into(),
        })
    }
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
    let keys: Vec<_> = message.routing_keys().into_iter().flatten().map(text_value).collect();
    let mut death = table([
        ("count", AMQPValue::LongLongInt(count.saturating_add(1))),
        ("reason", text_value(cause.name())),
        ("queue", text_value(queue)),
        ("time", AMQPValue::Timestamp(now.millis_since(Timestamp::EPOCH) / 1_000)),
        ("exchange", text_value(&message.exchange)),
        ("routing-keys", AMQPValue::FieldArray(keys.into())),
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

/// Returns the queues that a message has left since a client last rejected it. Its return to one of
/// them would be an endless cycle.
fn passed_queues(message: &Message) -> BTreeSet<&str> {
    let automatic = deaths(message).take_while(|it| !has(it, "reason", Cause::Rejected.name()));
    automatic.filter_map(|it| as_text(it.inner().get("queue")?)).collect()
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
            let passed = passed_queues(&message);
            (counts.collect::<Vec<_>>(), passed.contains("work"), passed.contains("wait"))
        };
        assert_eq!(die("work", Cause::Rejected), (vec![1], false, false));
        assert_eq!(die("wait", Cause::Expired), (vec![1, 1], false, true));
        assert_eq!(die("work", Cause::Rejected), (vec![2, 1], false, false));
        assert_eq!(die("work", Cause::Expired), (vec![1, 2, 1], true, false));
        assert_eq!(message.header("x-first-death-reason"), Some(&text_value("rejected")));
        assert_eq!(message.expiration, None);
    }
}
