//! The labels that describe AMQP queues and exchanges, and the names of their Duramen objects.
//!
//! A user with AlterConfigs on a queue can write any label. A label therefore never grants a
//! permission, and an invalid value counts as absent. The broker authorizes the labels that route
//! messages or delete topics, and records the owner of those for dead letters.

use std::fmt;
use std::ops::Bound;
use std::str::FromStr;
use std::sync::Arc;

use duramen_metadata::{Queue, Settings, is_topic_name};
use duramen_types::{NodeId, QueueId};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits;

/// A random id that distinguishes a queue or exchange from an earlier one with the same name. Unlike
/// the queue's id, it survives a restore.
pub(crate) const ID: &str = "label.amqp.id";
pub(crate) const DURABLE: &str = "label.amqp.durable";
pub(crate) const AUTO_DELETE: &str = "label.amqp.auto-delete";

/// Of an exclusive queue: its [`Owner`].
pub(crate) const OWNER: &str = "label.amqp.owner";
pub(crate) const MESSAGE_TTL: &str = "label.amqp.x-message-ttl";
pub(crate) const EXPIRES: &str = "label.amqp.x-expires";
pub(crate) const MAX_PRIORITY: &str = "label.amqp.x-max-priority";
pub(crate) const DELIVERY_LIMIT: &str = "label.amqp.x-delivery-limit";
/// Followed by a node's id: the numbers of its consumers and exclusive consumers.
pub(crate) const CONSUMERS: &str = "label.amqp.consumers.";
/// Of an auto-delete queue: it has had a consumer.
pub(crate) const CONSUMED: &str = "label.amqp.consumed";
/// Of a queue with `x-expires`: when it was last used, in milliseconds since 1970.
pub(crate) const USED_AT: &str = "label.amqp.used-at";

pub(crate) const TYPE: &str = "label.amqp.type";
pub(crate) const INTERNAL: &str = "label.amqp.internal";

pub(crate) use duramen_broker::EXCHANGE_PREFIX;
pub(crate) use duramen_broker::labels::{ALTERNATE, BINDING, DELETING};
pub(crate) use duramen_metadata::{DEAD_EXCHANGE, DEAD_ROUTING_KEY};

/// Returns the name of the Duramen queue that stores an exchange.
pub(crate) fn exchange_queue(exchange: &str) -> String {
    [EXCHANGE_PREFIX, exchange].concat()
}

/// Returns the topic with the messages of a queue at one level of priority. The name starts like
/// that of the queue, so that a permission for a prefix covers both.
pub(crate) fn topic_name(queue: &str, level: usize) -> String {
    if level == 0 && is_topic_name(queue) {
        return queue.to_owned();
    }
    let allowed = |it: char| if it.is_ascii_alphanumeric() || ".-".contains(it) { it } else { '_' };
    let start: String = queue.chars().take(200).map(allowed).collect();
    format!("{start}.{level}.{:016x}", xxh3_64(queue.as_bytes()))
}

/// Returns the number of topics of a queue with this `x-max-priority`.
pub(crate) fn levels(priority_max: u8) -> usize {
    limits::PRIORITY_WEIGHTS.len().min(usize::from(priority_max) + 1)
}

/// Returns labels with the value `true` for the flags that are set.
pub(crate) fn flags<const N: usize>(all: [(&str, bool); N]) -> Settings {
    all.iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(key, _)| ((*key).into(), "true".into()))
        .collect()
}

/// The connection that owns an exclusive queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) node: NodeId,
    /// A random number.
    pub(crate) connection: u64,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.node, self.connection)
    }
}

/// A Duramen queue that is an AMQP queue or stores an exchange.
#[derive(Clone, Debug)]
pub(crate) struct Declared(pub(crate) Arc<Queue>);

impl Declared {
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn id(&self) -> QueueId {
        self.0.id
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.0.settings.get(key).map(String::as_str)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.0.settings.contains_key(key)
    }

    pub(crate) fn number<T: FromStr>(&self, key: &str) -> Option<T> {
        self.label(key)?.parse().ok()
    }

    /// Returns the keys and values of the labels that start with a prefix.
    pub(crate) fn labels(&self, prefix: &'static str) -> impl Iterator<Item = (&str, &str)> {
        let all = self.0.settings.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        all.map(|(key, it)| (key.as_str(), it.as_str()))
            .take_while(move |it| it.0.starts_with(prefix))
    }

    /// Whether an AMQP client has declared the queue.
    pub(crate) fn is_from_amqp(&self) -> bool {
        self.has(ID)
    }

    pub(crate) fn is_exchange(&self) -> bool {
        self.name().starts_with(EXCHANGE_PREFIX)
    }

    /// Whether the deletion of the queue has begun. Its topics are deleted first.
    pub(crate) fn is_half_deleted(&self) -> bool {
        let has_begun = self.has(DELETING) || self.0.topics.is_empty();
        self.is_from_amqp() && !self.is_exchange() && has_begun
    }

    pub(crate) fn owner(&self) -> Option<Owner> {
        let (node, connection) = self.label(OWNER)?.split_once(' ')?;
        Some(Owner { node: NodeId::new(node.parse().ok()?), connection: connection.parse().ok()? })
    }

    /// Returns the number of the queue's own topics.
    pub(crate) fn levels(&self) -> usize {
        levels(self.number(MAX_PRIORITY).unwrap_or(0))
    }

    /// Returns the level that stores a priority. Only priority 0 has the lowest level.
    pub(crate) fn level(&self, priority: u8) -> usize {
        let priority_max: u8 = self.number(MAX_PRIORITY).unwrap_or(0);
        let scaled = usize::from(priority.min(priority_max)) * (levels(priority_max) - 1);
        scaled.div_ceil(usize::from(priority_max.max(1)))
    }

    /// Returns the shorter of the queue's time to live and that of a message, in milliseconds.
    pub(crate) fn ttl_ms(&self, own_ms: Option<u64>) -> Option<i64> {
        let shorter = own_ms.into_iter().chain(self.number(MESSAGE_TTL)).min()?;
        let millis = if shorter == 0 { limits::TTL_OF_ZERO_MS } else { shorter };
        Some(i64::try_from(millis).unwrap_or(i64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_has_its_own_valid_topics() {
        assert_eq!(topic_name("jobs", 0), "jobs");
        // Existing queues depend on this hash.
        assert_eq!(topic_name("celery@a", 0), "celery_a.0.c265d67dd9628b4a");
        let long = "é".repeat(124);
        let names = [("a@b", 0), ("a#b", 0), ("a_b", 0), ("a_b", 1), ("..", 0), (&long, 2)];
        let topics =
            std::collections::BTreeSet::from(names.map(|(it, level)| topic_name(it, level)));
        assert_eq!(topics.iter().filter(|name| is_topic_name(name)).count(), names.len());
    }

    #[test]
    fn priorities_share_three_levels() {
        let levels = |priority_max: &str| {
            let settings = [(MAX_PRIORITY.to_owned(), priority_max.to_owned())].into();
            let queue = Declared(Arc::new(Queue { settings, ..Queue::default() }));
            [0, 1, 2, 5, 6, 255].map(|priority| queue.level(priority))
        };
        assert_eq!(levels("0"), [0; 6]);
        assert_eq!(levels("invalid"), [0; 6]);
        assert_eq!(levels("1"), [0, 1, 1, 1, 1, 1]);
        assert_eq!(levels("2"), [0, 1, 2, 2, 2, 2]);
        assert_eq!(levels("10"), [0, 1, 1, 1, 2, 2]);
    }
}
