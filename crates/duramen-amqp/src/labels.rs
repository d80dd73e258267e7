//! The labels that describe AMQP queues.
//!
//! A user with AlterConfigs on a queue can write any label. A label therefore never grants a
//! permission, and an invalid value counts as absent. The broker authorizes the labels that route
//! messages or delete topics, and records the owner of those for dead letters.

use std::ops::Bound;
use std::str::FromStr;
use std::sync::Arc;

use duramen_metadata::{Queue, Settings};
use duramen_queue::keys;
use duramen_topology::names;
use duramen_types::{NodeId, QueueId};

use crate::limits;

/// Of an exclusive queue with a topic: the node and the number of its connection.
pub(crate) const OWNER: &str = "label.amqp.owner";
pub(crate) const MESSAGE_TTL: &str = "label.amqp.x-message-ttl";
pub(crate) const EXPIRES: &str = "label.amqp.x-expires";
pub(crate) const MAX_LENGTH: &str = "label.amqp.x-max-length";
pub(crate) const MAX_LENGTH_BYTES: &str = "label.amqp.x-max-length-bytes";
pub(crate) const OVERFLOW: &str = "label.amqp.x-overflow";
pub(crate) const SINGLE_CONSUMER: &str = "label.amqp.x-single-active-consumer";
pub(crate) const CONSUMER_TIMEOUT: &str = "label.amqp.x-consumer-timeout";
pub(crate) const QUEUE_TYPE: &str = "label.amqp.x-queue-type";
pub(crate) const DELIVERY_LIMIT: &str = "label.amqp.x-delivery-limit";
/// The queue makes its own dead letters, and the listener moves them to the dead-letter exchange.
pub(crate) const BURIES: &str = "label.amqp.buries";
/// Of an auto-delete queue: it has had a consumer.
pub(crate) const CONSUMED: &str = "label.amqp.consumed";
/// Of a [lingering](crate::lingering) queue: when its last consumer left, in milliseconds since 1970.
pub(crate) const ENDED_AT: &str = "label.amqp.ended-at";
/// Of a queue with `x-expires`: when it was last used, in milliseconds since 1970.
pub(crate) const USED_AT: &str = "label.amqp.used-at";

/// The start of these labels. That of an argument continues with its name.
pub(crate) const PREFIX: &str = "label.amqp.";

pub(crate) use duramen_broker::EXCHANGE_PREFIX;
pub(crate) use duramen_broker::labels::{DELETING, topic_name};
pub(crate) use duramen_metadata::{DEAD_EXCHANGE, DEAD_ROUTING_KEY, Holder};
pub(crate) use duramen_topology::labels::{AUTO_DELETE, CONSUMERS, DURABLE, ID, MAX_PRIORITY};

/// Returns the number of topics of a queue with this `x-max-priority` below feature level 9.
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

/// A Duramen queue as AMQP sees it.
#[derive(Clone, Debug)]
pub(crate) struct Declared(pub(crate) Arc<Queue>);

impl Declared {
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// The name within its virtual host.
    pub(crate) fn local_name(&self) -> &str {
        names::local(self.name())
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

    /// Whether the listeners must find the expired messages themselves.
    pub(crate) fn is_polled(&self) -> bool {
        self.has(DEAD_EXCHANGE) && !self.has(BURIES)
    }

    pub(crate) fn is_exchange(&self) -> bool {
        self.name().starts_with(EXCHANGE_PREFIX)
    }

    /// Whether the deletion of the queue has begun. Its topics are deleted first.
    pub(crate) fn is_half_deleted(&self) -> bool {
        let has_begun = self.has(DELETING) || self.0.topics.is_empty();
        self.is_from_amqp() && !self.is_exchange() && self.0.holder.is_none() && has_begun
    }

    /// Whether the queue has ended, and only collects messages for a successor.
    pub(crate) fn is_lingering(&self) -> bool {
        self.is_from_amqp() && self.has(ENDED_AT) && !self.is_half_deleted()
    }

    /// Whether AMQP clients see the queue.
    pub(crate) fn is_visible(&self) -> bool {
        !self.is_exchange() && !self.is_half_deleted() && !self.is_lingering()
    }

    pub(crate) fn owner(&self) -> Option<Holder> {
        self.0.holder.or_else(|| self.labelled_owner())
    }

    fn labelled_owner(&self) -> Option<Holder> {
        let (node, connection) = self.label(OWNER)?.split_once(' ')?;
        Some(Holder { node: NodeId::new(node.parse().ok()?), connection: connection.parse().ok()? })
    }

    /// Returns how many topics of its own the queue may have.
    pub(crate) fn levels(&self) -> usize {
        levels(self.number(MAX_PRIORITY).unwrap_or(0))
    }

    /// Returns the level that stores a priority. Only priority 0 has the lowest level.
    pub(crate) fn level(&self, priority: u8) -> usize {
        if self.has(keys::MAX_PRIORITY.name()) {
            return 0;
        }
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
    use duramen_metadata::is_topic_name;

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
