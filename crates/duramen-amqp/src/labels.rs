//! The labels that describe AMQP queues.
//!
//! A user with AlterConfigs on a queue can write any label. A label therefore never grants a
//! permission, and an invalid value counts as absent. The broker authorizes the labels that route
//! messages or delete topics, and records the owner of those for dead letters.

use std::ops::Bound;
use std::str::FromStr;
use std::sync::Arc;

use duramen_broker::labels::{amqp, policy};
use duramen_metadata::{Queue, Settings};
use duramen_queue::Delivery;
use duramen_queue::keys::{self, One};
use duramen_topology::names;
use duramen_types::{QueueId, label};

use crate::limits;

pub(crate) use duramen_broker::EXCHANGE_PREFIX;
pub(crate) use duramen_broker::labels::amqp::{
    BURIES, CONSUMER_TIMEOUT, DEAD_EXCHANGE, DEAD_ROUTING_KEY, DELIVERY_LIMIT, EXPIRES, MAX_AGE,
    MAX_LENGTH, MAX_LENGTH_BYTES, MESSAGE_TTL, OVERFLOW, OWNER, PREFIX, QUEUE_TYPE, QueueType,
    SINGLE_CONSUMER, USED_AT,
};
pub(crate) use duramen_broker::labels::policy::HAS_DEFAULT_LIMIT;
pub(crate) use duramen_broker::labels::topic_name;
pub(crate) use duramen_metadata::Holder;
pub(crate) use duramen_topology::labels::{AUTO_DELETE, DURABLE, ID, MAX_PRIORITY};

/// Of a quorum queue from feature level 14: urgent messages pass the others.
pub(crate) const TWO_PRIORITIES: &str = "label.amqp.two-priorities";

/// The labels of the arguments that a repeated declaration must not change.
pub(crate) const ARGUMENTS: [&str; 12] = [
    MAX_AGE,
    MESSAGE_TTL,
    EXPIRES,
    MAX_PRIORITY,
    DELIVERY_LIMIT,
    DEAD_EXCHANGE,
    DEAD_ROUTING_KEY,
    MAX_LENGTH,
    MAX_LENGTH_BYTES,
    OVERFLOW,
    SINGLE_CONSUMER,
    CONSUMER_TIMEOUT,
];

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

/// A Duramen queue or a stream as AMQP sees it.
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

    /// Returns the value of a label without the effect of a policy.
    pub(crate) fn declared(&self, key: &str) -> Option<&str> {
        policy::declared(&self.0.settings, key)
    }

    pub(crate) fn kind(&self) -> QueueType {
        QueueType::of(&self.0.settings)
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.kind() == QueueType::Stream
    }

    /// Whether the queue tells only urgent messages from normal ones.
    fn has_two_priorities(&self) -> bool {
        self.is_set(TWO_PRIORITIES) && !self.has(MAX_PRIORITY)
    }

    /// Returns the priority with which the queue delivers a message.
    pub(crate) fn priority(&self, published: u8) -> u8 {
        let is_normal = self.has_two_priorities() && published <= limits::HIGHEST_NORMAL_PRIORITY;
        if is_normal { 0 } else { published }
    }

    /// Whether an urgent message would not pass the others yet.
    pub(crate) fn lacks_priorities(&self) -> bool {
        self.has_two_priorities() && !self.has(keys::MAX_PRIORITY.name())
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.0.settings.contains_key(key)
    }

    pub(crate) fn is_set(&self, flag: &str) -> bool {
        label::is_set(&self.0.settings, flag)
    }

    pub(crate) fn has_one_worker(&self) -> bool {
        keys::ACTIVE_WORKERS.is(&self.0.settings, &One)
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

    /// Returns the header `x-delivery-count`: how often a message has come back before this delivery.
    pub(crate) fn delivery_count(&self, delivery: &Delivery) -> Option<i64> {
        let count = if self.has(DELIVERY_LIMIT) {
            i64::from(delivery.attempt) - 1
        } else if self.kind() == QueueType::Quorum {
            // Without a limit, a requeue is no failed attempt.
            i64::from(delivery.id.number) - 1
        } else {
            0
        };
        (count > 0).then_some(count)
    }

    /// Whether the listeners must find the expired messages themselves.
    pub(crate) fn is_polled(&self) -> bool {
        amqp::is_polled(&self.0.settings)
    }

    /// Whether the queue has ended, and only collects messages for a successor.
    pub(crate) fn is_lingering(&self) -> bool {
        self.0.is_lingering() && !amqp::is_half_deleted(&self.0)
    }

    /// Whether AMQP clients see the queue.
    pub(crate) fn is_visible(&self) -> bool {
        duramen_broker::is_routable(&self.0)
    }

    pub(crate) fn owner(&self) -> Option<Holder> {
        self.0.lifetime().holder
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

    /// Returns after how many milliseconds an unanswered message closes its channel.
    pub(crate) fn consumer_timeout_ms(&self) -> Option<u64> {
        let declared = self.number(CONSUMER_TIMEOUT)?;
        if amqp::is_beyond_setting(declared, keys::WORKER_TIMEOUT, &self.0.settings) {
            return Some(declared);
        }
        keys::WORKER_TIMEOUT.millis(&self.0.settings)
    }

    /// Returns the declared time to live, unless the setting `ttl` enforces it or has replaced it.
    pub(crate) fn unenforced_ttl_ms(&self) -> Option<u64> {
        let declared = self.number(MESSAGE_TTL)?;
        let applies =
            self.is_polled() || amqp::is_beyond_setting(declared, keys::TTL, &self.0.settings);
        applies.then_some(declared)
    }

    /// Returns the shorter of [`Self::unenforced_ttl_ms`] and a message's own time to live.
    pub(crate) fn ttl_ms(&self, own_ms: Option<u64>) -> Option<i64> {
        let shorter = own_ms.into_iter().chain(self.unenforced_ttl_ms()).min()?;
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
