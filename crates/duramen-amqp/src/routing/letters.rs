//! Decodes dead letters and delayed messages for the broker, which routes them.

use std::collections::BTreeSet;

use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_broker::{
    DeadLetter, Envelope, ExchangeFormat, PlainRecord, Recipient, Routable, Route,
};
use duramen_metadata::DeadExchange;
use duramen_queue::DeadCause;
use duramen_topology::names;
use duramen_types::Timestamp;

use super::batch::{DELAYED_BY, seal};
use crate::format::{as_integer, as_text, nested_memory, short, table, text_value};
use crate::limits;
use crate::message::{Message, encoded_properties};

const DEATHS: &str = "x-death";

/// The format of AMQP's messages.
#[derive(Clone, Copy, Debug)]
pub struct Format;

struct Letter {
    message: Message,
    exchanges: Vec<String>,
    /// `None` for a delayed message.
    cause: Option<DeadCause>,
    was_delivered: bool,
}

impl ExchangeFormat for Format {
    fn cost(&self, record: &PlainRecord) -> (usize, usize) {
        let properties = encoded_properties(record).unwrap_or_default();
        (properties.len(), nested_memory(properties))
    }

    fn open_dead(
        &self,
        letter: &DeadLetter,
        queue: &str,
        to: DeadExchange<'_>,
        now: Timestamp,
    ) -> Box<dyn Envelope> {
        let mut message = Message::from_record(&letter.record, queue, || letter.id.clone());
        message.make_routable();
        record_death(&mut message, queue, letter.cause, now);
        to.exchange.clone_into(&mut message.exchange);
        if let Some(key) = to.routing_key {
            key.clone_into(&mut message.routing_key);
            message.remove_header("CC");
        }
        Box::new(Letter {
            message,
            exchanges: vec![to.exchange.to_owned()],
            cause: Some(letter.cause),
            was_delivered: letter.was_delivered,
        })
    }

    fn open_due(&self, record: &PlainRecord) -> Box<dyn Envelope> {
        let mut message = Message::from_record(record, "", String::new);
        let exchanges = message.header(DELAYED_BY).and_then(as_text).unwrap_or_default();
        let exchanges = exchanges
            .lines()
            .take(duramen_broker::limits::ROUTING_STEPS_MAX)
            .map(str::to_owned)
            .collect();
        message.remove_header(DELAYED_BY);
        Box::new(Letter { message, exchanges, cause: None, was_delivered: false })
    }
}

impl Envelope for Letter {
    fn exchanges(&self) -> &[String] {
        &self.exchanges
    }

    fn message(&self) -> &dyn Routable {
        &self.message
    }

    fn seal(
        self: Box<Self>,
        mut routes: Vec<Route>,
    ) -> Result<(PlainRecord, Vec<Recipient>), String> {
        self.message.routing_keys().map_err(|it| it.reason)?;
        // The listener rejects such a message at each delivery, so it could circle forever.
        if self.cause == Some(DeadCause::Rejected)
            && self
                .message
                .encode_properties()
                .is_ok_and(|it| it.len() > limits::PROPERTIES_BYTES_MAX)
        {
            return Err("its properties exceed a frame".to_owned());
        }
        let is_refused = self.cause == Some(DeadCause::Rejected) && !self.was_delivered;
        if is_refused && has_died_so_before(&self.message) {
            return Err("its queue cannot deliver it, and its route is a cycle".to_owned());
        }
        if self.cause.is_some() {
            let passed = passed_queues(&self.message);
            routes.retain(|it| !passed.contains(names::local(&it.queue.name)));
        }
        seal(self.message, routes).map_err(|it| it.reason)
    }
}

/// Returns RabbitMQ's name of a cause.
const fn reason(cause: DeadCause) -> &'static str {
    match cause {
        DeadCause::Rejected | DeadCause::TooLarge => "rejected",
        DeadCause::Expired => "expired",
        DeadCause::Failed | DeadCause::LeaseExpired => "delivery_limit",
        DeadCause::Overflow => "maxlen",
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

/// Whether the latest death repeats an earlier one, in the same queue and for the same cause.
fn has_died_so_before(message: &Message) -> bool {
    let count = deaths(message).next().and_then(|it| as_integer(it.inner().get("count")?));
    count.is_some_and(|it| it > 1)
}

/// Adds the headers of RabbitMQ. `x-death` has one entry for each queue and cause, the newest first.
fn record_death(message: &mut Message, queue: &str, cause: DeadCause, now: Timestamp) {
    let (same, others): (Vec<_>, Vec<_>) = deaths(message)
        .cloned()
        .partition(|it| has(it, "queue", queue) && has(it, "reason", reason(cause)));
    let count = same.first().and_then(|it| as_integer(it.inner().get("count")?)).unwrap_or(0);
    let keys: Vec<_> = message.routing_keys().into_iter().flatten().map(text_value).collect();
    let mut death = table([
        ("count", AMQPValue::LongLongInt(count.saturating_add(1))),
        ("reason", text_value(reason(cause))),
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
    for (field, text) in [("reason", reason(cause)), ("queue", queue), ("exchange", &exchange)] {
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
    let automatic =
        deaths(message).take_while(|it| !has(it, "reason", reason(DeadCause::Rejected)));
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
        assert_eq!(die("work", DeadCause::Rejected), (vec![1], false, false));
        assert_eq!(die("wait", DeadCause::Expired), (vec![1, 1], false, true));
        assert_eq!(die("work", DeadCause::Rejected), (vec![2, 1], false, false));
        assert_eq!(die("work", DeadCause::Expired), (vec![1, 2, 1], true, false));
        assert_eq!(message.header("x-first-death-reason"), Some(&text_value("rejected")));
        assert_eq!(message.expiration, None);
    }
}
