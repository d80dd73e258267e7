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
    /// A whole number, for which Kafka has 32 bits.
    Int,
    /// A number of replicas.
    Count,
    /// `true` or `false`.
    Flag,
    /// Any text.
    Text,
    /// Only `false`, for this reason.
    Off(&'static str),
}

const fn key(name: &'static str, default_value: &'static str, values: InertValues) -> InertKey {
    InertKey { name, default_value, values }
}

use InertValues::{Count, Flag, Int, Number, Off, Text};

/// All settings without an effect, sorted by name.
pub const INERT_KEYS: [InertKey; 15] = [
    key("compression.gzip.level", "-1", Int),
    key("compression.lz4.level", "9", Int),
    key("compression.zstd.level", "3", Int),
    key("file.delete.delay.ms", "60000", Number),
    key("flush.messages", "9223372036854775807", Number),
    key("flush.ms", "9223372036854775807", Number),
    key("follower.replication.throttled.replicas", "", Text),
    key("index.interval.bytes", "4096", Int),
    key("leader.replication.throttled.replicas", "", Text),
    key("message.downconversion.enable", "true", Flag),
    // Acknowledged records are always on a majority of the replicas, such as two of three.
    key("min.insync.replicas", "1", Count),
    key("preallocate", "false", Flag),
    key("segment.index.bytes", "10485760", Int),
    key("segment.jitter.ms", "0", Number),
    key(
        "unclean.leader.election.enable",
        "false",
        Off("such an election loses acknowledged records"),
    ),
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
        let (number, flag) =
            (value.parse::<i64>().ok(), value.to_ascii_lowercase().parse::<bool>().ok());
        let stored = match self.values {
            Number | Int => number.map(|it| it.to_string()),
            Count => number.filter(|it| *it > 0).map(|it| it.to_string()),
            Flag => flag.map(|it| it.to_string()),
            Off(_) => flag.filter(|it| !it).map(|it| it.to_string()),
            Text => Some(value.to_owned()),
        };
        if let Some(stored) = stored.filter(|_| is_short) {
            return Ok(stored);
        }
        let shown = &value[..value.floor_char_boundary(100)];
        Err(ConfigError::BadInertValue { key: self, value: shown.into() })
    }

    /// Describes the valid values.
    #[must_use]
    pub fn expected(&self) -> String {
        match self.values {
            Number | Int => "an integer".into(),
            Count => "an integer from 1".into(),
            Off(reason) => format!("false, because {reason}"),
            Flag => "true or false".into(),
            Text => format!("at most {INERT_VALUE_BYTES_MAX} bytes of text"),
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
        let key = InertKey::find("unclean.leader.election.enable").unwrap();
        let error = key.canonical("True").unwrap_err().to_string();
        assert!(error.ends_with("false, because such an election loses acknowledged records"));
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
