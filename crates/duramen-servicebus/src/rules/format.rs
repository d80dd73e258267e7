//! A rule as its client gave it, and its label, which is JSON.

use std::collections::BTreeMap;

pub(crate) use duramen_broker::labels::servicebus::RULE as PREFIX;
use duramen_metadata::Settings;
use serde::{Deserialize, Serialize};

/// The system properties of a correlation filter, in XML and in AMQP. Both have this order.
pub(crate) const CORRELATED: [(&str, &str); 8] = [
    ("CorrelationId", "correlation-id"),
    ("MessageId", "message-id"),
    ("To", "to"),
    ("ReplyTo", "reply-to"),
    ("Label", "label"),
    ("SessionId", "session-id"),
    ("ReplyToSessionId", "reply-to-session-id"),
    ("ContentType", "content-type"),
];

/// Returns the names in XML of the system properties that a correlation filter can compare.
#[must_use]
pub fn correlated_fields() -> [&'static str; 8] {
    CORRELATED.map(|(name, _)| name)
}

/// Named values, each with its type in XML Schema and its text.
pub(crate) type Constants = BTreeMap<String, (String, String)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rule {
    #[serde(rename = "if")]
    pub(crate) filter: Filter,
    #[serde(rename = "do", default, skip_serializing_if = "Option::is_none")]
    pub(crate) action: Option<Sql>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Filter {
    True,
    False,
    Sql(Sql),
    /// System properties and user properties.
    #[serde(rename = "equal")]
    Correlation(BTreeMap<String, String>, Constants),
}

/// A text and its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sql(pub(crate) String, pub(crate) Constants);

impl Rule {
    pub(crate) fn label(&self, name: &str) -> (String, String) {
        (format!("{PREFIX}{name}"), serde_json::to_string(self).expect("all keys are strings"))
    }
}

/// Returns the readable rules of a queue, ordered by name.
pub(crate) fn rules(settings: &Settings) -> impl Iterator<Item = (&str, Rule)> {
    texts(settings).filter_map(|(name, text)| Some((name, serde_json::from_str(text).ok()?)))
}

/// Returns the names and texts of all its rules.
pub(crate) fn texts(settings: &Settings) -> impl Iterator<Item = (&str, &str)> + Clone {
    settings.iter().filter_map(|(key, text)| Some((key.strip_prefix(PREFIX)?, text.as_str())))
}
