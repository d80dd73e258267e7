//! The settings of compacted topics.

use super::{ConfigKey, LARGEST, Settings, TierConfig};
use crate::error::ConfigError;

/// More digits than any ratio needs.
const RATIO_BYTES_MAX: usize = 32;

/// The effective settings of a topic whose `cleanup.policy` contains `compact`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionConfig {
    /// `min.cleanable.dirty.ratio`
    pub dirty_ratio: f64,
    /// `min.compaction.lag.ms`
    pub lag_ms_min: u64,
    /// `max.compaction.lag.ms`
    pub lag_ms_max: u64,
    /// `delete.retention.ms`
    pub tombstone_ms: u64,
}

impl CompactionConfig {
    /// Returns the configuration for these settings, or `None` if the topic is not compacted.
    #[must_use]
    pub fn of(settings: &Settings) -> Option<Self> {
        let number = |key: ConfigKey| key.number_in(settings).unwrap_or(LARGEST);
        // Two concurrent changes can set both. The tier wins, so no record is removed.
        let is_compacted = has_policy(settings, "compact") && !TierConfig::is_enabled(settings);
        is_compacted.then(|| Self {
            dirty_ratio: ConfigKey::MinCleanableDirtyRatio
                .value_in(settings)
                .parse()
                .unwrap_or(1.0),
            lag_ms_min: number(ConfigKey::MinCompactionLagMs),
            lag_ms_max: number(ConfigKey::MaxCompactionLagMs),
            tombstone_ms: number(ConfigKey::DeleteRetentionMs),
        })
    }

    /// Checks that the values are compatible with each other.
    pub(crate) const fn check(&self) -> Result<(), ConfigError> {
        let Self { lag_ms_min, lag_ms_max, .. } = *self;
        if lag_ms_min > lag_ms_max {
            return Err(ConfigError::CompactionLags { lag_ms_min, lag_ms_max });
        }
        Ok(())
    }
}

/// Whether `cleanup.policy` contains a word.
pub(super) fn has_policy(settings: &Settings, word: &str) -> bool {
    let key = ConfigKey::CleanupPolicy;
    let policy = settings.get(key.name()).map_or(key.default_value(), String::as_str);
    policy.split(',').any(|it| it == word)
}

/// Returns a valid policy without spaces and repetitions.
pub(super) fn canonical_policy(value: &str) -> Option<String> {
    // Without a policy, nothing is ever removed.
    if value.is_empty() {
        return Some(String::new());
    }
    let mut words = Vec::new();
    for word in value.split(',').map(str::trim) {
        if !matches!(word, "compact" | "delete") {
            return None;
        }
        if !words.contains(&word) {
            words.push(word);
        }
    }
    Some(words.join(","))
}

pub(super) fn canonical_ratio(value: &str) -> Option<String> {
    // Java allows the suffixes of its literals.
    let value = value.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(value);
    let is_ratio = value.parse().is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio));
    (is_ratio && value.len() <= RATIO_BYTES_MAX).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TopicConfig;

    #[test]
    fn only_a_policy_with_delete_has_retention() {
        let of = |policy: &str| {
            let policy = ConfigKey::CleanupPolicy.canonical(policy).ok()?;
            let pairs = [("cleanup.policy", policy.as_str()), ("retention.bytes", "1")];
            let settings = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let TopicConfig { retention_ms, retention_bytes, .. } = TopicConfig::of(&settings);
            assert_eq!(retention_ms.is_some(), retention_bytes.is_some());
            Some((CompactionConfig::of(&settings).is_some(), retention_ms.is_some()))
        };
        assert_eq!(of("delete"), Some((false, true)));
        assert_eq!(of("compact,compact"), Some((true, false)));
        assert_eq!(of("delete, compact"), Some((true, true)));
        assert_eq!(of(""), Some((false, false)));
        assert_eq!([of("compact,"), of("compress")], [None; 2]);
        assert_eq!(CompactionConfig::of(&Settings::new()), None);
    }

    #[test]
    fn ratio_is_a_number_from_zero_to_one() {
        assert!(["0", "0.01", "1.0"].iter().all(|it| canonical_ratio(it).is_some()));
        let long = format!("0.{}", "1".repeat(RATIO_BYTES_MAX - 1));
        assert!(["-0.1", "1.1", "NaN", "", &long].iter().all(|it| canonical_ratio(it).is_none()));
    }
}
