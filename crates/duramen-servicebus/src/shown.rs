//! Adds what a receiver learns about a message: its number, times, count and cause of death.

use std::time::Duration;

use duramen_broker::{PlainRecord, Received, Source};
use duramen_queue::{Delivery, Peeked, Status, headers};
use duramen_types::Timestamp;
use fe2o3_amqp_types::messaging::MessageId;
use serde_amqp::Value;

use crate::entity::Entity;
use crate::format::{LAST_MILLIS, ids, time};
use crate::memory;
use crate::message::Message;
use crate::node::Node;

pub(crate) const DEAD_REASON: &str = "DeadLetterReason";
pub(crate) const DEAD_DESCRIPTION: &str = "DeadLetterErrorDescription";

const STATE: &str = "x-opt-message-state";
const DEFERRED: i32 = 1;
const SCHEDULED: i32 = 2;

pub(crate) fn after(start: Timestamp, span: Duration) -> Timestamp {
    start.saturating_add_millis(span.as_millis().try_into().unwrap_or(i64::MAX))
}

pub(crate) struct Shown(Message);

impl Shown {
    /// A locked message has the time at which its call began.
    pub(crate) fn delivered(
        entity: &Entity,
        received: &Received,
        delivery: &Delivery,
        locked_at: Option<Timestamp>,
    ) -> Self {
        let mut shown = Self::new(
            entity,
            &received.source,
            &delivery.record,
            delivery.attempt.saturating_sub(1),
        );
        if let Some(start) = locked_at {
            shown.0.annotate(
                "x-opt-locked-until",
                time(after(start, received.taken.waited + received.taken.lease)),
            );
        }
        shown
    }

    pub(crate) fn peeked(entity: &Entity, source: &Source, peeked: &Peeked) -> Self {
        let mut shown = Self::new(entity, source, &peeked.record, peeked.failures);
        if peeked.status == Status::Waiting && peeked.deliveries == 0 {
            shown.0.annotate(STATE, SCHEDULED);
            if entity.is_converted() {
                let number = ids::sequence_number(
                    entity.place(source) | ids::IN_ENTITY,
                    peeked.record.offset,
                );
                shown.0.annotate("x-opt-sequence-number", number);
            }
        }
        if peeked.is_deferred() { shown.deferred(peeked.deliveries, None) } else { shown }
    }

    /// A deferral is no failure, but Service Bus counts the delivery before it.
    pub(crate) fn deferred(mut self, deliveries: u32, token: Option<Value>) -> Self {
        self.0.header.delivery_count = deliveries;
        self.0.annotate(STATE, DEFERRED);
        self.locked(token)
    }

    pub(crate) fn locked(mut self, token: Option<Value>) -> Self {
        if let Some(token) = token {
            self.0.delivery_annotations.insert(Value::Symbol("x-opt-lock-token".into()), token);
        }
        self
    }

    /// Adds the properties of AMQP 0-9-1. `queue` is the local name.
    pub(crate) fn add_rabbit_properties(&mut self, node: &Node, queue: &str, delivery: &Delivery) {
        crate::rabbit::properties::add(&mut self.0, node, queue, delivery);
    }

    /// Adds the work of showing the message to `work`.
    pub(crate) fn encode(self, work: &mut usize) -> Vec<u8> {
        *work += memory::work_of(self.0.memory_bytes);
        self.0.encode()
    }

    fn new(entity: &Entity, source: &Source, record: &PlainRecord, failures: u16) -> Self {
        let mut message = Message::from_record(record);
        let enqueued = enqueued_at(record);
        message.header.durable = true;
        message.header.delivery_count = failures.into();
        message
            .properties
            .message_id
            .get_or_insert_with(|| MessageId::String(source.shown_id(record)));
        message.annotate(
            "x-opt-sequence-number",
            ids::sequence_number(entity.place(source), record.offset),
        );
        message.annotate("x-opt-enqueued-time", time(enqueued));
        if let Some(ttl) =
            millis(record, headers::TTL).into_iter().chain(entity.policy.ttl_ms).min()
        {
            let start = enqueued.as_millis().clamp(0, LAST_MILLIS);
            message.header.ttl = Some(ttl.try_into().unwrap_or(u32::MAX));
            // Clients compute the time to live from these two.
            message.properties.creation_time = Some(start.into());
            message.properties.absolute_expiry_time =
                Some(start.saturating_add(ttl).min(LAST_MILLIS).into());
        }
        if let Some(cause) = text(record, headers::DEAD_CAUSE) {
            explain_death(&mut message, record, cause);
        }
        Self(message)
    }
}

/// Returns the time at which a message was sent, or for which it was scheduled.
pub(crate) fn enqueued_at(record: &PlainRecord) -> Timestamp {
    record.timestamp.saturating_add_millis(millis(record, headers::POSTPONE).unwrap_or(0))
}

/// Whether a message asks for a priority above the lowest.
pub(crate) fn has_priority(record: &PlainRecord) -> bool {
    millis(record, headers::PRIORITY).is_some()
}

fn millis(record: &PlainRecord, name: &str) -> Option<i64> {
    headers::millis(record, name).filter(|it| *it > 0)
}

fn text<'a>(record: &'a PlainRecord, name: &str) -> Option<&'a str> {
    str::from_utf8(record.header(name)?).ok()
}

fn explain_death(message: &mut Message, record: &PlainRecord, cause: &str) {
    if let Some((queue, _)) = text(record, headers::DEAD_SOURCE).and_then(|it| it.rsplit_once(' '))
    {
        message.annotate("x-opt-deadletter-source", queue);
    }
    let is_explained =
        [DEAD_REASON, DEAD_DESCRIPTION].iter().any(|it| message.application.contains_key(*it));
    let (reason, description) = match (cause, text(record, headers::DEAD_ERROR).unwrap_or_default())
    {
        ("failed" | "lease-expired", _) => {
            ("MaxDeliveryCountExceeded", "the message reached its limit of deliveries")
        }
        ("expired", _) => ("TTLExpiredException", "the message's time to live ended"),
        ("rejected", error) if record.key.is_none() && error.starts_with(headers::NEEDS_KEY) => (
            "Session id is null.",
            "the entity requires sessions, but the message has no id of one",
        ),
        ("rejected", error) if is_explained || error.is_empty() => return,
        other => other,
    };
    message.application.insert(DEAD_REASON.to_owned(), reason.into());
    message.application.insert(DEAD_DESCRIPTION.to_owned(), description.into());
}
