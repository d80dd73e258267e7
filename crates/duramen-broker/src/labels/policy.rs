//! The keys of RabbitMQ's policies, and the labels that they give to a queue.
//!
//! A policy replaces the label of an argument, so the settings follow as they do for a declaration.
//! The declared value moves to a label `label.amqp.declared.KEY`.

mod definition;

use duramen_metadata::{DeadExchange, Queue, QueueChange, Settings};
use duramen_queue::keys::{self, DeadLetters};
use duramen_types::label::is_set;
use serde_json::{Map, Value};

pub use self::definition::has_effect;
pub(crate) use self::definition::{check_entry, restrict, types_of};
use super::amqp::{
    BURIES, CONSUMER_TIMEOUT, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, DELIVERY_LIMIT_END,
    EXPIRES, MAX_AGE, MAX_LENGTH, MAX_LENGTH_BYTES, MESSAGE_TTL, OVERFLOW, QueueType,
    USUAL_DELIVERIES, settings_of_arguments,
};
use super::is_operator;
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// The keys and values of a policy.
pub type Definition = Map<String, Value>;

/// The key for exchanges.
pub(crate) const ALTERNATE: &str = "alternate-exchange";

/// Of a quorum queue: it has a delivery limit of 20, unless a policy gives another.
pub const HAS_DEFAULT_LIMIT: &str = "label.amqp.has-default-limit";
const DEFAULT_DELIVERY_LIMIT: &str = "20";

/// The label of an argument is this prefix and the key in a policy.
const ARGUMENT: &str = "label.amqp.x-";
/// Followed by such a key: the declared value, which is empty if there is none.
const DECLARED: &str = "label.amqp.declared.";

/// What applies if both a declaration and a policy have a value.
#[derive(Clone, Copy)]
enum Winner {
    Smaller,
    Declared,
    Policy,
}

const OF_QUEUES: [(&str, Winner); 9] = [
    (MESSAGE_TTL, Winner::Smaller),
    (EXPIRES, Winner::Smaller),
    (MAX_LENGTH, Winner::Smaller),
    (MAX_LENGTH_BYTES, Winner::Smaller),
    (DELIVERY_LIMIT, Winner::Smaller),
    (CONSUMER_TIMEOUT, Winner::Smaller),
    (OVERFLOW, Winner::Declared),
    (DEAD_EXCHANGE, Winner::Declared),
    (DEAD_ROUTING_KEY, Winner::Declared),
];
const OF_STREAMS: [(&str, Winner); 2] =
    [(MAX_AGE, Winner::Policy), (MAX_LENGTH_BYTES, Winner::Policy)];

/// Returns the label that a key sets. The other keys only tell RabbitMQ how to store a queue.
fn label_of(key: &str) -> Option<&'static str> {
    let mut labels = OF_QUEUES.iter().chain(&OF_STREAMS).map(|(label, _)| *label);
    labels.find(|label| key_of(label) == key)
}

fn key_of(label: &str) -> &str {
    label.strip_prefix(ARGUMENT).unwrap_or(label)
}

/// Returns the value of a label. A delivery limit that is negative or very high has none.
fn text(label: &str, value: &Value) -> Option<String> {
    let is_limit = |number: i64| (0..=DELIVERY_LIMIT_END).contains(&number);
    match value {
        Value::String(text) => Some(text.clone()),
        _ if label == DELIVERY_LIMIT && !value.as_i64().is_some_and(is_limit) => None,
        _ => Some(value.to_string()),
    }
}

/// Returns the value that the declaration of a queue has given to a label.
#[must_use]
pub fn declared<'a>(settings: &'a Settings, label: &str) -> Option<&'a str> {
    match settings.get(&declared_key(label)) {
        Some(value) if value.is_empty() => None,
        Some(value) => Some(value),
        None => settings.get(label).map(String::as_str),
    }
}

/// Whether the value of a label is not the declared one.
pub(crate) fn is_given(settings: &Settings, label: &str) -> bool {
    settings.contains_key(&declared_key(label))
}

/// Whether a user has chosen a setting that a key of a policy would replace. The queue then keeps it.
#[must_use]
pub fn is_spared(settings: &Settings, key: &str) -> bool {
    if QueueType::of(settings) == QueueType::Stream {
        return false;
    }
    let implied = settings_of_arguments(settings, true);
    let differs = |name: &str| settings.get(name).is_some_and(|it| implied.get(name) != Some(it));
    let text = |label: &str| settings.get(label).map(String::as_str);
    let number = |label: &str| text(label).and_then(|it| it.parse::<u64>().ok());
    match label_of(key) {
        Some(MESSAGE_TTL) => differs(keys::TTL.name()),
        Some(CONSUMER_TIMEOUT) => differs(keys::WORKER_TIMEOUT.name()),
        // A limit that a policy has given must also go with it.
        Some(MAX_LENGTH) if is_given(settings, MAX_LENGTH) => differs(keys::MAX_LENGTH.name()),
        Some(MAX_LENGTH_BYTES) if is_given(settings, MAX_LENGTH_BYTES) => {
            differs(keys::MAX_LENGTH_BYTES.name())
        }
        Some(MAX_LENGTH | MAX_LENGTH_BYTES | OVERFLOW) => {
            let names = [keys::MAX_LENGTH.name(), keys::MAX_LENGTH_BYTES.name()];
            names.into_iter().chain([keys::OVERFLOW.name()]).any(differs)
        }
        Some(EXPIRES) => {
            let usual = number(EXPIRES).map_or_else(|| "none".to_owned(), |it| format!("{it}ms"));
            keys::IDLE_TIMEOUT.text(settings) != usual
        }
        Some(DELIVERY_LIMIT) => {
            let usual =
                number(DELIVERY_LIMIT).map_or(USUAL_DELIVERIES.into(), |it| it.saturating_add(1));
            settings.contains_key(keys::MAX_DELIVERIES.name())
                && !keys::MAX_DELIVERIES.is(settings, &usual)
        }
        Some(DEAD_EXCHANGE | DEAD_ROUTING_KEY) => {
            let routing_key = text(DEAD_ROUTING_KEY);
            let usual = text(DEAD_EXCHANGE).map(|exchange| DeadExchange { exchange, routing_key });
            let keeps = text(keys::DEAD_LETTERS.name()).is_some_and(|it| it.trim() != "drop");
            DeadExchange::of(settings) != usual || (usual.is_none() && keeps)
        }
        _ => false,
    }
}

fn declared_key(label: &str) -> String {
    [DECLARED, key_of(label)].concat()
}

fn effective(
    settings: &Settings,
    definition: &Definition,
    (label, winner): (&str, Winner),
) -> Option<String> {
    let own = declared(settings, label).map(str::to_owned);
    let Some(value) = definition.get(key_of(label)) else {
        let has_default = label == DELIVERY_LIMIT && is_set(settings, HAS_DEFAULT_LIMIT);
        return own.or_else(|| has_default.then(|| DEFAULT_DELIVERY_LIMIT.to_owned()));
    };
    let given = text(label, value);
    match winner {
        Winner::Smaller => own.into_iter().chain(given).min_by_key(|it| it.parse::<u64>().ok()),
        Winner::Declared => own.or(given),
        Winner::Policy => given,
    }
}

/// Returns the change of labels after which a queue or a stream follows a definition.
#[must_use]
pub fn change_for(settings: &Settings, definition: &Definition) -> QueueChange {
    let is_stream = QueueType::of(settings) == QueueType::Stream;
    let rules: &[_] = if is_stream { &OF_STREAMS } else { &OF_QUEUES };
    let mut change = QueueChange::default();
    for &(label, winner) in rules.iter().filter(|it| !is_spared(settings, key_of(it.0))) {
        let value = effective(settings, definition, (label, winner));
        let own = declared(settings, label);
        let moved = (value.as_deref() != own).then(|| own.unwrap_or_default().to_owned());
        for (key, value) in [(label.to_owned(), value), (declared_key(label), moved)] {
            if settings.get(&key) != value.as_ref() {
                write(&mut change, key, value);
            }
        }
    }
    if change.writes(DEAD_EXCHANGE) {
        switch_dead_letters(settings, &mut change);
    }
    change
}

fn write(change: &mut QueueChange, key: String, value: Option<String>) {
    match value {
        Some(value) => drop(change.set.insert(key, value)),
        None => change.unset.push(key),
    }
}

/// Gives a queue the settings that it would have if it had been declared with or without the exchange.
fn switch_dead_letters(settings: &Settings, change: &mut QueueChange) {
    if change.set.contains_key(DEAD_EXCHANGE) {
        change.set.insert(BURIES.to_owned(), true.to_string());
        return;
    }
    change
        .unset
        .extend([BURIES, keys::EXPIRED.name(), keys::DEAD_RETENTION.name()].map(From::from));
    if keys::DEAD_LETTERS.topic(settings).is_none() {
        change.set.extend([keys::DEAD_LETTERS.with(DeadLetters::Drop)]);
    }
}

/// Whether only a policy decides where the dead letters of a queue go.
pub(crate) fn routes_dead_letters(settings: &Settings, definition: &Definition) -> bool {
    definition.contains_key(key_of(DEAD_EXCHANGE))
        && !is_spared(settings, key_of(DEAD_EXCHANGE))
        && declared(settings, DEAD_EXCHANGE).is_none()
        && declared(settings, DEAD_ROUTING_KEY).is_none()
}

/// Makes a change write the exchange and its key, which also resets what a user has set in their place.
pub(crate) fn rewrite_dead_exchange(settings: &Settings, change: &mut QueueChange) {
    for label in [DEAD_EXCHANGE, DEAD_ROUTING_KEY] {
        if !change.writes(label) {
            write(change, label.to_owned(), settings.get(label).cloned());
        }
    }
}

/// A node restores a declared value in its own name, so no user may forge one. A declaration itself moves
/// the delivery limit.
pub(crate) fn authorize_declared(
    local: &ServingNode,
    caller: &Caller,
    before: &Queue,
    after: &Queue,
) -> Result<(), BrokerError> {
    let labels = OF_QUEUES.iter().map(|it| it.0).filter(|label| *label != DELIVERY_LIMIT);
    for key in labels.map(declared_key) {
        if before.settings.get(&key) != after.settings.get(&key) && !is_operator(local, caller) {
            return Err(BrokerError::invalid("label", format!("{key}: only a policy sets this")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn apply(settings: &mut Settings, definition: &Value) {
        let change = change_for(settings, definition.as_object().unwrap());
        settings.retain(|key, _| !change.unset.contains(key));
        settings.extend(change.set);
    }

    #[test]
    fn declaration_outlasts_any_sequence_of_policies() {
        let own = [(MESSAGE_TTL, "500"), (MAX_LENGTH, "3"), (DEAD_EXCHANGE, "")];
        let original: Settings = own.map(|(key, value)| (key.into(), value.into())).into();
        let mut settings = original.clone();
        for (definition, ttl) in [
            (json!({"message-ttl": 90, "max-length": 10, "dead-letter-exchange": "x"}), "90"),
            (
                json!({"message-ttl": 1_000, "overflow": "drop-head", "dead-letter-routing-key": "k"}),
                "500",
            ),
        ] {
            apply(&mut settings, &definition);
            assert_eq!(settings[MESSAGE_TTL], ttl);
            assert!(own.iter().all(|(key, value)| declared(&settings, key) == Some(value)));
            let repeated = change_for(&settings, definition.as_object().unwrap());
            assert_eq!(repeated, QueueChange::default());
        }
        apply(&mut settings, &json!({}));
        assert_eq!(settings, original);
    }
}
