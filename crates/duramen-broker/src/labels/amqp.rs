//! The labels with the flags and arguments of an AMQP queue, and the settings that they stand for.
//!
//! If an argument has a setting, the setting has the effect. The label keeps the declared value, so
//! that an application can repeat its declaration after an operator has changed the setting.

use std::ops::RangeInclusive;

pub use duramen_metadata::aliases::amqp::*;
use duramen_metadata::{DeadExchange, QueueChange, Settings};
use duramen_queue::Setting;
use duramen_queue::keys::{self, Key, One, Overflow, Span};
use duramen_topology::labels::{AUTO_DELETE, DURABLE, ID, MAX_PRIORITY};
use duramen_types::FeatureLevel;
use duramen_types::label::is_set;

use super::changed;
use crate::error::BrokerError;

/// The start of these labels. That of an argument continues with its name.
pub const PREFIX: &str = "label.amqp.";

/// The declared type.
pub const QUEUE_TYPE: &str = "label.amqp.x-queue-type";
/// Of a stream: for how long it keeps a message.
pub const MAX_AGE: &str = "label.amqp.x-max-age";
/// The valid values of [`MAX_AGE`].
pub const AGE: &str = "a number with one of the units Y, M, D, h, m and s";

/// The declared number of ready messages.
pub const MAX_LENGTH: &str = "label.amqp.x-max-length";
/// Their declared size.
pub const MAX_LENGTH_BYTES: &str = "label.amqp.x-max-length-bytes";
/// What was declared to happen beyond these limits.
pub const OVERFLOW: &str = "label.amqp.x-overflow";
/// The queue was declared to have one active consumer.
pub const SINGLE_CONSUMER: &str = "label.amqp.x-single-active-consumer";
/// The declared time for which a consumer may keep a message, in milliseconds.
pub const CONSUMER_TIMEOUT: &str = "label.amqp.x-consumer-timeout";

/// The `x-overflow` with which rejected messages go to the dead-letter exchange.
pub const REJECT_TO_EXCHANGE: &str = "reject-publish-dlx";

/// The shortest time that a setting can have, in milliseconds.
const SHORTEST: u64 = 1_000;

const FLAGS: [&str; 6] = [DURABLE, AUTO_DELETE, SINGLE_CONSUMER, BURIES, CONSUMED, DELETING];

/// Each label that stands for a setting.
const ALIASES: [(&str, &str); 7] = [
    (MESSAGE_TTL, keys::TTL.name()),
    (MAX_PRIORITY, keys::MAX_PRIORITY.name()),
    (MAX_LENGTH, keys::MAX_LENGTH.name()),
    (MAX_LENGTH_BYTES, keys::MAX_LENGTH_BYTES.name()),
    (OVERFLOW, keys::OVERFLOW.name()),
    (CONSUMER_TIMEOUT, keys::WORKER_TIMEOUT.name()),
    (SINGLE_CONSUMER, keys::ACTIVE_WORKERS.name()),
];

/// The types of RabbitMQ's queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueType {
    /// The default.
    Classic,
    /// It counts deliveries, and has two priorities.
    Quorum,
    /// A topic, which consumers read from a position.
    Stream,
}

impl QueueType {
    /// Reads the labels of a queue or a stream.
    #[must_use]
    pub fn of(labels: &Settings) -> Self {
        match labels.get(QUEUE_TYPE).map(String::as_str) {
            Some("quorum") => Self::Quorum,
            Some("stream") => Self::Stream,
            _ => Self::Classic,
        }
    }
}

/// Whether a message that a consumer returns has failed. As in a classic queue of RabbitMQ, it has not if
/// a client has declared the queue, and nobody has limited its deliveries.
#[must_use]
pub fn counts_requeues(settings: &Settings) -> bool {
    let deliveries = keys::MAX_DELIVERIES.text(settings).parse::<u16>();
    !settings.contains_key(ID)
        || settings.contains_key(DELIVERY_LIMIT)
        || deliveries.is_ok_and(|it| it != USUAL_DELIVERIES)
}

/// Returns the milliseconds of an [`AGE`].
#[must_use]
pub fn age_ms(text: &str) -> Option<i64> {
    const DAY: i64 = 86_400;
    let units = [('Y', 365 * DAY), ('M', 30 * DAY), ('D', DAY), ('h', 3_600), ('m', 60), ('s', 1)];
    let (number, seconds) =
        units.into_iter().find_map(|it| Some((text.strip_suffix(it.0)?, it.1)))?;
    i64::from(number.parse::<u32>().ok()?).checked_mul(seconds * 1_000)
}

/// Whether the listener must apply a declared time, because its setting is missing or was rounded up.
#[must_use]
pub fn is_beyond_setting(declared_ms: u64, key: Key<Span>, settings: &Settings) -> bool {
    !settings.contains_key(key.name())
        || (declared_ms < SHORTEST && key.is(settings, &Span::Number(SHORTEST)))
}

/// Returns the settings that the labels of a queue stand for.
#[must_use]
pub fn settings_of_arguments(labels: &Settings, has_level_nine: bool) -> Settings {
    let number = |key| labels.get(key).and_then(|it| it.parse::<u64>().ok());
    let span = |key| number(key).map(|millis| Span::Number(millis.max(SHORTEST)));
    let mut all = Settings::new();
    all.extend(number(MAX_LENGTH).map(|it| keys::MAX_LENGTH.with(it)));
    all.extend(number(MAX_LENGTH_BYTES).map(|it| keys::MAX_LENGTH_BYTES.with(it)));
    if !all.is_empty() || labels.contains_key(OVERFLOW) {
        let overflow = match labels.get(OVERFLOW).map(String::as_str) {
            None | Some("drop-head") if DeadExchange::of(labels).is_some() => Overflow::Bury,
            None | Some("drop-head") => Overflow::Drop,
            Some(_) => Overflow::Reject,
        };
        all.extend([keys::OVERFLOW.with(overflow)]);
    }
    if !is_polled(labels) {
        all.extend(span(MESSAGE_TTL).map(|it| keys::TTL.with(it)));
    }
    // An older polled queue keeps a topic for each level of priority.
    if has_level_nine && (!is_polled(labels) || labels.contains_key(keys::MAX_PRIORITY.name())) {
        all.extend(number(MAX_PRIORITY).map(|it| keys::MAX_PRIORITY.with(it)));
    }
    all.extend(span(CONSUMER_TIMEOUT).map(|it| keys::WORKER_TIMEOUT.with(it)));
    if is_set(labels, SINGLE_CONSUMER) {
        all.extend([keys::ACTIVE_WORKERS.with(One)]);
    }
    all
}

/// Checks the labels of a change, and adds the settings that they stand for, unless it names these too.
pub(crate) fn translate(
    before: &Settings,
    change: &mut QueueChange,
    level: FeatureLevel,
) -> Result<(), BrokerError> {
    for (key, value) in changed(before, &change.set) {
        let invalid =
            |expected| BrokerError::invalid("label", format!("{key}: expected {expected}"));
        check(key, value).map_err(invalid)?;
    }
    normalize_flags(change, level);
    let mut after = before.clone();
    after.retain(|key, _| !change.unset.contains(key));
    after.extend(change.set.clone());
    // The state machine gives the setting the label's value.
    if change.writes(DEAD_EXCHANGE)
        && !after.contains_key(DEAD_EXCHANGE)
        && !change.writes(keys::DEAD_EXCHANGE.name())
    {
        after.remove(keys::DEAD_EXCHANGE.name());
    }
    let changes_ttl = changed(before, &change.set).any(|(key, _)| key == keys::TTL.name());
    if changes_ttl
        && level < FeatureLevel::FOURTEEN
        && keys::TTL.millis(&after).is_some()
        && is_polled(&after)
        && after.contains_key(MESSAGE_TTL)
    {
        let rule = format!("would bypass this queue's dead-letter exchange: set {MESSAGE_TTL}");
        return Err(BrokerError::invalid(keys::TTL.name(), rule));
    }
    let has_level_nine = level >= FeatureLevel::NINE;
    let old = settings_of_arguments(before, has_level_nine);
    let new = settings_of_arguments(&after, has_level_nine);
    for (label, key) in ALIASES {
        if change.writes(key) {
            // Without a setting, the listener would fall back on the label.
            if old.contains_key(key) && after.contains_key(label) && !after.contains_key(key) {
                change.set.insert(key.to_owned(), Setting::find(key)?.default.to_owned());
            }
            continue;
        }
        // Unless a user has chosen the setting, it also follows other labels, such as the exchange.
        let follows = before.get(key) == old.get(key) && old.get(key) != new.get(key);
        if follows || before.get(label) != after.get(label) {
            match new.get(key) {
                Some(value) => drop(change.set.insert(key.to_owned(), value.clone())),
                None => change.unset.push(key.to_owned()),
            }
        }
    }
    Ok(())
}

/// Removes the flags that are `false`, because earlier versions take any value as set. From feature
/// level 14, a cleared `auto-delete` is stored as `false`.
fn normalize_flags(change: &mut QueueChange, level: FeatureLevel) {
    for flag in FLAGS {
        if !is_set(&change.set, flag) && change.set.remove(flag).is_some() {
            change.unset.push(flag.to_owned());
        }
    }
    if change.writes(AUTO_DELETE) && !change.set.contains_key(AUTO_DELETE) {
        change.unset.push(CONSUMED.to_owned());
        // A consumer that has not seen this change may still mark the queue as consumed.
        if level >= FeatureLevel::FOURTEEN {
            change.set.insert(AUTO_DELETE.to_owned(), false.to_string());
        }
    }
}

/// Returns what was expected instead of a value.
pub(super) fn check(key: &str, value: &str) -> Result<(), String> {
    match key {
        MAX_AGE if age_ms(value).is_none() => Err(AGE.to_owned()),
        QUEUE_TYPE => check_word(value, &["classic", "quorum"]),
        MESSAGE_TTL => check_number(value, 0..=MILLIS_END),
        EXPIRES | CONSUMER_TIMEOUT => check_number(value, 1..=MILLIS_END),
        MAX_PRIORITY => check_number(value, 0..=u8::MAX.into()),
        DELIVERY_LIMIT => check_number(value, 0..=DELIVERY_LIMIT_END),
        MAX_LENGTH | MAX_LENGTH_BYTES => check_number(value, 0..=i64::MAX),
        OVERFLOW => check_word(value, &["drop-head", "reject-publish", REJECT_TO_EXCHANGE]),
        _ if FLAGS.contains(&key) => check_word(&value.to_ascii_lowercase(), &["true", "false"]),
        _ => Ok(()),
    }
}

fn check_number(value: &str, range: RangeInclusive<i64>) -> Result<(), String> {
    if value.parse().is_ok_and(|number| range.contains(&number)) {
        return Ok(());
    }
    Err(format!("a number from {} to {}", range.start(), range.end()))
}

fn check_word(value: &str, words: &[&str]) -> Result<(), String> {
    if words.contains(&value) { Ok(()) } else { Err(words.join(" or ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(all: &[(&str, &str)]) -> Settings {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    /// Returns the settings after a change, without labels. An empty value resets its key.
    fn alter(before: &[(&str, &str)], new: &[(&str, &str)]) -> Result<Settings, BrokerError> {
        let mut set = settings(new);
        let unset = set.extract_if(.., |_, it| it.is_empty()).map(|(key, _)| key).collect();
        let mut change = QueueChange { set, unset, ..QueueChange::default() };
        let mut all = settings(before);
        translate(&all, &mut change, FeatureLevel::THIRTEEN)?;
        all.retain(|key, _| !change.unset.contains(key));
        all.extend(change.set);
        all.retain(|key, _| !duramen_types::label::is_label(key));
        Ok(all)
    }

    #[test]
    fn polled_queue_gets_no_setting_that_drops_its_expired_messages() {
        let polled = [(DEAD_EXCHANGE, "x"), (MESSAGE_TTL, "2000")];
        assert!(alter(&polled, &[("ttl", "1h")]).unwrap_err().to_string().contains(MESSAGE_TTL));
        assert!(alter(&polled, &[(MESSAGE_TTL, "5000")]).unwrap().is_empty());
        assert!(alter(&[polled[1], ("ttl", "2000")], &polled[..1]).unwrap().is_empty());
    }

    #[test]
    fn settings_follow_only_the_labels_that_change() {
        type Pairs = &'static [(&'static str, &'static str)];
        let cases: [[Pairs; 3]; 7] = [
            [&[], &[(MESSAGE_TTL, "5000"), ("ttl", "1h")], &[("ttl", "1h")]],
            [&[(MESSAGE_TTL, "5000"), ("ttl", "1h")], &[(MESSAGE_TTL, "5000")], &[("ttl", "1h")]],
            [&[(MESSAGE_TTL, "5000")], &[("ttl", "")], &[("ttl", "none")]],
            [&[], &[(MAX_LENGTH, "1")], &[("max.length", "1"), ("overflow", "drop")]],
            [&[(MAX_LENGTH, "1")], &[(MAX_LENGTH, "2"), (OVERFLOW, "")], &[("max.length", "2")]],
            [
                &[(DEAD_EXCHANGE, "x"), ("max.priority", "5")],
                &[(MAX_PRIORITY, "9")],
                &[("max.priority", "9")],
            ],
            [&[(EXPIRES, "banana")], &[(EXPIRES, "banana"), ("lease", "5s")], &[("lease", "5s")]],
        ];
        for [before, change, after] in cases {
            assert_eq!(alter(before, change).unwrap(), settings(after), "{before:?} {change:?}");
        }
    }
}
