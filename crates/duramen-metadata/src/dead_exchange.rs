//! The exchange to which a queue sends its dead letters.

use crate::aliases::amqp;
use crate::config::Settings;
use crate::queue::QueueChange;

pub(crate) const EXCHANGE: &str = "dead.exchange";
pub(crate) const ROUTING_KEY: &str = "dead.routing.key";

/// May precede a value, so that it can be `none`.
const LITERAL: &str = "name:";

/// Where dead letters are published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadExchange<'a> {
    /// An exchange in the queue's virtual host; empty for the default one.
    pub exchange: &'a str,
    /// Replaces the message's own routing key.
    pub routing_key: Option<&'a str>,
}

impl<'a> DeadExchange<'a> {
    /// Reads the settings of a queue, at any feature level.
    #[must_use]
    pub fn of(settings: &'a Settings) -> Option<Self> {
        let value = |key, label| match settings.get(key) {
            Some(text) if text.trim() == "none" => None,
            Some(text) => Some(text.strip_prefix(LITERAL).unwrap_or(text)),
            None => settings.get(label).map(String::as_str),
        };
        Some(Self {
            exchange: value(EXCHANGE, amqp::DEAD_EXCHANGE)?,
            routing_key: value(ROUTING_KEY, amqp::DEAD_ROUTING_KEY),
        })
    }

    /// Returns the keys of the two settings, or of their labels below feature level 14.
    #[must_use]
    pub fn keys(settings: &Settings) -> [&'static str; 2] {
        if settings.contains_key(EXCHANGE) {
            [EXCHANGE, ROUTING_KEY]
        } else {
            [amqp::DEAD_EXCHANGE, amqp::DEAD_ROUTING_KEY]
        }
    }
}

/// Returns the value of a setting for a name.
pub(crate) fn literal(name: &str) -> String {
    if name.trim() == "none" || name.starts_with(LITERAL) {
        format!("{LITERAL}{name}")
    } else {
        name.to_owned()
    }
}

/// Makes a queue keep for its new exchange what it would drop, except for the settings that `is_chosen`.
pub(crate) fn keep_dead_letters(settings: &mut Settings, is_chosen: impl Fn(&str) -> bool) {
    for (key, value) in [("expired", "bury"), ("dead.retention", "unlimited")] {
        if !is_chosen(key) {
            settings.insert(key.to_owned(), value.to_owned());
        }
    }
    for (key, value) in [("dead.letters", "keep"), ("overflow", "bury")] {
        if !is_chosen(key) && settings.get(key).is_some_and(|it| it.trim() == "drop") {
            settings.insert(key.to_owned(), value.to_owned());
        }
    }
}

impl QueueChange {
    pub(crate) fn writes_dead_exchange(&self) -> bool {
        [EXCHANGE, ROUTING_KEY, amqp::DEAD_EXCHANGE, amqp::DEAD_ROUTING_KEY]
            .iter()
            .any(|key| self.writes(key))
    }
}
