//! Converts between the fields of a subscription and the settings of its queue.

use std::time::Duration;

use duramen_metadata::{Queue, Settings, Topic};
use duramen_queue::Policy;
use duramen_queue::keys::{self, ByKey, DeadLetters, Retry, Skip, Span};
use duramen_types::FeatureLevel;
use duramen_types::label;

use crate::error::{CallError, is_set, reject_used};
use crate::labels::{
    self, Changes, DEAD_SUBSCRIPTION, DEAD_TOPIC_PATH, DETACHED, EXACTLY_ONCE, EXPIRATION, LABELS,
    RETAIN_ACKED, RETENTION,
};
use crate::names::{self, Project, TOPICS};
use crate::{filter, limits, projects, push_config, time, v1};

/// The fields that a client can change. Exports can only be cleared.
pub(crate) const MUTABLE: [&str; 11] = [
    "ack_deadline_seconds",
    "bigquery_config",
    "cloud_storage_config",
    "dead_letter_policy",
    "enable_exactly_once_delivery",
    "expiration_policy",
    "labels",
    "message_retention_duration",
    "push_config",
    "retain_acked_messages",
    "retry_policy",
];

/// The filter as the client wrote it.
const FILTER: &str = "label.pubsub.filter";

/// The `retry` without any policy below feature level 10. The first retries are almost immediate, and
/// the 1,000 attempts that a queue allows last for about a week.
const RETRY_WITHOUT_POLICY: Retry =
    Retry::Exponential(Span::Exact(Duration::from_millis(10)), Span::Minutes(10));

/// The second delay of a retry policy whose first one is 0.
const BACKOFF_AFTER_ZERO: Duration = Duration::from_millis(100);

/// Returns the settings of a new queue.
pub(crate) fn initial(
    wanted: &v1::Subscription,
    level: FeatureLevel,
) -> Result<Changes, CallError> {
    let mut all = changes(wanted, &v1::Subscription::default(), &MUTABLE, level)?;
    let translated = filter::translate(&wanted.filter)?;
    all.insert(FILTER, translated.as_ref().map(|_| wanted.filter.clone()));
    let order = wanted.enable_message_ordering.then_some(ByKey);
    all.extend([keys::FILTER.change(translated), keys::ORDER.change(order)]);
    Ok(all)
}

/// Returns the settings that give some fields of a subscription their wanted values.
pub(crate) fn changes(
    wanted: &v1::Subscription,
    current: &v1::Subscription,
    fields: &[&str],
    level: FeatureLevel,
) -> Result<Changes, CallError> {
    reject_unsupported(wanted)?;
    let mut changes = Changes::new();
    let field = "ack_deadline_seconds";
    if fields.contains(&field) {
        let lease = time::deadline(field, wanted.ack_deadline_seconds)?;
        let usual = if wanted.enable_exactly_once_delivery {
            limits::EXACTLY_ONCE_DEADLINE
        } else {
            limits::DEADLINE_DEFAULT
        };
        let lease = Span::Exact(lease.unwrap_or(usual));
        changes.extend([keys::LEASE.change(Some(lease))]);
    }
    if fields.contains(&"labels") {
        changes.insert(LABELS, labels::encode(&wanted.labels)?);
    }
    if fields.contains(&"retain_acked_messages") {
        changes.insert(RETAIN_ACKED, wanted.retain_acked_messages.then(|| "true".to_owned()));
    }
    let field = "message_retention_duration";
    if fields.contains(&field) {
        let retention =
            time::duration_within(field, wanted.message_retention_duration, limits::RETENTIONS)?;
        changes.insert(RETENTION, retention.map(time::to_setting));
        changes.extend([keys::TTL.change(retention.map(Span::Exact))]);
    }
    if fields.contains(&"enable_exactly_once_delivery") {
        changes
            .insert(EXACTLY_ONCE, wanted.enable_exactly_once_delivery.then(|| "true".to_owned()));
    }
    if fields.contains(&"expiration_policy") {
        let ttl = wanted.expiration_policy.and_then(|it| it.ttl);
        time::duration_within("expiration_policy.ttl", ttl, Duration::ZERO..=limits::DURATION_MAX)?;
        changes.insert(
            EXPIRATION,
            wanted.expiration_policy.filter(|it| it.ttl.is_some()).as_ref().map(labels::pack),
        );
    }
    if fields.contains(&"push_config") {
        changes.extend(push_config::changes(wanted.push_config.clone().unwrap_or_default())?);
    }
    changes.extend(after_failures(wanted, current, fields, level)?);
    Ok(changes)
}

/// Returns the settings for the retry policy and the dead-letter policy, which depend on each other.
fn after_failures(
    wanted: &v1::Subscription,
    current: &v1::Subscription,
    fields: &[&str],
    level: FeatureLevel,
) -> Result<Changes, CallError> {
    let mut changes = Changes::new();
    let [sets_dead, sets_retry] =
        ["dead_letter_policy", "retry_policy"].map(|it| fields.contains(&it));
    let dead = if sets_dead { wanted } else { current }.dead_letter_policy.as_ref();
    let dead = dead.filter(|policy| is_set(Some(*policy)));
    if sets_dead {
        changes.extend(dead_letters(dead)?);
    }
    if sets_retry || (sets_dead && current.retry_policy.is_none()) {
        let retry = match (wanted.retry_policy.filter(|_| sets_retry), dead) {
            (Some(policy), _) => retry(policy)?,
            (None, None) if level < FeatureLevel::TEN => RETRY_WITHOUT_POLICY,
            (None, _) => Retry::AtOnce,
        };
        changes.extend([keys::RETRY.change(Some(retry))]);
    }
    if (sets_dead || sets_retry) && dead.is_none() && level >= FeatureLevel::TEN {
        changes.insert(keys::MAX_DELIVERIES.name(), Some(keys::UNLIMITED.to_owned()));
    }
    Ok(changes)
}

fn reject_unsupported(wanted: &v1::Subscription) -> Result<(), CallError> {
    reject_used(&[
        ("bigquery_config", is_set(wanted.bigquery_config.as_ref())),
        ("bigtable_config", is_set(wanted.bigtable_config.as_ref())),
        ("cloud_storage_config", is_set(wanted.cloud_storage_config.as_ref())),
        ("message_transforms", !wanted.message_transforms.is_empty()),
        ("tags", !wanted.tags.is_empty()),
    ])
}

fn dead_letters(policy: Option<&v1::DeadLetterPolicy>) -> Result<Changes, CallError> {
    let Some(policy) = policy else {
        return Ok([
            keys::DEAD_LETTERS.change(None),
            keys::MAX_DELIVERIES.change(Some(1_000)),
            keys::DEAD_RETENTION.change(None),
            keys::POISON.change(None),
            (DEAD_TOPIC_PATH, None),
            (DEAD_SUBSCRIPTION, None),
        ]
        .into());
    };
    let (_, topic) = names::parse(TOPICS, &policy.dead_letter_topic)?;
    let topic = DeadLetters::copy_to(topic)
        .ok_or_else(|| CallError::invalid("dead_letter_topic", "must not be named keep or drop"))?;
    let (min, max) = limits::ATTEMPTS.into_inner();
    let attempts =
        if policy.max_delivery_attempts == 0 { min } else { policy.max_delivery_attempts };
    if !limits::ATTEMPTS.contains(&attempts) {
        let rule = format_args!("must be between {min} and {max}");
        return Err(CallError::invalid("max_delivery_attempts", rule));
    }
    Ok([
        keys::DEAD_LETTERS.change(Some(topic)),
        keys::MAX_DELIVERIES.change(attempts.try_into().ok()),
        keys::DEAD_RETENTION.change(Some(Span::Days(7))),
        keys::POISON.change(Some(Skip)),
    ]
    .into())
}

fn retry(policy: v1::RetryPolicy) -> Result<Retry, CallError> {
    let (min, max) = limits::BACKOFFS.into_inner();
    let last =
        time::duration_within("maximum_backoff", policy.maximum_backoff, Duration::ZERO..=max)?;
    let last = last.unwrap_or(max);
    let first =
        time::duration_within("minimum_backoff", policy.minimum_backoff, Duration::ZERO..=last)?;
    let first = first.unwrap_or(min.min(last));
    if first.as_millis() > 0 {
        return Ok(Retry::Exponential(Span::Exact(first), Span::Exact(last)));
    }
    let next =
        |delay: &Duration| (*delay < last).then(|| (*delay * 2).max(BACKOFF_AFTER_ZERO).min(last));
    Ok(Retry::List(std::iter::successors(Some(first), next).map(Span::Exact).collect()))
}

/// Describes any queue as a subscription, with its topic and its dead-letter topic if they exist.
pub(crate) fn describe(
    project: Project<'_>,
    queue: &Queue,
    topic: Option<&Topic>,
    dead_topic: Option<&Topic>,
) -> Result<v1::Subscription, CallError> {
    let (settings, policy) = (&queue.settings, Policy::parse(&queue.name, &queue.settings)?);
    let of_topic = topic.and_then(|it| time::from_setting(it.settings.get(RETENTION)?));
    let topic =
        topic.map(|it| projects::path(project, it)).or_else(|| settings.get(DETACHED).cloned());
    let dead_topic = dead_topic
        .filter(|it| !projects::is_retired(*it))
        .map(|it| projects::path(project, it))
        .or_else(|| settings.get(DEAD_TOPIC_PATH).cloned());
    let retention = [RETENTION, keys::TTL.name()]
        .iter()
        .find_map(|key| time::from_setting(settings.get(*key)?));
    Ok(v1::Subscription {
        name: projects::path(project, queue),
        detached: settings.contains_key(DETACHED),
        enable_exactly_once_delivery: label::is_set(settings, EXACTLY_ONCE),
        topic_message_retention_duration: of_topic.and_then(time::duration_to_wire),
        topic: topic.unwrap_or_else(|| names::DELETED_TOPIC.to_owned()),
        push_config: Some(push_config::of(settings).unwrap_or_default()),
        ack_deadline_seconds: policy.lease.as_secs().try_into().unwrap_or(i32::MAX),
        retain_acked_messages: label::is_set(settings, RETAIN_ACKED),
        message_retention_duration: time::duration_to_wire(retention.unwrap_or(limits::WEEK)),
        labels: labels::of(settings),
        enable_message_ordering: is_ordered(settings),
        // A policy without a time means that the subscription never expires.
        expiration_policy: Some(labels::unpack(settings, EXPIRATION).unwrap_or_default()),
        filter: describe_filter(settings).to_owned(),
        dead_letter_policy: policy.dead_letter_topic.map(|topic| v1::DeadLetterPolicy {
            dead_letter_topic: dead_topic.unwrap_or_else(|| project.path(TOPICS, &topic)),
            max_delivery_attempts: policy.failures_max.into(),
        }),
        retry_policy: describe_retry(keys::RETRY.text(settings)),
        state: v1::subscription::State::Active.into(),
        ..v1::Subscription::default()
    })
}

pub(crate) fn is_ordered(settings: &Settings) -> bool {
    keys::ORDER.is(settings, &ByKey)
}

pub(crate) fn has_dead_letter_topic(settings: &Settings) -> bool {
    keys::DEAD_LETTERS.topic(settings).is_some()
}

/// Returns the client's text, unless `duramen queue alter` has replaced the filter.
fn describe_filter(settings: &Settings) -> &str {
    let own = Some(keys::FILTER.text(settings)).filter(|own| *own != "none").unwrap_or_default();
    let is_current =
        |text: &&String| filter::translate(text).is_ok_and(|it| it.as_deref() == Some(own));
    settings.get(FILTER).filter(is_current).map_or(own, String::as_str)
}

pub(crate) fn describe_retry(text: &str) -> Option<v1::RetryPolicy> {
    let mut delays = text.split([' ', ',', ':']).filter_map(time::from_setting);
    let first = delays.next().filter(|_| text != RETRY_WITHOUT_POLICY.to_string())?;
    Some(v1::RetryPolicy {
        minimum_backoff: time::duration_to_wire(first),
        maximum_backoff: time::duration_to_wire(delays.next_back().unwrap_or(first)),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn initial(wanted: &v1::Subscription) -> Result<Changes, CallError> {
        super::initial(wanted, FeatureLevel::NEWEST)
    }

    fn described(settings: Settings) -> v1::Subscription {
        let queue = Queue { name: "s".to_owned(), settings, ..Queue::default() };
        describe(Project::parse("projects/p").unwrap(), &queue, None, None).unwrap()
    }

    fn dead_letter_policy(topic: &str, max_delivery_attempts: i32) -> v1::Subscription {
        let dead_letter_topic = format!("projects/p/topics/{topic}");
        let policy = v1::DeadLetterPolicy { dead_letter_topic, max_delivery_attempts };
        v1::Subscription { dead_letter_policy: Some(policy), ..Default::default() }
    }

    #[test]
    fn dead_letter_policy_changes_the_delays_only_without_a_retry_policy() {
        let (plain, dead) = (v1::Subscription::default(), dead_letter_policy("dead", 0));
        let retrying = v1::Subscription { retry_policy: Some(Default::default()), ..plain.clone() };
        let retry = |wanted, current| {
            changes(wanted, current, &["dead_letter_policy"], FeatureLevel::NINE)
                .unwrap()
                .remove("retry")
                .flatten()
        };
        assert_eq!(retry(&dead, &plain).unwrap(), "none");
        assert_eq!(retry(&plain, &dead).unwrap(), "exponential 10ms 10min");
        assert_eq!(retry(&dead, &retrying), None);
    }

    #[test]
    fn dead_letter_topic_cannot_select_the_dropping_of_messages() {
        for (topic, attempts) in
            [("drop", 5), ("drop ", 5), ("keep", 5), ("dead", 4), ("dead", 101)]
        {
            assert!(initial(&dead_letter_policy(topic, attempts)).is_err(), "{topic} {attempts}");
        }
    }

    #[test]
    fn replaced_filter_is_reported_instead_of_the_original() {
        let wanted = v1::Subscription { filter: "attributes:a".to_owned(), ..Default::default() };
        let (mut settings, _) = labels::split(initial(&wanted).unwrap());
        assert_eq!(described(settings.clone()).filter, "attributes:a");
        settings.insert("filter".to_owned(), "key exists".to_owned());
        assert_eq!(described(settings).filter, "key exists");
    }

    proptest! {
        #[test]
        fn retry_policy_is_reported_as_requested(first in prop_oneof![0..2_u64, 0..300_000_u64], more in prop_oneof![0..2_u64, 0..300_000_u64]) {
            let [minimum_backoff, maximum_backoff] =
                [first, first + more].map(|it| time::duration_to_wire(Duration::from_millis(it)));
            let retry_policy = Some(v1::RetryPolicy { minimum_backoff, maximum_backoff });
            let (settings, _) = labels::split(initial(&v1::Subscription { retry_policy, ..Default::default() }).unwrap());
            prop_assert_eq!(described(settings).retry_policy, retry_policy);
        }
    }
}
