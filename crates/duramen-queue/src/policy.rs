//! The settings of a queue, and what they mean for one message.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::time::{Duration, UNIX_EPOCH};

use duramen_env::planted::{Planted, is_planted};
use duramen_record::PlainRecord;
use duramen_types::label::{WAS_POLLED, is_set};
use duramen_types::{Offset, Timestamp};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::QueueError;
use crate::filter::{Field, Filter};
use crate::format::{DeadCause, Message, State, StoredRecord};
use crate::keys::{self, Key, Overflow};
use crate::report::Length;
use crate::routing::Forwarded;
use crate::{headers, limits, polled_backlog};

/// A setting of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Its key.
    pub name: &'static str,
    /// Its value unless a user sets it.
    pub default: &'static str,
    /// The valid values.
    pub expected: &'static str,
}

/// All settings. `docs/use/queues.md` explains them.
pub const SETTINGS: [Setting; DELIVERY_SETTINGS.len() + NODE_SETTINGS.len()] = {
    let mut all = [keys::START.setting; _];
    let (first, second) = all.split_at_mut(DELIVERY_SETTINGS.len());
    first.copy_from_slice(&DELIVERY_SETTINGS);
    second.copy_from_slice(&NODE_SETTINGS);
    all
};

/// The settings that the node applies, because they reach beyond a partition.
pub const NODE_SETTINGS: [Setting; 7] = [
    keys::DEAD_EXCHANGE.setting,
    keys::DEAD_ROUTING_KEY.setting,
    keys::AUTO_DELETE.setting,
    keys::IDLE_TIMEOUT.setting,
    keys::IDLE_SENDS.setting,
    keys::USAGE.setting,
    keys::USED_AT.setting,
];

/// The settings that the dispatcher applies.
pub const DELIVERY_SETTINGS: [Setting; 23] = [
    keys::START.setting,
    keys::LEASE.setting,
    keys::MAX_DELIVERIES.setting,
    keys::RETRY.setting,
    keys::DEAD_LETTERS.setting,
    keys::DEAD_RETENTION.setting,
    keys::ORDER.setting,
    keys::POISON.setting,
    keys::FILTER.setting,
    keys::TTL.setting,
    keys::EXPIRED.setting,
    keys::DEDUP_WINDOW.setting,
    keys::MAX_IN_FLIGHT.setting,
    keys::MAX_PRIORITY.setting,
    keys::MAX_LENGTH.setting,
    keys::MAX_LENGTH_BYTES.setting,
    keys::OVERFLOW.setting,
    keys::ACTIVE_WORKERS.setting,
    keys::WORKER_TIMEOUT.setting,
    keys::SESSIONS.setting,
    keys::LEASES.setting,
    keys::FORWARD.setting,
    keys::FORWARD_BACKLOG.setting,
];

/// A number of failures that no message reaches.
pub(crate) const UNLIMITED_FAILURES: u16 = u16::MAX;

const SECOND_MS: i64 = 1_000;
const HOUR_MS: i64 = 3_600 * SECOND_MS;
const CENTURY_MS: i64 = 100 * 365 * 24 * HOUR_MS;

/// Where a queue begins in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// At the first retained record.
    Earliest,
    /// After the last record.
    Latest,
    /// At the first record that was appended at this time or later.
    Time(Timestamp),
    /// At this offset, or at the nearest end of the log.
    Offset(Offset),
}

/// The record from which the duplicate window of a message id counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowStart {
    /// Its latest record, so that retries are skipped for as long as they continue.
    Latest,
    /// Its latest record that was not a duplicate, as in SQS and Service Bus.
    Accepted,
}

impl WindowStart {
    /// Recognizes the protocol, because its existing queues have no setting for this.
    fn of(queue: &str, settings: &BTreeMap<String, String>) -> Self {
        if keys::is_fifo(queue, settings) || settings.contains_key(keys::SERVICE_BUS_NAME) {
            Self::Accepted
        } else {
            Self::Latest
        }
    }
}

/// The parsed settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The queue's name, for the copies of its dead letters.
    pub(crate) queue: String,
    /// Where a new ledger begins.
    pub start: Start,
    /// The lease, unless a worker chooses another one.
    pub lease: Duration,
    /// The failures after which a message becomes a dead letter.
    pub failures_max: u16,
    /// The delay after each failure in milliseconds. The last one is repeated.
    retry_ms: Vec<i64>,
    pub(crate) drops_dead_letters: bool,
    /// The topic that receives copies of dead letters.
    pub dead_letter_topic: Option<String>,
    pub(crate) dead_retention_ms: Option<i64>,
    order: Option<Field>,
    parks: bool,
    pub(crate) filter: Filter,
    /// The time to live of all messages, if they have one.
    pub ttl_ms: Option<i64>,
    pub(crate) keeps_expired: bool,
    /// See [`polled_backlog`].
    was_polled: bool,
    /// For how long a repeated message id is a duplicate; `None` if ids are not compared.
    pub duplicate_window_ms: Option<i64>,
    pub(crate) window_start: WindowStart,
    /// Records up to this append time may come from a backup, which lacks their original one.
    pub restored_until: Option<Timestamp>,
    pub(crate) in_flight_max: usize,
    /// The highest priority; 0 if the queue ignores priorities.
    pub priority_max: u8,
    pub(crate) length_max: Length,
    pub(crate) overflow: Overflow,
    pub(crate) has_one_worker: bool,
    pub(crate) worker_timeout: Option<Duration>,
    /// Whether workers lock keys.
    pub has_sessions: bool,
    pub(crate) is_strict: bool,
    /// Whether a dead letter ends with its copy.
    pub moves_dead_letters: bool,
    /// The topic that gets the messages instead of workers.
    pub forward: Option<String>,
    forwards_backlog: bool,
}

impl Policy {
    /// Parses the explicit settings of a queue.
    ///
    /// # Errors
    /// [`QueueError`] for an unknown key or an invalid value.
    pub fn parse(queue: &str, settings: &BTreeMap<String, String>) -> Result<Self, QueueError> {
        settings.keys().try_for_each(|key| Setting::check_key(key))?;
        let get = Values(settings);
        get.check_lifetime()?;
        let has_exchange = keys::DEAD_EXCHANGE.text(settings) != "none";
        let dead_letters =
            get.value(keys::DEAD_LETTERS, |text| (!text.is_empty()).then_some(text))?;
        let lease = |text| duration(text).filter(|it| LEASES.contains(it));
        let window = |text| limit(text, "off", 7 * 24 * HOUR_MS);
        let moves_dead_letters = keys::DEAD_RETENTION.text(settings) == keys::UNTIL_COPIED;
        let without_limit = if moves_dead_letters { keys::UNTIL_COPIED } else { keys::UNLIMITED };
        let policy = Self {
            moves_dead_letters: moves_dead_letters && !has_exchange,
            was_polled: is_set(settings, WAS_POLLED),
            queue: queue.to_owned(),
            forward: get.value(keys::FORWARD, |text| {
                (!text.is_empty()).then(|| keys::forward_topic(settings).map(str::to_owned))
            })?,
            forwards_backlog: get
                .value(keys::FORWARD_BACKLOG, |text| either(text, "move", "keep"))?,
            start: get.value(keys::START, start)?,
            lease: get.value(keys::LEASE, lease)?,
            failures_max: get.value(keys::MAX_DELIVERIES, failures)?,
            retry_ms: get.value(keys::RETRY, retry)?,
            drops_dead_letters: dead_letters == "drop" && !has_exchange,
            dead_letter_topic: keys::DEAD_LETTERS.topic(settings).map(str::to_owned),
            dead_retention_ms: get
                .value(keys::DEAD_RETENTION, |text| limit(text, without_limit, CENTURY_MS))?,
            order: get.value(keys::ORDER, order)?,
            parks: get.value(keys::POISON, |text| either(text, "park", "skip"))?,
            filter: match get.value(keys::FILTER, Some)? {
                "none" => Filter::default(),
                text => Filter::parse(text)?,
            },
            ttl_ms: get.value(keys::TTL, |text| limit(text, "none", CENTURY_MS))?,
            keeps_expired: get.value(keys::EXPIRED, |text| either(text, "bury", "drop"))?,
            duplicate_window_ms: get.value(keys::DEDUP_WINDOW, window)?,
            window_start: WindowStart::of(queue, settings),
            restored_until: None,
            in_flight_max: get.value(keys::MAX_IN_FLIGHT, |text| number(text, 1..=100_000))?,
            priority_max: get.value(keys::MAX_PRIORITY, |text| text.parse().ok())?,
            length_max: Length {
                messages: get.value(keys::MAX_LENGTH, length)?,
                bytes: get.value(keys::MAX_LENGTH_BYTES, length)?,
            },
            overflow: get.value(keys::OVERFLOW, overflow)?,
            has_one_worker: get.value(keys::ACTIVE_WORKERS, |text| either(text, "one", "all"))?,
            worker_timeout: get
                .value(keys::WORKER_TIMEOUT, |text| limit(text, "none", CENTURY_MS))?
                .map(|millis| Duration::from_millis(millis.unsigned_abs())),
            has_sessions: get.value(keys::SESSIONS, |text| either(text, "on", "off"))?,
            is_strict: get.value(keys::LEASES, |text| either(text, "strict", "lenient"))?,
        };
        if policy.order.is_some() && policy.length_max != Length::UNLIMITED {
            return Err(QueueError::invalid(
                "settings",
                "a maximum length cannot be combined with order",
            ));
        }
        if policy.has_sessions { policy.for_sessions() } else { Ok(policy) }
    }

    /// Adds what sessions imply.
    fn for_sessions(self) -> Result<Self, QueueError> {
        if matches!(self.order, Some(Field::Header(_)))
            || self.looks_ahead()
            || self.has_one_worker
            || self.worker_timeout.is_some()
        {
            let rule = "cannot be combined with an order by header, priorities, a maximum length, active.workers or worker.timeout";
            return Err(QueueError::invalid("sessions", rule));
        }
        Ok(Self { order: Some(Field::Key), is_strict: true, ..self })
    }

    /// Checks that an existing queue can change to another policy.
    ///
    /// # Errors
    /// [`QueueError::Invalid`] if the order differs: the ledger has the keys of open messages.
    pub fn check_change(&self, new: &Self) -> Result<(), QueueError> {
        if self.has_sessions && !new.has_sessions {
            return Err(QueueError::invalid(
                "sessions",
                "cannot be turned off: create another queue",
            ));
        }
        if self.order == new.order || (self.order.is_none() && new.has_sessions) {
            return Ok(());
        }
        Err(QueueError::invalid("order", "cannot be changed: create another queue"))
    }

    pub(crate) const fn forwarded(&self) -> Forwarded {
        match (&self.forward, self.forwards_backlog) {
            (None, _) => Forwarded::Nothing,
            (Some(_), false) => Forwarded::New,
            (Some(_), true) => Forwarded::All,
        }
    }

    /// Returns the delay after a failure, lengthened by up to a fifth so that retries spread out.
    pub(crate) fn retry_delay_ms(&self, offset: Offset, failures: u16) -> i64 {
        let step = self.retry_ms.get(usize::from(failures.saturating_sub(1)));
        let delay = step.or(self.retry_ms.last()).copied().unwrap_or(0);
        let random = xxh3_64(&(offset.get() ^ (u64::from(failures) << 48)).to_le_bytes());
        delay + random.cast_signed().rem_euclid(delay / 5 + 1)
    }

    /// Returns the hash of the key that orders a record. Keys with the same hash share one order.
    pub(crate) fn key(&self, record: &PlainRecord) -> Option<NonZeroU64> {
        let key = self.order.as_ref()?.of(record)?;
        (!self.has_sessions || key.len() <= limits::SESSION_NAME_BYTES_MAX).then(|| key_hash(key))
    }

    /// Returns when the shorter of the record's and the queue's time to live ends.
    pub(crate) fn expiry(&self, stored: &StoredRecord) -> Option<Timestamp> {
        let mut own = headers::ttl_ms(&stored.record);
        if own.is_none() && self.was_polled {
            own = polled_backlog::ttl_ms(&stored.record);
        }
        let ttl = own.into_iter().chain(self.ttl_ms).min()?;
        let postponed = headers::postponement(&stored.record).unwrap_or(0);
        Some(stored.append_time.saturating_add_millis(ttl.saturating_add(postponed)))
    }

    /// Whether the queue must know all its messages before it delivers one.
    pub(crate) fn looks_ahead(&self) -> bool {
        self.priority_max > 0 || self.length_max != Length::UNLIMITED
    }

    /// Whether the queue examines new records even if no worker waits.
    pub(crate) fn is_eager(&self) -> bool {
        self.looks_ahead() || self.keeps_expired
    }

    /// Whether the duplicate window exceeds an hour, which needs feature level 14.
    #[must_use]
    pub fn has_long_window(&self) -> bool {
        self.duplicate_window_ms.is_some_and(|it| it > HOUR_MS)
    }

    /// Whether a message may be the reason why its workers stop answering.
    pub(crate) const fn is_suspect(&self, message: &Message) -> bool {
        !self.is_strict
            && message.is_unanswered
            && (message.failures >= 2 || message.failures + 1 >= self.failures_max)
    }

    /// Whether a message has a place in the order of its key.
    pub(crate) fn is_ordered(&self, message: &Message) -> bool {
        match message.state {
            State::Ready | State::Leased { .. } => true,
            State::Deferred => false,
            // A delayed message takes its place when it is due.
            State::Waiting { .. } => {
                message.deliveries > 0 && !is_planted(Planted::UnlockKeyOnRetry)
            }
            State::Dead { cause, .. } => self.parks && cause != DeadCause::Expired,
        }
    }
}

/// The valid leases.
pub(crate) const LEASES: RangeInclusive<Duration> = limits::LEASE_MIN..=limits::LEASE_MAX;

impl Setting {
    /// Checks that a key names a setting or a label.
    ///
    /// # Errors
    /// Those of [`Self::find`].
    pub fn check_key(key: &str) -> Result<(), QueueError> {
        if duramen_types::label::is_label(key) { Ok(()) } else { Self::find(key).map(drop) }
    }

    /// Finds a setting by its key.
    ///
    /// # Errors
    /// [`QueueError::UnknownSetting`].
    pub fn find(key: &str) -> Result<Self, QueueError> {
        SETTINGS.into_iter().find(|setting| setting.name == key).ok_or_else(|| {
            let known = SETTINGS.map(|setting| setting.name).join(", ") + ", rule.NAME";
            QueueError::UnknownSetting { key: key.chars().take(100).collect(), known }
        })
    }
}

struct Values<'a>(&'a BTreeMap<String, String>);

impl<'a> Values<'a> {
    /// The policy lacks these values, because a new policy restarts the leases.
    fn check_lifetime(&self) -> Result<(), QueueError> {
        self.check(keys::AUTO_DELETE, |text| matches!(text, "on" | "off"))?;
        // A forgotten unit must not delete a queue at once.
        self.check(keys::IDLE_TIMEOUT, |text| {
            text == "none"
                || (text.parse::<u64>().is_err() && millis(text, 1..=CENTURY_MS).is_some())
        })?;
        self.check(keys::IDLE_SENDS, |text| matches!(text, "count" | "ignore"))?;
        self.check(keys::USAGE, |text| matches!(text, "new" | "consumed" | "lingering"))?;
        self.check(keys::USED_AT, |text| text == "none" || text.parse::<i64>().is_ok())
    }

    fn check<K>(&self, key: Key<K>, is_valid: fn(&str) -> bool) -> Result<(), QueueError> {
        self.value(key, |text| is_valid(text).then_some(text)).map(drop)
    }

    fn value<K, T>(
        &self,
        key: Key<K>,
        parse: impl Fn(&'a str) -> Option<T>,
    ) -> Result<T, QueueError> {
        let (setting, key) = (key.setting, key.setting.name);
        let text = self.0.get(key).map_or(setting.default, String::as_str);
        if text.len() > limits::SETTING_BYTES_MAX {
            let rule = format!("must have at most {} bytes", limits::SETTING_BYTES_MAX);
            return Err(QueueError::invalid(key, rule));
        }
        let rule = || format!("expected {}, not {text:?}", setting.expected);
        parse(text.trim()).ok_or_else(|| QueueError::invalid(key, rule()))
    }
}

fn either(text: &str, yes: &str, no: &str) -> Option<bool> {
    (text == yes || text == no).then_some(text == yes)
}

fn number<T: std::str::FromStr + PartialOrd>(text: &str, range: RangeInclusive<T>) -> Option<T> {
    text.parse().ok().filter(|number| range.contains(number))
}

/// Parses milliseconds or a duration with a unit.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    // Settings are stored, and older nodes reject more digits.
    if text.bytes().filter(u8::is_ascii_digit).count() > 14 {
        return None;
    }
    text.parse()
        .map(Duration::from_millis)
        .or_else(|_| duramen_types::parse_stored_duration(text))
        .ok()
}

fn millis(text: &str, range: RangeInclusive<i64>) -> Option<i64> {
    i64::try_from(duration(text)?.as_millis()).ok().filter(|millis| range.contains(millis))
}

/// Parses a duration, or the word `off` that stands for none.
fn limit(text: &str, off: &str, millis_max: i64) -> Option<Option<i64>> {
    if text == off { Some(None) } else { millis(text, SECOND_MS..=millis_max).map(Some) }
}

pub(crate) fn start(text: &str) -> Option<Start> {
    match text {
        "earliest" => Some(Start::Earliest),
        "latest" => Some(Start::Latest),
        _ => {
            let since =
                humantime::parse_rfc3339_weak(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
            Some(Start::Time(Timestamp::from_millis(since.as_millis().try_into().ok()?)))
        }
    }
}

fn order(text: &str) -> Option<Option<Field>> {
    match (text, text.strip_prefix("header:")) {
        ("none", _) => Some(None),
        ("key", _) => Some(Some(Field::Key)),
        (_, Some(name)) if !name.is_empty() => Some(Some(Field::Header(name.to_owned()))),
        _ => None,
    }
}

fn retry(text: &str) -> Option<Vec<i64>> {
    let mut words = text.split([' ', ',', ':']).filter(|word| !word.is_empty());
    let kind = words.next()?;
    let delays: Vec<_> = words.map(|word| millis(word, 0..=CENTURY_MS)).collect::<Option<_>>()?;
    match (kind, delays.as_slice()) {
        ("none", []) | ("fixed", [_]) | ("list", [_, ..]) => Some(delays),
        ("exponential", &[first, last]) if (1..=last).contains(&first) => {
            let doubled = |delay: &i64| (*delay < last).then(|| (delay * 2).min(last));
            Some(std::iter::successors(Some(first), doubled).collect())
        }
        _ => None,
    }
}

fn length(text: &str) -> Option<u64> {
    if text == "unlimited" { Some(u64::MAX) } else { text.parse().ok() }
}

fn overflow(text: &str) -> Option<Overflow> {
    [Overflow::Reject, Overflow::Drop, Overflow::Bury].into_iter().find(|it| it.to_string() == text)
}

fn failures(text: &str) -> Option<u16> {
    if text == keys::UNLIMITED { Some(UNLIMITED_FAILURES) } else { number(text, 1..=1_000) }
}

pub(crate) fn key_hash(key: &[u8]) -> NonZeroU64 {
    NonZeroU64::new(xxh3_64(key)).unwrap_or(NonZeroU64::MIN)
}
