//! Checks the arguments of declarations and consumers, and converts them to labels.
//!
//! As in RabbitMQ, a name without `x-` belongs to the application and is ignored. Any other name
//! that this module does not know is rejected, because it could change the delivery.

pub(crate) mod stream;

use std::time::Duration;

use amq_protocol::protocol::exchange;
use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_broker::labels::amqp::{DELIVERY_LIMIT_END, MILLIS_END, REJECT_TO_EXCHANGE};
use duramen_broker::labels::policy::HAS_DEFAULT_LIMIT;
use duramen_metadata::Settings;
use duramen_topology::hashing::Hashed;
use duramen_topology::{Declaration, ExchangeType, names};

use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text, exact_short};
use crate::hashing;
use crate::labels::{
    ARGUMENTS, CONSUMER_TIMEOUT, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, EXPIRES,
    MAX_LENGTH, MAX_LENGTH_BYTES, MAX_PRIORITY, MESSAGE_TTL, OVERFLOW, PREFIX, QUEUE_TYPE,
    SINGLE_CONSUMER,
};

/// Arguments that only tell RabbitMQ how to store a queue.
const STORAGE_HINTS: [&str; 14] = [
    "x-queue-mode",
    "x-queue-version",
    "x-queue-master-locator",
    "x-queue-leader-locator",
    "x-quorum-initial-group-size",
    "x-quorum-target-group-size",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-ha-policy",
    "x-ha-policy-params",
    "x-ha-mode",
    "x-ha-params",
    "x-ha-sync-mode",
    "x-dead-letter-strategy",
];

/// The type of an exchange that delays messages.
pub(crate) const DELAYING: &str = "x-delayed-message";

/// Returns the labels for the arguments of a queue.
pub(crate) fn of_queue(arguments: &FieldTable) -> Result<Settings, Failure> {
    let find = |wanted: &str| given(arguments).find(|(name, _)| *name == wanted);
    let kind = find("x-queue-type").and_then(|(_, value)| as_text(value));
    if kind == Some("stream") {
        return stream::labels(arguments);
    }
    let mut labels = Settings::new();
    if kind == Some("quorum") && find("x-delivery-limit").is_none() {
        labels.insert(HAS_DEFAULT_LIMIT.to_owned(), true.to_string());
    }
    for (name, value) in given(arguments) {
        let number = |first: i64, last| number(name, value, first, last).map(|it| it.to_string());
        let (key, value) = match (name, as_text(value)) {
            ("x-message-ttl", _) => (MESSAGE_TTL, number(0, MILLIS_END)?),
            ("x-expires", _) => (EXPIRES, number(1, MILLIS_END)?),
            ("x-max-priority", _) => (MAX_PRIORITY, number(0, 255)?),
            // A lower limit than the declared one would drop messages too early.
            ("x-delivery-limit", _)
                if as_integer(value).is_some_and(|it| it == -1 || it > DELIVERY_LIMIT_END) =>
            {
                continue;
            }
            ("x-delivery-limit", _) => (DELIVERY_LIMIT, number(0, DELIVERY_LIMIT_END)?),
            ("x-dead-letter-exchange", _) => (DEAD_EXCHANGE, short_text(name, value)?),
            ("x-dead-letter-routing-key", _) => (DEAD_ROUTING_KEY, short_text(name, value)?),
            ("x-queue-type", Some(kind @ ("classic" | "quorum"))) => (QUEUE_TYPE, kind.to_owned()),
            ("x-queue-type", Some(kind)) => {
                return Err(Failure::unsupported(format!("{kind} queues")));
            }
            ("x-queue-type", None) => return Err(invalid(name, "classic, quorum or stream")),
            ("x-max-age", _) => return Err(invalid(name, "x-queue-type stream")),
            ("x-max-length", _) => (MAX_LENGTH, number(0, i64::MAX)?),
            ("x-max-length-bytes", _) => (MAX_LENGTH_BYTES, number(0, i64::MAX)?),
            ("x-overflow", Some(kind @ ("drop-head" | "reject-publish" | REJECT_TO_EXCHANGE))) => {
                (OVERFLOW, kind.to_owned())
            }
            ("x-overflow", _) => {
                return Err(invalid(name, "drop-head, reject-publish or reject-publish-dlx"));
            }
            ("x-consumer-timeout", _) => (CONSUMER_TIMEOUT, number(1, MILLIS_END)?),
            ("x-single-active-consumer", _) => match value.as_bool() {
                Some(true) => (SINGLE_CONSUMER, true.to_string()),
                Some(false) => continue,
                None => return Err(invalid(name, "a boolean")),
            },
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

/// Returns the exchange that a client of a virtual host declares, without an id.
pub(crate) fn of_exchange(host: &str, declare: &exchange::Declare) -> Result<Declaration, Failure> {
    let (mut kind, mut alternate) = (declare.kind.as_str(), None);
    let is_delaying = kind == DELAYING;
    for (name, value) in given(&declare.arguments) {
        match name {
            "alternate-exchange" => {
                alternate = Some(names::full(host, &short_text(name, value)?).into_owned())
            }
            "x-delayed-type" if is_delaying => kind = as_text(value).unwrap_or_default(),
            // Some programs pass the same arguments to their queue and their exchange.
            _ if is_of_queue(name) => {}
            _ if name.starts_with("x-") => {
                return Err(Failure::unsupported(format!("the exchange argument '{name}'")));
            }
            _ => {}
        }
    }
    let hashing = ExchangeType::Hash(Hashed::Key).name();
    let known = if kind == hashing {
        let text = |wanted: &str| {
            let found = given(&declare.arguments).find(|(name, _)| *name == wanted);
            found.map(|(name, value)| short_text(name, value)).transpose()
        };
        Some(ExchangeType::Hash(hashing::parse(text(hashing::HEADER)?, text(hashing::PROPERTY)?)?))
    } else {
        ExchangeType::parse(kind)
    };
    let unknown = || match is_delaying {
        true => invalid("x-delayed-type", "direct, fanout, topic or headers"),
        false => Failure::unsupported(format!("exchanges of the type '{kind}'")),
    };
    Ok(Declaration {
        name: names::full(host, declare.exchange.as_str()).into_owned(),
        id: 0,
        kind: known.ok_or_else(unknown)?,
        is_durable: declare.durable,
        is_auto_delete: declare.auto_delete,
        is_internal: declare.internal,
        is_delaying,
        alternate,
    })
}

/// Whether an argument means something only to a queue.
fn is_of_queue(name: &str) -> bool {
    let is_label = |key: &&str| key.strip_prefix(PREFIX) == Some(name);
    STORAGE_HINTS.contains(&name) || ARGUMENTS.iter().chain([&QUEUE_TYPE]).any(is_label)
}

/// The arguments of a consumer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsumerArguments {
    pub(crate) priority: i32,
    pub(crate) timeout: Option<Duration>,
}

pub(crate) fn of_consumer(arguments: &FieldTable) -> Result<ConsumerArguments, Failure> {
    let mut all = ConsumerArguments::default();
    for (name, value) in given(arguments) {
        match name {
            "x-priority" => all.priority = number(name, value, i32::MIN, i32::MAX)?,
            "x-consumer-timeout" => {
                all.timeout =
                    Some(Duration::from_millis(number(name, value, 1, MILLIS_END.unsigned_abs())?))
            }
            "x-cancel-on-ha-failover" => {}
            _ if !name.starts_with("x-") => {}
            _ => return Err(Failure::unsupported(format!("the consumer argument '{name}'"))),
        }
    }
    Ok(all)
}

fn number<T: TryFrom<i64> + Ord + std::fmt::Display>(
    name: &str,
    value: &AMQPValue,
    first: T,
    last: T,
) -> Result<T, Failure> {
    let number = as_integer(value).and_then(|number| T::try_from(number).ok());
    let valid = number.filter(|number| (&first..=&last).contains(&number));
    valid.ok_or_else(|| invalid(name, &format!("a number from {first} to {last}")))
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
