//! Converts the released labels for the lifetime and the dead letters of an AMQP queue into settings.
//!
//! A label with a declared value stays. One with a state is replaced. An invalid value counts as absent.

use duramen_topology::labels::{AUTO_DELETE, ID, MAX_PRIORITY};
use duramen_topology::names::EXCHANGE_PREFIX;
use duramen_types::NodeId;
use duramen_types::label::{WAS_POLLED, is_set};

use crate::config::Settings;
use crate::dead_exchange::{self, keep_dead_letters, literal};
use crate::lifetime::{self, Usage};
use crate::queue::{Holder, Queue, QueueChange};

/// The declared exchange for dead letters.
pub const DEAD_EXCHANGE: &str = "label.amqp.x-dead-letter-exchange";
/// The declared routing key in that exchange.
pub const DEAD_ROUTING_KEY: &str = "label.amqp.x-dead-letter-routing-key";
/// The declared time to live of messages, in milliseconds.
pub const MESSAGE_TTL: &str = "label.amqp.x-message-ttl";
/// The declared milliseconds after which an unused queue is deleted.
pub const EXPIRES: &str = "label.amqp.x-expires";
/// How often a consumer may return a message, as declared.
pub const DELIVERY_LIMIT: &str = "label.amqp.x-delivery-limit";
/// The queue finds its expired messages itself.
pub const BURIES: &str = "label.amqp.buries";
/// Of an auto-delete queue: it has had a consumer.
pub const CONSUMED: &str = "label.amqp.consumed";
/// Of a lingering queue: when its last consumer left, in milliseconds since 1970.
pub const ENDED_AT: &str = "label.amqp.ended-at";
/// Of a queue with `x-expires`: when it was last used, in milliseconds since 1970.
pub const USED_AT: &str = "label.amqp.used-at";
/// Of an exclusive queue with a topic: the node and the number of its connection.
pub const OWNER: &str = "label.amqp.owner";
/// Of a queue with several topics: their deletion has begun.
pub const DELETING: &str = "label.amqp.deleting";

/// Of a topic: the full name of the stream that it is. It has an effect from feature level 14.
pub const STREAM: &str = "label.amqp.stream";

/// The longest time in milliseconds: ten years, as in RabbitMQ.
pub const MILLIS_END: i64 = 315_360_000_000;
/// A message must exceed its limit before it reaches the largest `max.deliveries`.
pub const DELIVERY_LIMIT_END: i64 = 998;
/// The `max.deliveries` that a declaration stores, whatever its limit.
pub const USUAL_DELIVERIES: u16 = 1_000;

const MAX_DELIVERIES: &str = "max.deliveries";

/// Each declared label, its setting, and the setting's default.
const DECLARED: [(&str, &str, &str); 5] = [
    (AUTO_DELETE, lifetime::AUTO_DELETE, "off"),
    (EXPIRES, lifetime::IDLE_TIMEOUT, "none"),
    (EXPIRES, lifetime::IDLE_SENDS, "count"),
    (DEAD_EXCHANGE, dead_exchange::EXCHANGE, "none"),
    (DEAD_ROUTING_KEY, dead_exchange::ROUTING_KEY, "none"),
];

/// Whether the listeners must find the expired messages themselves. From feature level 14, they never do.
#[must_use]
pub fn is_polled(settings: &Settings) -> bool {
    settings.contains_key(DEAD_EXCHANGE)
        && !settings.contains_key(dead_exchange::EXCHANGE)
        && !is_set(settings, BURIES)
}

/// Whether the topics of a queue were deleted, or are about to be.
#[must_use]
pub fn is_half_deleted(queue: &Queue) -> bool {
    (queue.topics.is_empty() || is_set(&queue.settings, DELETING))
        && queue.holder.is_none()
        && is_declared(&queue.settings)
        && !queue.name.starts_with(EXCHANGE_PREFIX)
}

/// Whether an AMQP client has declared this as a queue. Below feature level 9, an exchange has an id too.
fn is_declared(settings: &Settings) -> bool {
    settings.contains_key(ID) && !settings.contains_key("label.amqp.type")
}

fn number(settings: &Settings, key: &str) -> Option<i64> {
    settings.get(key)?.parse().ok().filter(|it| *it >= 0)
}

pub(crate) fn labelled_holder(settings: &Settings) -> Option<Holder> {
    let (node, connection) = settings.get(OWNER)?.split_once(' ')?;
    let holder =
        Holder { node: NodeId::new(node.parse().ok()?), connection: connection.parse().ok()? };
    is_declared(settings).then_some(holder)
}

/// Returns the settings of a lifetime that the labels stand for.
pub(crate) fn lifetime_of_labels(labels: &Settings) -> Settings {
    let mut settings = Settings::new();
    if !is_declared(labels) {
        return settings;
    }
    let mut set = |key: &str, value: &str| drop(settings.insert(key.to_owned(), value.to_owned()));
    if labels.contains_key(ENDED_AT) || is_set(labels, CONSUMED) {
        let usage = if labels.contains_key(ENDED_AT) { Usage::Lingering } else { Usage::Consumed };
        set(lifetime::USAGE, usage.name());
        set(lifetime::AUTO_DELETE, "on");
    }
    if labels.contains_key(AUTO_DELETE) {
        set(lifetime::AUTO_DELETE, if is_set(labels, AUTO_DELETE) { "on" } else { "off" });
    }
    if let Some(millis) = number(labels, EXPIRES) {
        set(lifetime::IDLE_TIMEOUT, &format!("{}ms", millis.clamp(1, MILLIS_END)));
        set(lifetime::IDLE_SENDS, "ignore");
    }
    if let Some(time) = number(labels, ENDED_AT).or(number(labels, USED_AT)) {
        set(lifetime::USED_AT, &time.to_string());
    }
    settings
}

/// After a change, gives each label its setting. If the change writes both, the setting decides.
pub(super) fn convert(settings: &mut Settings, change: &QueueChange) {
    if is_polled(settings) && !change.writes(dead_exchange::EXCHANGE) {
        // A change with the id is the whole old queue.
        keep_dead_letters(settings, |key| change.writes(key) && !change.writes(ID));
        convert_polled(settings);
    }
    for (label, key, default) in DECLARED {
        if change.writes(label) && !change.writes(key) {
            settings.remove(key);
        } else if change.writes(key) && settings.contains_key(label) {
            settings.entry(key.to_owned()).or_insert_with(|| default.to_owned());
        }
    }
    for (label, key) in
        [(DEAD_EXCHANGE, dead_exchange::EXCHANGE), (DEAD_ROUTING_KEY, dead_exchange::ROUTING_KEY)]
    {
        if let Some(value) = settings.get(label).map(|it| literal(it)) {
            settings.entry(key.to_owned()).or_insert(value);
        }
    }
    if is_declared(settings) {
        convert_lifetime(settings, change);
        convert_delivery_limit(settings, change);
    }
}

fn convert_lifetime(settings: &mut Settings, change: &QueueChange) {
    if change.writes(CONSUMED) || change.writes(ENDED_AT) {
        settings.remove(lifetime::USAGE);
    }
    for (key, value) in lifetime_of_labels(settings) {
        if key == lifetime::USED_AT || !settings.contains_key(&key) {
            settings.insert(key, value);
        }
    }
    for label in [CONSUMED, ENDED_AT, USED_AT] {
        settings.remove(label);
    }
}

fn convert_delivery_limit(settings: &mut Settings, change: &QueueChange) {
    let is_usual = number(settings, MAX_DELIVERIES) == Some(USUAL_DELIVERIES.into());
    if !change.writes(DELIVERY_LIMIT) || (change.writes(MAX_DELIVERIES) && !is_usual) {
        return;
    }
    let deliveries = declared_deliveries(settings).unwrap_or(USUAL_DELIVERIES.into());
    settings.insert(MAX_DELIVERIES.to_owned(), deliveries.to_string());
}

fn declared_deliveries(settings: &Settings) -> Option<i64> {
    number(settings, DELIVERY_LIMIT).filter(|it| *it <= DELIVERY_LIMIT_END).map(|it| it + 1)
}

/// Converts a queue that was stored below feature level 14.
pub(super) fn convert_stored(settings: &mut Settings) {
    let whole = QueueChange { set: settings.clone(), ..QueueChange::default() };
    convert(settings, &whole);
    // The declared limit and the setting have both applied.
    if is_declared(settings)
        && let Some(declared) = declared_deliveries(settings)
        && number(settings, MAX_DELIVERIES).is_none_or(|it| it > declared)
    {
        settings.insert(MAX_DELIVERIES.to_owned(), declared.to_string());
    }
}

/// Lets the queue itself apply the times to live and the priorities.
fn convert_polled(settings: &mut Settings) {
    settings.insert(WAS_POLLED.to_owned(), true.to_string());
    if let Some(millis) = number(settings, MESSAGE_TTL) {
        settings.entry("ttl".to_owned()).or_insert(millis.clamp(1_000, MILLIS_END).to_string());
    }
    if let Some(highest @ ..=255) = number(settings, MAX_PRIORITY)
        && !settings.contains_key("sessions")
    {
        settings.entry("max.priority".to_owned()).or_insert(highest.to_string());
    }
}
