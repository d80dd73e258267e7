//! Labels: settings in which listeners keep their state, on a topic, a queue or the cluster. Those named
//! here are also read outside their listener.

use std::collections::BTreeMap;

/// The start of every label's key.
pub const PREFIX: &str = "label.";

/// Size of all labels of one topic or queue. Every node keeps all labels in memory.
pub const BYTES_MAX: usize = 32 << 10;

/// From feature level 14, the rules of a queue have this size of their own: 2,000 ordinary ones.
pub const RULES_BYTES_MAX: usize = 512 << 10;

/// The memory of a label besides its key and its value.
pub const OVERHEAD_BYTES: usize = 64;

/// Of a queue: the URL to which the Pub/Sub listener pushes its messages.
pub const PUSH_ENDPOINT: &str = "label.pubsub.push.endpoint";

/// Of an AMQP queue: its backlog may have times to live that only listeners have applied.
pub const WAS_POLLED: &str = "label.amqp.was-polled";

/// Of a topic: Pub/Sub has deleted it. A node removes it when its queues are empty.
pub const RETIRED: &str = "label.pubsub.deleted";

/// Of an upgraded cluster: up to this timestamp, Pub/Sub shows a record's position as its id.
pub const POSITION_IDS_UNTIL: &str = "label.pubsub.position.ids.until";

/// Its value until `cluster finalize` has stored a time.
pub const POSITION_IDS_PENDING: i64 = i64::MAX;

/// Of a topic or a queue: the full name with which Pub/Sub has created it.
pub const PUBSUB_NAME: &str = "label.pubsub.name";

/// Whether the key of a setting names a label.
#[must_use]
pub fn is_label(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Whether a flag is set. Earlier versions have stored any value that a user gave.
#[must_use]
pub fn is_set(settings: &BTreeMap<String, String>, flag: &str) -> bool {
    settings.get(flag).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Returns the value of a setting without the query of a push endpoint, which may be a secret.
#[must_use]
pub fn without_secret<'a>(key: &str, value: &'a str) -> &'a str {
    value.split_once('?').filter(|_| key == PUSH_ENDPOINT).map_or(value, |(start, _)| start)
}

/// Returns the size of the labels among some settings.
#[must_use]
pub fn bytes(settings: &BTreeMap<String, String>) -> usize {
    bytes_with_prefix(settings, PREFIX)
}

/// Returns the size of the labels whose keys have a prefix.
#[must_use]
pub fn bytes_with_prefix(settings: &BTreeMap<String, String>, prefix: &str) -> usize {
    let labels = settings.iter().filter(|(key, _)| key.starts_with(prefix));
    labels.map(|(key, value)| OVERHEAD_BYTES + key.len() + value.len()).sum()
}
