//! The settings for the timestamps of records.

use duramen_types::Timestamp;

use super::{ConfigKey, LARGEST, Settings};

pub(super) const CREATE_TIME: &str = "CreateTime";
pub(super) const LOG_APPEND_TIME: &str = "LogAppendTime";

/// Which timestamps the records of a topic have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampConfig {
    /// Whether the time of the append replaces the producer's.
    pub is_append_time: bool,
    before_ms: Option<u64>,
    after_ms: Option<u64>,
}

impl TimestampConfig {
    /// Returns the configuration for these settings. For the defaults, it parses nothing.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        let kind = settings.get(ConfigKey::MessageTimestampType.name());
        let is_append_time = kind.is_some_and(|it| it == LOG_APPEND_TIME);
        let limit = |key: ConfigKey| {
            settings.get(key.name())?.parse().ok().filter(|ms| *ms < LARGEST && !is_append_time)
        };
        Self {
            is_append_time,
            before_ms: limit(ConfigKey::MessageTimestampBeforeMaxMs),
            after_ms: limit(ConfigKey::MessageTimestampAfterMaxMs),
        }
    }

    /// Whether any timestamp can be rejected.
    #[must_use]
    pub const fn has_limits(&self) -> bool {
        self.before_ms.is_some() || self.after_ms.is_some()
    }

    /// Returns the setting that forbids a producer's timestamp, with its value.
    #[must_use]
    pub fn exceeded(&self, timestamp: Timestamp, now: Timestamp) -> Option<(ConfigKey, u64)> {
        let (key, limit) = match timestamp < now {
            true => (ConfigKey::MessageTimestampBeforeMaxMs, self.before_ms?),
            false => (ConfigKey::MessageTimestampAfterMaxMs, self.after_ms?),
        };
        (timestamp.as_millis().abs_diff(now.as_millis()) > limit).then_some((key, limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(before: &str, after: &str) -> [bool; 6] {
        let config = TimestampConfig::of(&Settings::from([
            ("message.timestamp.before.max.ms".into(), before.into()),
            ("message.timestamp.after.max.ms".into(), after.into()),
        ]));
        let times = [i64::MIN, 89, 90, 100, 101, i64::MAX].map(Timestamp::from_millis);
        times.map(|it| config.exceeded(it, Timestamp::from_millis(100)).is_none())
    }

    #[test]
    fn limits_include_their_ends() {
        assert_eq!(allowed("10", "0"), [false, false, true, true, false, false]);
    }

    #[test]
    fn largest_value_and_negative_ones_of_older_versions_limit_nothing() {
        assert_eq!(allowed("9223372036854775807", "-1"), [true; 6]);
    }
}
