//! The settings of tiered topics.
//!
//! Without `remote.storage.enable=true`, the other keys have no effect and fit any topic, because
//! earlier versions stored them.

use super::{ConfigKey, Settings, TopicConfig, UNLIMITED, has_policy};
use crate::error::ConfigError;

/// The stored form of a local retention that equals the total retention.
pub(super) const AS_TOTAL: &str = "-2";

/// The effective settings of a topic with `remote.storage.enable=true`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierConfig {
    /// How long uploaded records stay on disk, in milliseconds; `None` = forever.
    pub local_retention_ms: Option<u64>,
    /// The bytes that a partition keeps on disk; `None` = unlimited.
    pub local_retention_bytes: Option<u64>,
    /// `remote.log.copy.disable`
    pub is_paused: bool,
}

impl TierConfig {
    /// Returns the configuration for these settings, or `None` if the topic is not tiered.
    #[must_use]
    pub fn of(settings: &Settings) -> Option<Self> {
        let local = |key: ConfigKey, total: Option<u64>| {
            let value = key.value_in(settings);
            value.parse::<u64>().ok().or(total).filter(|_| value != UNLIMITED)
        };
        Self::is_enabled(settings).then(|| {
            let total = TopicConfig::of(settings);
            Self {
                local_retention_ms: local(ConfigKey::LocalRetentionMs, total.retention_ms),
                local_retention_bytes: local(ConfigKey::LocalRetentionBytes, total.retention_bytes),
                is_paused: is_on(settings, ConfigKey::RemoteLogCopyDisable),
            }
        })
    }

    /// Whether the settings of a topic or of a request switch the tier on.
    #[must_use]
    pub fn is_enabled(settings: &Settings) -> bool {
        is_on(settings, ConfigKey::RemoteStorageEnable)
    }

    /// Whether a change switches the tier off without the consent to delete its records.
    pub(crate) fn lacks_consent(before: &Settings, after: &Settings) -> bool {
        Self::is_enabled(before)
            && !Self::is_enabled(after)
            && !is_on(after, ConfigKey::RemoteLogDeleteOnDisable)
    }

    /// Checks that the topic's other settings are compatible with the tier.
    pub(crate) fn check(&self, settings: &Settings) -> Result<(), ConfigError> {
        if has_policy(settings, "compact") {
            return Err(ConfigError::TieredAndCompacted);
        }
        let total = TopicConfig::of(settings);
        let exceeds = |local: Option<u64>, total: Option<u64>| {
            local.unwrap_or(u64::MAX) > total.unwrap_or(u64::MAX)
        };
        if exceeds(self.local_retention_ms, total.retention_ms) {
            return Err(ConfigError::LocalAboveTotal { total: ConfigKey::RetentionMs });
        }
        if exceeds(self.local_retention_bytes, total.retention_bytes) {
            return Err(ConfigError::LocalAboveTotal { total: ConfigKey::RetentionBytes });
        }
        Ok(())
    }
}

fn is_on(settings: &Settings, key: ConfigKey) -> bool {
    settings.get(key.name()).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

pub(super) fn canonical_flag(value: &str) -> Option<String> {
    value.to_ascii_lowercase().parse::<bool>().ok().map(|flag| flag.to_string())
}
