//! The keys of a queue's settings, each with the type of its value. Code writes settings with them,
//! and reads them from the [`Policy`](crate::Policy).

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, UNIX_EPOCH};

use duramen_types::Timestamp;

use crate::Setting;

/// Whether a queue is a FIFO queue of SQS.
#[must_use]
pub fn is_fifo(queue: &str, settings: &BTreeMap<String, String>) -> bool {
    queue.ends_with(".fifo") && ORDER.is(settings, &ByKey)
}

/// A setting with values of a type.
#[derive(Clone, Copy, Debug)]
pub struct Key<T> {
    /// Its name, its default and its valid values.
    pub(crate) setting: Setting,
    value: PhantomData<T>,
}

const fn key<T>(name: &'static str, default: &'static str, expected: &'static str) -> Key<T> {
    Key { setting: Setting { name, default, expected }, value: PhantomData }
}

/// Where a new queue begins.
pub const START: Key<Beginning> =
    key("start", "latest", "latest, earliest or a time such as 2026-01-31T12:00:00Z");
/// How long a worker has a message.
pub const LEASE: Key<Span> = key("lease", "30s", "a duration from 1s to 12h");
/// The failures after which a message becomes a dead letter.
pub const MAX_DELIVERIES: Key<u64> =
    key("max.deliveries", "5", "a number from 1 to 1000, or unlimited");
/// The value of [`MAX_DELIVERIES`] that needs feature level 10.
pub const UNLIMITED: &str = "unlimited";
/// The delays after failures.
pub const RETRY: Key<Retry> = key(
    "retry",
    "exponential 1s 10min",
    "\"none\" (no delay), \"fixed 10s\", \"exponential 1s 10min\" or \"list 1s,10s,5min\"",
);
/// What happens to dead letters.
pub const DEAD_LETTERS: Key<DeadLetters> =
    key("dead.letters", "keep", "keep, drop or the name of a topic that receives copies");
/// How long dead letters are kept.
pub const DEAD_RETENTION: Key<Span> =
    key("dead.retention", "30d", "a duration from 1s, unlimited, or until-copied");
/// As `dead.retention`: a dead letter moves to the dead-letter topic. Needs feature level 12.
pub const UNTIL_COPIED: &str = "until-copied";
/// The label with the path of a Service Bus entity.
pub const SERVICE_BUS_NAME: &str = "label.servicebus.name";
/// Which messages are delivered in order.
pub const ORDER: Key<ByKey> = key("order", "none", "none, key or header:NAME");
/// Whether a dead letter holds up the later messages of its key.
pub const POISON: Key<Skip> = key("poison", "park", "park or skip");
/// The expression that selects messages.
pub const FILTER: Key<String> =
    key("filter", "none", "none or an expression such as header.type == 'order'");
/// The time to live of messages.
pub const TTL: Key<Span> = key("ttl", "none", "none or a duration from 1s");
/// What happens to expired messages.
pub const EXPIRED: Key<Bury> = key("expired", "drop", "drop or bury");
/// For how long a repeated message id is a duplicate.
pub const DEDUP_WINDOW: Key<Span> = key("dedup.window", "off", "off or a duration from 1s to 7d");
/// The most leases in a partition.
pub const MAX_IN_FLIGHT: Key<u64> = key("max.in.flight", "10000", "a number from 1 to 100000");
/// The highest priority of a message.
pub const MAX_PRIORITY: Key<u64> = key("max.priority", "0", "a number from 0 to 255");
/// The most ready messages in a partition.
pub const MAX_LENGTH: Key<u64> = key("max.length", "unlimited", "a number, or unlimited");
/// The largest size of their values.
pub const MAX_LENGTH_BYTES: Key<u64> =
    key("max.length.bytes", "unlimited", "a number of bytes, or unlimited");
/// What happens beyond these limits.
pub const OVERFLOW: Key<Overflow> = key("overflow", "reject", "reject, drop or bury");
/// How many workers receive from a partition at a time.
pub const ACTIVE_WORKERS: Key<One> = key("active.workers", "all", "all or one");
/// How long a worker may keep a message by extending its lease.
pub const WORKER_TIMEOUT: Key<Span> = key("worker.timeout", "none", "none or a duration from 1s");

/// The settings that need feature level 9.
pub const OF_LEVEL_NINE: [&str; 6] = [
    MAX_PRIORITY.name(),
    MAX_LENGTH.name(),
    MAX_LENGTH_BYTES.name(),
    OVERFLOW.name(),
    ACTIVE_WORKERS.name(),
    WORKER_TIMEOUT.name(),
];

/// With `on`, a worker locks a key, and then gets all its messages.
pub const SESSIONS: Key<&str> = key("sessions", "off", "off or on");
/// With `strict`, nothing is settled after its lease, and no message is delivered alone.
pub const LEASES: Key<&str> = key("leases", "lenient", "lenient or strict");

/// The settings that need feature level 12.
pub const OF_LEVEL_TWELVE: [&str; 2] = [SESSIONS.name(), LEASES.name()];

/// The topic that gets the new messages instead of workers. Needs feature level 14.
pub const FORWARD: Key<String> = key("forward", "none", "none or the name of a topic");
/// Whether that topic also gets the messages from before [`FORWARD`]. Needs feature level 14.
pub const FORWARD_BACKLOG: Key<&str> = key("forward.backlog", "keep", "keep or move");

/// Precedes the name of a rule in the key of its setting. Needs feature level 14.
pub const RULE: &str = "rule.";
/// The valid values of such a setting.
pub const RULE_VALUES: &str = "a SQL filter, and perhaps a semicolon and an action";

/// The exchange that routes dead letters. This and the following settings need feature level 14.
pub const DEAD_EXCHANGE: Key<&str> =
    key("dead.exchange", "none", "none or the name of an exchange; empty for the default one");
/// The routing key in that exchange, instead of the message's own.
pub const DEAD_ROUTING_KEY: Key<&str> = key("dead.routing.key", "none", "none or a routing key");
/// With `on`, the queue is deleted when its last worker has left.
pub const AUTO_DELETE: Key<&str> = key("auto.delete", "off", "off or on");
/// The time without a use after which the queue is deleted.
pub const IDLE_TIMEOUT: Key<Span> =
    key("idle.timeout", "none", "none or a duration with its unit, such as 10min");
/// Whether new and scheduled messages are such a use.
pub const IDLE_SENDS: Key<&str> = key("idle.sends", "count", "count or ignore");
/// How far a queue with [`AUTO_DELETE`] has come. The cluster writes it.
pub const USAGE: Key<&str> = key("usage", "new", "new, consumed or lingering");
/// The last recorded use of a temporary queue. The cluster writes it.
pub const USED_AT: Key<i64> = key("used.at", "none", "none or milliseconds since 1970");

/// Returns the topic of [`FORWARD`]. The prefix `topic:` allows one that is named `none`.
pub fn forward_topic(settings: &BTreeMap<String, String>) -> Option<&str> {
    match FORWARD.text(settings) {
        "none" => None,
        text => Some(text.strip_prefix("topic:").unwrap_or(text)),
    }
}

impl<T: fmt::Display> Key<T> {
    /// Returns the key as users write it.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.setting.name
    }

    /// Returns the setting with a value, as it is stored.
    pub fn with(&self, value: T) -> (String, String) {
        (self.name().to_owned(), value.to_string())
    }

    /// Returns a change to a value, or to the default.
    pub fn change(&self, value: Option<T>) -> (&'static str, Option<String>) {
        (self.name(), value.map(|value| value.to_string()))
    }

    /// Returns the text of the value in explicit settings, or else of the default.
    #[must_use]
    pub fn text<'a>(&self, settings: &'a BTreeMap<String, String>) -> &'a str {
        settings.get(self.name()).map_or(self.setting.default, |text| text.trim())
    }

    /// Whether the setting has a value, in the spelling of [`Self::with`].
    pub fn is(&self, settings: &BTreeMap<String, String>, value: &T) -> bool {
        self.text(settings) == value.to_string()
    }
}

/// A duration, in the unit that users see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    /// In seconds, or in milliseconds if it has a fraction.
    Exact(Duration),
    /// Milliseconds without a unit.
    Number(u64),
    /// Whole minutes.
    Minutes(u32),
    /// Whole days.
    Days(u32),
    /// No limit.
    Unlimited,
}

impl Key<Span> {
    /// Returns the value in milliseconds, unless it is a word such as `none`.
    #[must_use]
    pub fn millis(&self, settings: &BTreeMap<String, String>) -> Option<u64> {
        crate::policy::duration(self.text(settings))?.as_millis().try_into().ok()
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(time) if time.subsec_millis() == 0 => write!(f, "{}s", time.as_secs()),
            Self::Exact(time) => write!(f, "{}ms", time.as_millis()),
            Self::Number(millis) => write!(f, "{millis}"),
            Self::Minutes(minutes) => write!(f, "{minutes}min"),
            Self::Days(days) => write!(f, "{days}d"),
            Self::Unlimited => f.write_str("unlimited"),
        }
    }
}

/// A value of [`START`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// At the first retained record.
    Earliest,
    /// At the first record that was appended at this time or later.
    Time(Timestamp),
}

impl fmt::Display for Beginning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Time(time) = self else { return f.write_str("earliest") };
        let since = Duration::from_millis(time.millis_since(Timestamp::EPOCH));
        humantime::format_rfc3339_millis(UNIX_EPOCH + since).fmt(f)
    }
}

/// A value of [`RETRY`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Without a delay.
    AtOnce,
    /// The first delay, which doubles up to the last one.
    Exponential(Span, Span),
    /// These delays. The last one is repeated.
    List(Vec<Span>),
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtOnce => f.write_str("none"),
            Self::Exponential(first, last) => write!(f, "exponential {first} {last}"),
            Self::List(all) => {
                write!(f, "list {}", all.iter().map(Span::to_string).collect::<Vec<_>>().join(","))
            }
        }
    }
}

/// A value of [`DEAD_LETTERS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeadLetters {
    /// The queue keeps them.
    Keep,
    /// The queue forgets them.
    Drop,
    /// A topic receives copies. [`Self::copy_to`] checks its name.
    #[non_exhaustive]
    Topic(String),
}

impl DeadLetters {
    /// Returns `None` if the topic's name has another meaning in the setting.
    #[must_use]
    pub fn copy_to(topic: &str) -> Option<Self> {
        is_topic(topic).then(|| Self::Topic(topic.to_owned()))
    }
}

fn is_topic(dead_letters: &str) -> bool {
    !matches!(dead_letters.trim(), "keep" | "drop")
}

impl Key<DeadLetters> {
    /// Returns the topic that receives copies.
    #[must_use]
    pub fn topic<'a>(&self, settings: &'a BTreeMap<String, String>) -> Option<&'a str> {
        Some(self.text(settings)).filter(|text| is_topic(text))
    }
}

impl fmt::Display for DeadLetters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keep => "keep",
            Self::Drop => "drop",
            Self::Topic(name) => name,
        })
    }
}

/// The value of [`ORDER`] for the keys of records.
#[derive(Clone, Copy, Debug)]
pub struct ByKey;

impl fmt::Display for ByKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("key")
    }
}

/// The value of [`POISON`] with which later messages pass a dead letter.
#[derive(Clone, Copy, Debug)]
pub struct Skip;

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("skip")
    }
}

/// The value of [`EXPIRED`] that makes dead letters.
#[derive(Clone, Copy, Debug)]
pub struct Bury;

impl fmt::Display for Bury {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bury")
    }
}

/// The value of [`ACTIVE_WORKERS`] with which the other workers stand by.
#[derive(Clone, Copy, Debug)]
pub struct One;

impl fmt::Display for One {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("one")
    }
}

/// A value of [`OVERFLOW`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// Producers get an error.
    Reject,
    /// The messages that would be delivered next are dropped.
    Drop,
    /// Those messages become dead letters.
    Bury,
}

impl fmt::Display for Overflow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Reject => "reject",
            Self::Drop => "drop",
            Self::Bury => "bury",
        })
    }
}

/// Whether a queue with these settings rejects producers while it is full.
#[must_use]
pub fn rejects_overflow(settings: &BTreeMap<String, String>) -> bool {
    [MAX_LENGTH, MAX_LENGTH_BYTES].iter().any(|key| key.text(settings) != key.setting.default)
        && OVERFLOW.is(settings, &Overflow::Reject)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policy;

    #[test]
    fn values_are_written_as_a_policy_reads_them() {
        let exact = |millis| Span::Exact(Duration::from_millis(millis));
        for ((key, text), expected) in [
            (START.with(Beginning::Earliest), "earliest"),
            (
                START.with(Beginning::Time(Timestamp::from_millis(1_500))),
                "1970-01-01T00:00:01.500Z",
            ),
            (LEASE.with(exact(60_000)), "60s"),
            (TTL.with(Span::Number(1_001)), "1001"),
            (DEAD_RETENTION.with(Span::Days(7)), "7d"),
            (RETRY.with(Retry::AtOnce), "none"),
            (
                RETRY.with(Retry::Exponential(exact(10), Span::Minutes(10))),
                "exponential 10ms 10min",
            ),
            (RETRY.with(Retry::List(vec![exact(0), exact(100)])), "list 0s,100ms"),
            (DEAD_LETTERS.with(DeadLetters::Drop), "drop"),
            (ORDER.with(ByKey), "key"),
            (POISON.with(Skip), "skip"),
        ] {
            assert_eq!(text, expected);
            let [set, default] =
                [[(key, text)].into(), [].into()].map(|it| Policy::parse("q", &it));
            assert_ne!(set.unwrap(), default.unwrap(), "{expected}");
        }
    }

    #[test]
    fn topic_for_dead_letters_cannot_be_named_like_another_value() {
        assert_eq!(DeadLetters::copy_to(" drop"), None);
        let settings = [DEAD_LETTERS.with(DeadLetters::copy_to("dropped").unwrap())].into();
        assert_eq!(DEAD_LETTERS.topic(&settings), Some("dropped"));
    }
}
