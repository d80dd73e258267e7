//! Stores the labels of a Pub/Sub resource in one label of Duramen, as `KEY=VALUE,KEY=VALUE`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub(crate) use duramen_broker::labels::DEAD_TOPIC_PATH;
use duramen_metadata::Settings;
use prost::Message;

use crate::error::CallError;
use crate::limits::{LABEL_BYTES_MAX, LABELS_MAX};

/// The setting with the labels of a topic or a subscription.
pub(crate) const LABELS: &str = "label.pubsub.labels";

/// The setting with the `message_retention_duration` that a client has requested.
pub(crate) const RETENTION: &str = "label.pubsub.retention";

/// When a subscription was created, in milliseconds since 1970.
pub(crate) const CREATED: &str = "label.pubsub.created";

/// The full name of the topic from which a subscription was detached.
pub(crate) const DETACHED: &str = "label.pubsub.detached";

/// Set if a subscription reports the acknowledgements that fail.
pub(crate) const EXACTLY_ONCE: &str = "label.pubsub.exactly.once";

/// Set if a seek to a time replays acknowledged messages.
pub(crate) const RETAIN_ACKED: &str = "label.pubsub.retain.acked";

/// Of a queue: `PROJECT/SUBSCRIPTION`, for the attributes that Pub/Sub adds to dead letters.
pub(crate) const DEAD_SUBSCRIPTION: &str = "label.pubsub.dead.source";

/// Of a topic or a queue: its IAM policy, which is not enforced.
pub(crate) const IAM_POLICY: &str = "label.pubsub.iam";

/// Of a queue: the time in its `expiration_policy`, which is not enforced.
pub(crate) const EXPIRATION: &str = "label.pubsub.expiration";

/// New values of settings. `None` resets a setting.
pub(crate) type Changes = BTreeMap<&'static str, Option<String>>;

/// Returns the settings to set, and those to reset.
pub(crate) fn split(changes: Changes) -> (Settings, Vec<String>) {
    let unset = changes.iter().filter(|(_, value)| value.is_none());
    let unset = unset.map(|(key, _)| (*key).to_owned()).collect();
    let set = changes.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    (set.collect(), unset)
}

/// Checks and encodes labels. Returns `None` if there are none.
pub(crate) fn encode(labels: &BTreeMap<String, String>) -> Result<Option<String>, CallError> {
    let is_letter = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '-');
    let is_word = |text: &str| text.len() <= LABEL_BYTES_MAX && text.chars().all(is_letter);
    let is_valid =
        |(key, value): (&String, &String)| !key.is_empty() && is_word(key) && is_word(value);
    if labels.len() > LABELS_MAX || !labels.iter().all(is_valid) {
        let rule = format!(
            "at most {LABELS_MAX}, whose keys and values have up to {LABEL_BYTES_MAX} bytes of \
             letters, digits, _ and -"
        );
        return Err(CallError::invalid("labels", rule));
    }
    let pairs: Vec<_> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    Ok((!pairs.is_empty()).then(|| pairs.join(",")))
}

pub(crate) fn decode(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split(',').filter_map(|pair| pair.split_once('=')).take(LABELS_MAX);
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns the labels of a topic or a subscription.
pub(crate) fn of(settings: &Settings) -> BTreeMap<String, String> {
    settings.get(LABELS).map(|text| decode(text)).unwrap_or_default()
}

/// Encodes a field that is stored as a client has sent it.
pub(crate) fn pack(field: &impl Message) -> String {
    STANDARD.encode(field.encode_to_vec())
}

/// Returns the field that [`pack`] has stored in a label.
pub(crate) fn unpack<T: Message + Default>(settings: &Settings, key: &str) -> Option<T> {
    T::decode(&*STANDARD.decode(settings.get(key)?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_limited_and_decoded_unchanged() {
        let labels =
            |count, bytes| (0..count).map(|n| (format!("k{n}"), "v".repeat(bytes))).collect();
        for valid in [labels(LABELS_MAX, LABEL_BYTES_MAX), labels(1, 0)] {
            assert_eq!(decode(&encode(&valid).unwrap().unwrap()), valid);
        }
        let separator = BTreeMap::from([("a".to_owned(), "b,c=d".to_owned())]);
        for invalid in [labels(LABELS_MAX + 1, 1), labels(1, LABEL_BYTES_MAX + 1), separator] {
            assert!(encode(&invalid).is_err());
        }
    }
}
