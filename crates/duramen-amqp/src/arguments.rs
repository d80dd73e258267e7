//! Checks the arguments of declarations and consumers, and converts them to labels.
//!
//! As in RabbitMQ, a name without `x-` belongs to the application and is ignored. Any other name
//! that this module does not know is rejected, because it could change the delivery.

use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_metadata::Settings;

use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text, exact_short};
use crate::labels::{
    ALTERNATE, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, EXPIRES, MAX_PRIORITY, MESSAGE_TTL,
};

/// Arguments that only tell RabbitMQ how to store a queue.
const STORAGE_HINTS: [&str; 9] = [
    "x-queue-mode",
    "x-queue-version",
    "x-queue-master-locator",
    "x-queue-leader-locator",
    "x-quorum-initial-group-size",
    "x-quorum-target-group-size",
    "x-max-in-memory-length",
    "x-ha-policy",
    "x-dead-letter-strategy",
];

/// The longest time in milliseconds: ten years, as in RabbitMQ.
const MILLIS_END: i64 = 315_360_000_000;

/// A message must exceed its limit before it reaches the largest `max.deliveries`.
const DELIVERY_LIMIT_END: i64 = 998;

/// Returns the labels for the arguments of a queue.
pub(crate) fn of_queue(arguments: &FieldTable) -> Result<Settings, Failure> {
    let mut labels = Settings::new();
    for (name, value) in given(arguments) {
        let number = |first, last| {
            let valid = as_integer(value).filter(|number| (first..=last).contains(number));
            let expected = || invalid(name, &format!("a number from {first} to {last}"));
            valid.map(|number| number.to_string()).ok_or_else(expected)
        };
        let (key, value) = match (name, as_text(value)) {
            ("x-message-ttl", _) => (MESSAGE_TTL, number(0, MILLIS_END)?),
            ("x-expires", _) => (EXPIRES, number(1, MILLIS_END)?),
            ("x-max-priority", _) => (MAX_PRIORITY, number(0, 255)?),
            ("x-delivery-limit", _) if as_integer(value) == Some(-1) => continue,
            ("x-delivery-limit", _) => (DELIVERY_LIMIT, number(0, DELIVERY_LIMIT_END)?),
            ("x-dead-letter-exchange", _) => (DEAD_EXCHANGE, short_text(name, value)?),
            ("x-dead-letter-routing-key", _) => (DEAD_ROUTING_KEY, short_text(name, value)?),
            ("x-queue-type", Some("classic" | "quorum")) => continue,
            ("x-queue-type", Some(kind)) => {
                return Err(Failure::unsupported(format!("{kind} queues")));
            }
            // Without a limit of the length, nothing overflows.
            ("x-overflow", _) => continue,
            ("x-single-active-consumer", _) if *value == AMQPValue::Boolean(false) => continue,
            _ if STORAGE_HINTS.contains(&name) || !name.starts_with("x-") => continue,
            _ => return Err(Failure::unsupported(format!("the queue argument '{name}'"))),
        };
        labels.insert(key.to_owned(), value);
    }
    if labels.contains_key(DEAD_ROUTING_KEY) && !labels.contains_key(DEAD_EXCHANGE) {
        return Err(invalid("x-dead-letter-routing-key", "x-dead-letter-exchange, too"));
    }
    Ok(labels)
}

/// Returns the labels for the arguments of an exchange.
pub(crate) fn of_exchange(arguments: &FieldTable) -> Result<Settings, Failure> {
    let mut labels = Settings::new();
    for (name, value) in given(arguments) {
        if name == "alternate-exchange" {
            labels.insert(ALTERNATE.to_owned(), short_text(name, value)?);
        } else if name.starts_with("x-") {
            return Err(Failure::unsupported(format!("the exchange argument '{name}'")));
        }
    }
    Ok(labels)
}

pub(crate) fn check_consumer(arguments: &FieldTable) -> Result<(), Failure> {
    given(arguments).try_for_each(|(name, value)| match name {
        "x-priority" if as_integer(value) == Some(0) => Ok(()),
        "x-cancel-on-ha-failover" => Ok(()),
        _ if !name.starts_with("x-") => Ok(()),
        _ => Err(Failure::unsupported(format!("the consumer argument '{name}'"))),
    })
}

fn given(arguments: &FieldTable) -> impl Iterator<Item = (&str, &AMQPValue)> {
    let all = arguments.inner().iter().map(|(name, value)| (name.as_str(), value));
    all.filter(|(_, value)| **value != AMQPValue::Void)
}

fn short_text(name: &str, value: &AMQPValue) -> Result<String, Failure> {
    let text = as_text(value).and_then(exact_short);
    text.map(String::from).ok_or_else(|| invalid(name, "a text of at most 255 bytes"))
}

fn invalid(name: &str, expected: &str) -> Failure {
    Code::PreconditionFailed.because(format!("invalid arg '{name}': expected {expected}"))
}
