//! Translates between the attributes and tags of a queue and its settings.

use std::ops::RangeInclusive;
use std::time::Duration;

use duramen_broker::{BrokerError, Source};
use duramen_metadata::Settings;
use duramen_queue::Policy;
use duramen_queue::keys::{self, ByKey, DeadLetters, Skip, Span};
use duramen_queue::limits::{LEASE_MAX, LEASE_MIN};
use serde_json::{Value, json};

use crate::error::{Code, Failure, invalid};
use crate::format::{self, Texts};
use crate::{limits, policies};

const TAG_PREFIX: &str = "label.sqs.tag.";

/// The most deliveries that a queue allows.
const DELIVERIES: u64 = 1_000;

/// An attribute whose value is a number.
pub(crate) struct Number {
    name: &'static str,
    pub(crate) range: RangeInclusive<u64>,
    default: u64,
}

const fn number(name: &'static str, range: RangeInclusive<u64>, default: u64) -> Number {
    Number { name, range, default }
}

const LARGEST: u64 = limits::MESSAGE_BYTES_MAX as u64;
pub(crate) const DELAY: Number = number("DelaySeconds", 0..=900, 0);
pub(crate) const SIZE: Number = number("MaximumMessageSize", 1_024..=LARGEST, LARGEST);
pub(crate) const WAIT: Number = number("ReceiveMessageWaitTimeSeconds", 0..=20, 0);
pub(crate) const VISIBILITY: Number = number("VisibilityTimeout", 0..=LEASE_MAX.as_secs(), 30);
const RETENTION: Number = number("MessageRetentionPeriod", 60..=14 * 86_400, 4 * 86_400);
const KEY_REUSE: Number = number("KmsDataKeyReusePeriodSeconds", 60..=86_400, 300);

/// The attributes of FIFO queues, each with its default and its other value.
const CHOICES: [(&str, [&str; 2]); 3] = [
    ("ContentBasedDeduplication", ["false", "true"]),
    ("DeduplicationScope", ["queue", "messageGroup"]),
    ("FifoThroughputLimit", ["perQueue", "perMessageGroupId"]),
];

pub(crate) const TIMES: [&str; 2] = ["CreatedTimestamp", "LastModifiedTimestamp"];

/// Attributes that not every queue shows.
const OPTIONAL: [&str; 5] =
    ["FifoQueue", "KmsMasterKeyId", "Policy", "RedriveAllowPolicy", "RedrivePolicy"];

/// Attributes that are shown as they were set, unless they are empty.
const VERBATIM: [&str; 4] =
    ["KmsMasterKeyId", "Policy", "RedriveAllowPolicy", "SqsManagedSseEnabled"];

pub(crate) fn label(name: &str) -> String {
    format!("label.sqs.{name}")
}

/// Whether SQS has this attribute, although a queue does not show it.
pub(crate) fn is_optional(name: &str) -> bool {
    let mut names = CHOICES.iter().map(|it| it.0).chain(OPTIONAL).chain(TIMES);
    name == KEY_REUSE.name || names.any(|it| it == name)
}

/// A queue with its parsed settings.
pub(crate) struct Queue {
    pub(crate) name: String,
    pub(crate) settings: Settings,
    pub(crate) policy: Policy,
    pub(crate) sources: Vec<Source>,
}

impl Queue {
    pub(crate) fn new(
        name: String,
        settings: Settings,
        sources: Vec<Source>,
    ) -> Result<Self, Failure> {
        let policy = Policy::parse(&name, &settings).map_err(BrokerError::from)?;
        Ok(Self { name, settings, policy, sources })
    }

    pub(crate) fn is_fifo(&self) -> bool {
        keys::is_fifo(&self.name, &self.settings)
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.settings.get(&label(name)).map(String::as_str)
    }

    /// Returns an attribute that is stored as a label. Other programs can store any text there.
    pub(crate) fn number(&self, number: &Number) -> u64 {
        let stored = self.label(number.name).and_then(|text| text.parse().ok());
        stored.filter(|it| number.range.contains(it)).unwrap_or(number.default)
    }

    /// Returns the visibility timeout in seconds. A timeout of 0 is stored as the shortest lease
    /// and a label with the value 0.
    pub(crate) fn visibility(&self) -> u64 {
        let is_zero = self.policy.lease == LEASE_MIN && self.number(&VISIBILITY) == 0;
        if is_zero { 0 } else { self.policy.lease.as_secs() }
    }

    /// Returns the attributes, without the numbers of messages.
    pub(crate) fn attributes(&self, region: &str) -> Texts {
        let ttl = self.policy.ttl_ms.map(|ms| ms.unsigned_abs() / 1_000);
        let mut all = vec![
            ("QueueArn", format::arn(region, &self.name)),
            ("SqsManagedSseEnabled", "false".to_owned()),
            (VISIBILITY.name, self.visibility().to_string()),
            (RETENTION.name, ttl.unwrap_or(*RETENTION.range.end()).to_string()),
        ];
        all.extend([DELAY, SIZE, WAIT].map(|it| (it.name, self.number(&it).to_string())));
        let stored = TIMES
            .into_iter()
            .chain(VERBATIM)
            .filter_map(|name| Some((name, self.label(name)?.to_owned())));
        all.extend(stored.filter(|(_, value)| !value.is_empty()));
        if self.label("KmsMasterKeyId").is_some_and(|it| !it.is_empty())
            || self.number(&KEY_REUSE) != KEY_REUSE.default
        {
            all.push((KEY_REUSE.name, self.number(&KEY_REUSE).to_string()));
        }
        if let Some(target) = &self.policy.dead_letter_topic {
            let (arn, count) = (format::arn(region, target), self.policy.failures_max);
            let policy = json!({ "deadLetterTargetArn": arn, "maxReceiveCount": count });
            all.push(("RedrivePolicy", policy.to_string()));
        }
        if self.is_fifo() {
            all.push(("FifoQueue", "true".to_owned()));
            all.extend(CHOICES.map(|(name, it)| (name, self.label(name).unwrap_or(it[0]).into())));
        }
        all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    pub(crate) fn tags(&self) -> impl Iterator<Item = (&str, &str)> {
        let settings = self.settings.iter();
        settings.filter_map(|(key, value)| Some((key.strip_prefix(TAG_PREFIX)?, value.as_str())))
    }
}

/// Returns the settings that a new queue has before its attributes are applied.
pub(crate) fn defaults(is_fifo: bool) -> Settings {
    let retention = Span::Exact(Duration::from_secs(RETENTION.default));
    let mut all = Settings::from([keys::TTL.with(retention), keys::DEAD_RETENTION.with(retention)]);
    if is_fifo {
        all.extend([
            keys::ORDER.with(ByKey),
            keys::POISON.with(Skip),
            keys::DEDUP_WINDOW.with(Span::Minutes(5)),
        ]);
    }
    all
}

pub(crate) fn tag_label(key: &str) -> String {
    format!("{TAG_PREFIX}{key}")
}

pub(crate) fn tag_settings(tags: &Texts) -> Result<Settings, Failure> {
    check_tags(tags)?;
    Ok(tags.iter().map(|(key, value)| (tag_label(key), value.clone())).collect())
}

pub(crate) fn check_tags(tags: &Texts) -> Result<(), Failure> {
    for (key, value) in tags {
        if !(1..=128).contains(&key.chars().count()) || value.chars().count() > 256 {
            return Err(invalid(
                "a tag has a key of 1 to 128 characters, and a value of up to 256",
            ));
        }
    }
    Ok(())
}

/// Returns the settings that store some attributes.
pub(crate) fn to_settings(attributes: &Texts, is_fifo: bool) -> Result<Settings, Failure> {
    let mut settings = Settings::new();
    for (name, value) in attributes {
        settings.extend(translate(name, value, is_fifo)?);
    }
    Ok(settings)
}

fn translate(name: &str, text: &str, is_fifo: bool) -> Result<Vec<(String, String)>, Failure> {
    let wrong = |rule: &str| Code::InvalidAttributeValue.because(format!("{name} {rule}"));
    let numbers = [DELAY, SIZE, WAIT, VISIBILITY, RETENTION, KEY_REUSE];
    if let Some(Number { range, .. }) = numbers.iter().find(|it| it.name == name) {
        let value = text.parse::<u64>().ok().filter(|it| range.contains(it));
        let value =
            value.ok_or_else(|| wrong(&format!("must be {} to {}", range.start(), range.end())))?;
        let time = Span::Exact(Duration::from_secs(value.max(1)));
        return Ok(match name {
            _ if name == RETENTION.name => {
                vec![keys::TTL.with(time), keys::DEAD_RETENTION.with(time)]
            }
            _ if name == VISIBILITY.name => {
                vec![keys::LEASE.with(time), (label(name), value.to_string())]
            }
            _ => vec![(label(name), value.to_string())],
        });
    }
    if let Some((_, values)) = CHOICES.iter().find(|it| it.0 == name) {
        return match values.iter().position(|value| value.eq_ignore_ascii_case(text)) {
            Some(index) if is_fifo => Ok(vec![(label(name), values[index].to_owned())]),
            Some(0) => Ok(Vec::new()),
            Some(_) => {
                Err(Code::InvalidAttributeName.because(format!("{name} needs a FIFO queue")))
            }
            None => Err(wrong(&format!("must be {} or {}", values[0], values[1]))),
        };
    }
    let verbatim = || Ok(vec![(label(name), text.to_owned())]);
    match name {
        "RedrivePolicy" => {
            let (target, count) = redrive_policy(text).map_err(wrong)?;
            Ok(vec![keys::DEAD_LETTERS.with(target), keys::MAX_DELIVERIES.with(count)])
        }
        "FifoQueue" if text.eq_ignore_ascii_case(&is_fifo.to_string()) => Ok(Vec::new()),
        "FifoQueue" => Err(wrong("must be true if the name ends with .fifo, and cannot change")),
        "SqsManagedSseEnabled" => {
            let is_on: bool =
                text.to_ascii_lowercase().parse().map_err(|_| wrong("must be true or false"))?;
            Ok(vec![(label(name), is_on.to_string())])
        }
        "KmsMasterKeyId" => verbatim(),
        "Policy" if text.is_empty() || policies::parse(text).is_some() => verbatim(),
        "Policy" => Err(wrong(&format!(
            "must be a JSON object of up to {} bytes",
            limits::POLICY_BYTES_MAX
        ))),
        "RedriveAllowPolicy" if text.is_empty() || policies::allows_source(text, "").is_some() => {
            verbatim()
        }
        "RedriveAllowPolicy" => {
            Err(wrong("needs allowAll, denyAll, or byQueue with 1 to 10 sourceQueueArns"))
        }
        _ => Err(Code::InvalidAttributeName.because(format!("{name:?} cannot be set"))),
    }
}

/// Returns the values of `dead.letters` and `max.deliveries`.
fn redrive_policy(text: &str) -> Result<(DeadLetters, u64), &'static str> {
    if text.is_empty() {
        return Ok((DeadLetters::Keep, DELIVERIES));
    }
    let policy = policies::parse(text).ok_or("must be a short JSON object")?;
    let arn = policy["deadLetterTargetArn"].as_str().unwrap_or_default();
    let target = format::queue_of_arn(arn).map_err(|_| "needs a deadLetterTargetArn")?;
    let target =
        DeadLetters::copy_to(target).ok_or("cannot have a target with the name keep or drop")?;
    let count = match &policy["maxReceiveCount"] {
        Value::Null => Some(10),
        Value::String(text) => text.parse().ok(),
        number => number.as_u64(),
    };
    let count = count.filter(|count| (1..=DELIVERIES).contains(count));
    Ok((target, count.ok_or("needs a maxReceiveCount from 1 to 1000")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(name: &str, value: &str, is_fifo: bool) -> Result<Settings, Code> {
        to_settings(&[(name.to_owned(), value.to_owned())].into(), is_fifo).map_err(|it| it.code)
    }

    #[test]
    fn attributes_are_shown_as_they_were_set() {
        let redrive =
            r#"{"deadLetterTargetArn":"arn:aws:sqs:r:000000000000:d","maxReceiveCount":3}"#;
        let cases = [
            ("VisibilityTimeout", "0"),
            ("VisibilityTimeout", "1"),
            ("VisibilityTimeout", "43200"),
            ("MessageRetentionPeriod", "1209600"),
            ("DelaySeconds", "900"),
            ("DeduplicationScope", "messageGroup"),
            ("RedrivePolicy", redrive),
            ("Policy", "{ }"),
            ("KmsMasterKeyId", "alias/key"),
            ("SqsManagedSseEnabled", "true"),
            ("RedriveAllowPolicy", r#"{"redrivePermission":"denyAll"}"#),
        ];
        for (name, value) in cases {
            let mut all = defaults(true);
            all.extend(settings(name, value, true).unwrap());
            let queue = Queue::new("q.fifo".to_owned(), all, Vec::new()).unwrap();
            assert_eq!(queue.attributes("r")[name], value);
        }
    }

    #[test]
    fn invalid_attributes_are_rejected() {
        let values = [
            ("VisibilityTimeout", "43201"),
            ("DelaySeconds", "-1"),
            ("FifoQueue", "true"),
            ("Policy", "[]"),
            ("SqsManagedSseEnabled", "yes"),
            ("RedriveAllowPolicy", r#"{"redrivePermission":"byQueue"}"#),
            ("RedrivePolicy", r#"{"deadLetterTargetArn":"arn:aws:sqs:r:0:drop"}"#),
            ("RedrivePolicy", r#"{"deadLetterTargetArn":"arn:aws:sqs:r:0:d","maxReceiveCount":0}"#),
        ];
        for (name, value) in values {
            assert_eq!(settings(name, value, false), Err(Code::InvalidAttributeValue), "{name}");
        }
        for name in ["ContentBasedDeduplication", "QueueArn"] {
            assert_eq!(settings(name, "true", false), Err(Code::InvalidAttributeName));
        }
    }
}
