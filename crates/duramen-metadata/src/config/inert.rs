//! Kafka's topic settings that have no effect in Duramen. They are stored and shown, because tools
//! set them and read them back. Values that would require a different behavior are rejected.

use crate::error::ConfigError;
use crate::limits::INERT_VALUE_BYTES_MAX;

/// A setting without an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InertKey {
    /// The name that clients use.
    pub name: &'static str,
    /// Kafka's default value.
    pub default_value: &'static str,
    /// The valid values.
    pub values: InertValues,
}

/// The valid values of a setting without an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InertValues {
    /// Any whole number.
    Number,
    /// `true` or `false`.
    Flag,
    /// Any text.
    Text,
    /// One of these values. Others would change the topic's behavior.
    Only(&'static [&'static str]),
}

const fn key(name: &'static str, default_value: &'static str, values: InertValues) -> InertKey {
    InertKey { name, default_value, values }
}

use InertValues::{Flag, Number, Only, Text};

/// All settings without an effect, sorted by name.
pub const INERT_KEYS: [InertKey; 21] = [
    key("compression.gzip.level", "-1", Number),
    key("compression.lz4.level", "9", Number),
    key("compression.zstd.level", "3", Number),
    key("file.delete.delay.ms", "60000", Number),
    key("flush.messages", "9223372036854775807", Number),
    key("flush.ms", "9223372036854775807", Number),
    key("follower.replication.throttled.replicas", "", Text),
    key("index.interval.bytes", "4096", Number),
    key("leader.replication.throttled.replicas", "", Text),
    key("local.retention.bytes", "-2", Number),
    key("local.retention.ms", "-2", Number),
    key("message.downconversion.enable", "true", Flag),
    key("message.timestamp.after.max.ms", "9223372036854775807", Number),
    key("message.timestamp.before.max.ms", "9223372036854775807", Number),
    key("message.timestamp.type", "CreateTime", Only(&["CreateTime"])),
    // Acknowledged records are always on a majority of the replicas, such as two of three.
    key("min.insync.replicas", "1", Only(&["1", "2"])),
    key("preallocate", "false", Flag),
    key("remote.storage.enable", "false", Only(&["false"])),
    key("segment.index.bytes", "10485760", Number),
    key("segment.jitter.ms", "0", Number),
    key("unclean.leader.election.enable", "false", Only(&["false"])),
];

impl InertKey {
    /// Finds a setting by its name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        INERT_KEYS.iter().find(|key| key.name == name)
    }

    /// Checks a value. Returns its stored form.
    ///
    /// # Errors
    /// [`ConfigError::BadInertValue`].
    pub fn canonical(&'static self, value: &str) -> Result<String, ConfigError> {
        let value = value.trim();
        let is_short = value.len() <= INERT_VALUE_BYTES_MAX;
        let is_valid = match self.values {
            Number => value.parse::<i64>().is_ok(),
            Flag => matches!(value, "true" | "false"),
            Text => true,
            Only(values) => values.contains(&value),
        };
        if is_short && is_valid {
            return Ok(value.to_owned());
        }
        let shown = &value[..value.floor_char_boundary(100)];
        Err(ConfigError::BadInertValue { key: self, value: shown.into() })
    }

    /// Describes the valid values.
    #[must_use]
    pub fn expected(&self) -> String {
        match self.values {
            Number => "an integer".into(),
            Flag => "true or false".into(),
            Text => format!("at most {INERT_VALUE_BYTES_MAX} bytes of text"),
            Only(values) => format!("{} (no other value is supported)", values.join(" or ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_names_are_sorted() {
        for key in &INERT_KEYS {
            assert_eq!(key.canonical(key.default_value).as_deref(), Ok(key.default_value));
        }
        assert!(INERT_KEYS.is_sorted_by_key(|key| key.name));
    }

    #[test]
    fn value_that_would_change_the_topic_is_rejected() {
        let error = InertKey::find("min.insync.replicas").unwrap().canonical("3").unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid value \"3\" for min.insync.replicas: expected 1 or 2 (no other value is supported)"
        );
        assert!(InertKey::find("flush.ms").unwrap().canonical("often").is_err());
        assert!(InertKey::find("retention.ms").is_none());
    }

    #[test]
    fn long_values_are_rejected() {
        for (name, digit) in [("flush.ms", "0"), ("follower.replication.throttled.replicas", "a")] {
            let key = InertKey::find(name).unwrap();
            assert!(key.canonical(&digit.repeat(INERT_VALUE_BYTES_MAX)).is_ok());
            assert!(key.canonical(&digit.repeat(INERT_VALUE_BYTES_MAX + 1)).is_err());
        }
    }
}
