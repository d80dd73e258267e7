//! The record headers that queues understand. Numbers are decimal text; other values are ignored.

use duramen_record::PlainRecord;
use duramen_types::NodeId;

/// The earliest delivery, in milliseconds since 1970.
pub const DELIVER_AT: &str = "deliver-at";
/// The earliest delivery, in milliseconds after the append time.
pub const DELAY: &str = "delay";
/// The latest delivery, in milliseconds after the append time.
pub const TTL: &str = "ttl";
/// From 0 to the queue's `max.priority`. Messages with a higher one are delivered first.
pub const PRIORITY: &str = "duramen-priority";
/// Like [`DELAY`], but the time to live begins afterwards.
pub const POSTPONE: &str = "duramen-postpone";
/// With any value: the message expires unless a worker waits for it when it is stored.
pub const IMMEDIATE: &str = "duramen-immediate";
/// Identifies a message for the duplicate window.
pub const MESSAGE_ID: &str = "message-id";
/// Is copied from a request to its reply.
pub const CORRELATION_ID: &str = "correlation-id";
/// The topic that receives the reply, or the result of [`reply_address`].
pub const REPLY_TO: &str = "reply-to";
/// Sent to a waiting call in place of a reply: why its request has become a dead letter.
pub const REJECTED: &str = "duramen-rejected";
/// In the copy of a dead letter: its queue and `TOPIC/PARTITION/OFFSET`, separated by a space.
pub const DEAD_SOURCE: &str = "dead-source";
/// In the copy of a dead letter: why it is dead.
pub const DEAD_CAUSE: &str = "dead-cause";
/// In the copy of a dead letter: the last error that a worker reported.
pub const DEAD_ERROR: &str = "dead-error";
/// The start of that error if a queue with sessions cannot use the key of the record.
pub const NEEDS_KEY: &str = "a session needs a key";

/// How often a message was forwarded, or passed on as a dead letter that queues cannot take.
pub const HOPS: &str = "duramen-hops";
/// Is shared by all messages that follow from one event. Such messages get a [`CAUSE`].
pub const CONVERSATION: &str = "duramen-conversation";
/// `TOPIC/PARTITION/OFFSET` of the message that has led to this one.
pub const CAUSE: &str = "duramen-cause";
/// W3C's trace context. A message with it also gets a [`CAUSE`].
pub const TRACE_PARENT: &str = "traceparent";

/// The headers that say when a message may be delivered.
pub const TIMING: [&str; 5] = [DELAY, DELIVER_AT, POSTPONE, TTL, IMMEDIATE];

/// Whether a header decides if or when its message is delivered. A listener must escape an
/// application's attribute with such a name.
#[must_use]
pub fn controls_delivery(name: &str) -> bool {
    TIMING.contains(&name) || matches!(name, PRIORITY | MESSAGE_ID | HOPS)
}

/// Whether a header controls the delivery, or describes a dead letter. A listener that shows the origin
/// of dead letters in its own way must escape all of these.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    controls_delivery(name) || matches!(name, DEAD_SOURCE | DEAD_CAUSE | DEAD_ERROR)
}

/// Returns the value of `reply-to` for a call that waits at a node. No topic has such a name.
#[must_use]
pub fn reply_address(node: NodeId, request: u64) -> String {
    format!("node:{node}:{request}")
}

/// Returns the queue from which a dead letter was copied. Any producer can name any queue.
#[must_use]
pub fn dead_source(record: &PlainRecord) -> Option<&str> {
    Some(text(record, DEAD_SOURCE)?.rsplit_once(' ')?.0)
}

/// Makes a record a new message. With its old id, a queue could skip it as a duplicate.
pub fn renew(record: &mut PlainRecord, id: String) {
    record.headers.retain(|(name, _)| name == PRIORITY || !is_reserved(name));
    record.set_header(MESSAGE_ID, id);
}

/// Returns a record's own time to live.
pub fn ttl_ms(record: &PlainRecord) -> Option<i64> {
    millis(record, TTL).filter(|ttl| *ttl > 0)
}

pub(crate) fn hops(record: &PlainRecord) -> i64 {
    millis(record, HOPS).unwrap_or(0).max(0)
}

/// Gives a record the time to live of its topic or queue, unless its own is shorter.
pub fn limit_ttl(record: &mut PlainRecord, ttl_ms_max: Option<i64>) {
    if let Some(most) = ttl_ms_max
        && ttl_ms(record).is_none_or(|own| own > most)
    {
        record.set_header(TTL, most.to_string());
    }
}

/// Removes the delay from the copy of a message that is due. Its time to live begins again.
pub(crate) fn make_due(record: &mut PlainRecord) {
    record.timestamp = record.timestamp.saturating_add_millis(postponement(record).unwrap_or(0));
    record.headers.retain(|(name, _)| name == TTL || !TIMING.contains(&name.as_str()));
}

pub(crate) fn parse_reply_address(address: &str) -> Option<(NodeId, u64)> {
    let (node, request) = address.strip_prefix("node:")?.split_once(':')?;
    Some((NodeId::new(node.parse().ok()?), request.parse().ok()?))
}

pub(crate) fn text<'a>(record: &'a PlainRecord, name: &str) -> Option<&'a str> {
    std::str::from_utf8(record.header(name)?).ok()
}

/// Returns the number in a header, as the queue reads it.
#[must_use]
pub fn millis(record: &PlainRecord, name: &str) -> Option<i64> {
    text(record, name)?.trim().parse().ok()
}

/// Returns the value of [`POSTPONE`], if it delays the record.
pub(crate) fn postponement(record: &PlainRecord) -> Option<i64> {
    millis(record, POSTPONE).filter(|millis| *millis > 0)
}
