//! The configuration of a topic: the supported keys with their values and defaults.
//!
//! Names, defaults and meanings are the same as in Kafka. Values are stored in Kafka's plain form,
//! but requests may also use `7d`, `1GiB` or `unlimited`.

mod compaction;
mod inert;
mod tier;
mod timestamps;
mod value;

use std::collections::BTreeMap;
use std::fmt;

use crate::error::ConfigError;
pub use compaction::CompactionConfig;
use compaction::{canonical_policy, canonical_ratio, has_policy};
pub use inert::{INERT_KEYS, InertKey, InertValues};
pub use tier::TierConfig;
use tier::{AS_TOTAL, canonical_flag};
pub use timestamps::TimestampConfig;
use timestamps::{CREATE_TIME, LOG_APPEND_TIME};
use value::parse_millis;

/// The explicit settings of a topic: keys and values in their stored form.
pub type Settings = BTreeMap<String, String>;

/// The stored form of "no limit".
const UNLIMITED: &str = "-1";

/// The largest number of bytes or milliseconds, because Kafka clients use signed integers.
const LARGEST: u64 = i64::MAX as u64;

/// With smaller segments, the overhead would exceed the data.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// Kafka's tools use 32-bit positions within a segment.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// Nodes below feature level 8 ignore a smaller limit, and one above [`MESSAGE_BYTES_MAX`].
const MESSAGE_BYTES_MIN: u64 = 1 << 10;

/// A batch is in memory several times before it is on disk. A larger setting counts as this.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// A configuration key of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConfigKey {
    /// `cleanup.policy`
    CleanupPolicy,
    /// `compression.type`
    CompressionType,
    /// `delete.retention.ms`
    DeleteRetentionMs,
    /// `local.retention.bytes`
    LocalRetentionBytes,
    /// `local.retention.ms`
    LocalRetentionMs,
    /// `max.compaction.lag.ms`
    MaxCompactionLagMs,
    /// `max.message.bytes`
    MaxMessageBytes,
    /// `message.timestamp.after.max.ms`
    MessageTimestampAfterMaxMs,
    /// `message.timestamp.before.max.ms`
    MessageTimestampBeforeMaxMs,
    /// `message.timestamp.type`
    MessageTimestampType,
    /// `min.cleanable.dirty.ratio`
    MinCleanableDirtyRatio,
    /// `min.compaction.lag.ms`
    MinCompactionLagMs,
    /// `remote.log.copy.disable`
    RemoteLogCopyDisable,
    /// `remote.log.delete.on.disable`
    RemoteLogDeleteOnDisable,
    /// `remote.storage.enable`
    RemoteStorageEnable,
    /// `retention.bytes`
    RetentionBytes,
    /// `retention.hold.bytes`
    RetentionHoldBytes,
    /// `retention.ms`
    RetentionMs,
    /// `segment.bytes`
    SegmentBytes,
    /// `segment.ms`
    SegmentMs,
}

impl ConfigKey {
    /// All keys, sorted by name.
    pub const ALL: [Self; 20] = [
        Self::CleanupPolicy,
        Self::CompressionType,
        Self::DeleteRetentionMs,
        Self::LocalRetentionBytes,
        Self::LocalRetentionMs,
        Self::MaxCompactionLagMs,
        Self::MaxMessageBytes,
        Self::MessageTimestampAfterMaxMs,
        Self::MessageTimestampBeforeMaxMs,
        Self::MessageTimestampType,
        Self::MinCleanableDirtyRatio,
        Self::MinCompactionLagMs,
        Self::RemoteLogCopyDisable,
        Self::RemoteLogDeleteOnDisable,
        Self::RemoteStorageEnable,
        Self::RetentionBytes,
        Self::RetentionHoldBytes,
        Self::RetentionMs,
        Self::SegmentBytes,
        Self::SegmentMs,
    ];

    /// The name that clients use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CleanupPolicy => "cleanup.policy",
            Self::CompressionType => "compression.type",
            Self::DeleteRetentionMs => "delete.retention.ms",
            Self::LocalRetentionBytes => "local.retention.bytes",
            Self::LocalRetentionMs => "local.retention.ms",
            Self::MaxCompactionLagMs => "max.compaction.lag.ms",
            Self::MaxMessageBytes => "max.message.bytes",
            Self::MessageTimestampAfterMaxMs => "message.timestamp.after.max.ms",
            Self::MessageTimestampBeforeMaxMs => "message.timestamp.before.max.ms",
            Self::MessageTimestampType => "message.timestamp.type",
            Self::MinCleanableDirtyRatio => "min.cleanable.dirty.ratio",
            Self::MinCompactionLagMs => "min.compaction.lag.ms",
            Self::RemoteLogCopyDisable => "remote.log.copy.disable",
            Self::RemoteLogDeleteOnDisable => "remote.log.delete.on.disable",
            Self::RemoteStorageEnable => "remote.storage.enable",
            Self::RetentionBytes => "retention.bytes",
            Self::RetentionHoldBytes => "retention.hold.bytes",
            Self::RetentionMs => "retention.ms",
            Self::SegmentBytes => "segment.bytes",
            Self::SegmentMs => "segment.ms",
        }
    }

    /// A short description for users.
    #[must_use]
    pub const fn documentation(self) -> &'static str {
        match self {
            Self::CleanupPolicy => {
                "delete removes old segments by retention, and compact keeps the last record of \
                 each key. compact,delete does both."
            }
            Self::DeleteRetentionMs => {
                "How long a tombstone stays after compaction has removed the values of its key, in \
                 milliseconds."
            }
            Self::MaxCompactionLagMs => {
                "A compaction starts when a record has waited this many milliseconds for it."
            }
            Self::MinCleanableDirtyRatio => {
                "A compaction starts when this share of a partition is not compacted."
            }
            Self::MinCompactionLagMs => "Records are not compacted for this many milliseconds.",
            Self::CompressionType => {
                "Has no effect: batches are stored as the producer compressed them."
            }
            Self::MaxMessageBytes => {
                "The maximum size of a record batch in bytes, after compression."
            }
            Self::MessageTimestampAfterMaxMs => {
                "Rejects records whose timestamp is further in the future, in milliseconds."
            }
            Self::MessageTimestampBeforeMaxMs => {
                "Rejects records whose timestamp is further in the past, in milliseconds."
            }
            Self::MessageTimestampType => {
                "CreateTime keeps the producer's timestamps. LogAppendTime sets the leader's."
            }
            Self::RetentionBytes => {
                "The maximum size of each partition in bytes. The oldest segments are deleted \
                 first. -1 means no limit."
            }
            Self::RetentionHoldBytes => {
                "How many bytes each partition keeps beyond its retention while queues need them. \
                 -1 means no limit."
            }
            Self::RetentionMs => {
                "How long records are retained, in milliseconds. A segment is deleted when its \
                 newest record is older. -1 means forever."
            }
            Self::LocalRetentionBytes => {
                "How many bytes each partition of a tiered topic keeps on disk. -2 means as \
                 retention.bytes, and -1 no limit."
            }
            Self::LocalRetentionMs => {
                "How long a tiered topic keeps records on disk, in milliseconds. -2 means as \
                 retention.ms, and -1 forever."
            }
            Self::RemoteLogCopyDisable => "Pauses the uploads of a tiered topic.",
            Self::RemoteLogDeleteOnDisable => {
                "Allows switching the tier off, which deletes records."
            }
            Self::RemoteStorageEnable => "Uploads the records to the cluster's object store.",
            Self::SegmentBytes => "The maximum size of a segment in bytes.",
            Self::SegmentMs => {
                "The maximum age of a segment in milliseconds. After that, a new segment is \
                 started, so that retention can delete the old one."
            }
        }
    }

    /// The default value in its stored form.
    #[must_use]
    pub const fn default_value(self) -> &'static str {
        match self {
            Self::CleanupPolicy => "delete",
            Self::LocalRetentionBytes | Self::LocalRetentionMs => AS_TOTAL,
            Self::RemoteLogCopyDisable
            | Self::RemoteLogDeleteOnDisable
            | Self::RemoteStorageEnable => "false",
            Self::DeleteRetentionMs => "86400000",
            Self::MessageTimestampAfterMaxMs
            | Self::MessageTimestampBeforeMaxMs
            | Self::MaxCompactionLagMs => "9223372036854775807",
            Self::MessageTimestampType => CREATE_TIME,
            Self::MinCleanableDirtyRatio => "0.5",
            Self::MinCompactionLagMs => "0",
            Self::CompressionType => "producer",
            Self::MaxMessageBytes => "1048588",
            Self::RetentionBytes => UNLIMITED,
            Self::RetentionHoldBytes => "1073741824",
            Self::RetentionMs | Self::SegmentMs => "604800000",
            // A quarter of Kafka's default, because only sealed segments can be mapped.
            Self::SegmentBytes => "268435456",
        }
    }

    /// A description of valid values.
    #[must_use]
    pub const fn expected(self) -> &'static str {
        match self {
            Self::CompressionType => "producer, uncompressed, gzip, snappy, lz4 or zstd",
            Self::MaxMessageBytes => "bytes from 0 to 2147483647",
            Self::RetentionBytes | Self::RetentionHoldBytes => {
                "bytes from 0, such as 10GiB, or unlimited (-1)"
            }
            Self::RetentionMs => "milliseconds or a duration such as 7d, or unlimited (-1)",
            Self::SegmentBytes => "bytes from 64KiB to 2147483647",
            Self::SegmentMs
            | Self::DeleteRetentionMs
            | Self::MaxCompactionLagMs
            | Self::MessageTimestampAfterMaxMs
            | Self::MessageTimestampBeforeMaxMs
            | Self::MinCompactionLagMs => "milliseconds or a duration such as 7d",
            Self::MessageTimestampType => "CreateTime or LogAppendTime",
            Self::CleanupPolicy => "delete, compact or compact,delete",
            Self::MinCleanableDirtyRatio => "a number from 0 to 1",
            Self::LocalRetentionBytes => "bytes such as 10GiB, unlimited (-1), or -2 for the total",
            Self::LocalRetentionMs => "a duration such as 7d, unlimited (-1), or -2 for the total",
            Self::RemoteLogCopyDisable
            | Self::RemoteLogDeleteOnDisable
            | Self::RemoteStorageEnable => "true or false",
        }
    }

    /// Finds a key by its name.
    ///
    /// # Errors
    /// [`ConfigError::UnknownKey`], with the most similar key if there is one.
    pub fn parse(name: &str) -> Result<Self, ConfigError> {
        if let Some(key) = Self::ALL.into_iter().find(|key| key.name() == name) {
            return Ok(key);
        }
        if matches!(name.strip_prefix("retention."), Some("seconds" | "minutes" | "hours" | "days"))
        {
            return Err(ConfigError::UnknownKey {
                key: name.into(),
                nearest: Some(Self::RetentionMs),
            });
        }
        let distance = |key: &Self| strsim::damerau_levenshtein(key.name(), name);
        let nearest = Self::ALL.into_iter().min_by_key(distance);
        // If more than a third of the letters differ, it is probably not a typo.
        let nearest = nearest.filter(|key| distance(key) * 3 <= key.name().len());
        Err(ConfigError::UnknownKey { key: name.into(), nearest })
    }

    /// Parses a value in any form. Returns its stored form.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn canonical(self, value: &str) -> Result<String, ConfigError> {
        let value = value.trim();
        // Java also reads integers with a plus sign or leading zeros.
        let integer = value.parse::<i64>().ok();
        let one_of = |known: &[&str]| {
            known.contains(&value).then(|| value.to_owned()).ok_or_else(|| self.bad(value))
        };
        let number = match self {
            Self::CleanupPolicy => return canonical_policy(value).ok_or_else(|| self.bad(value)),
            Self::MinCleanableDirtyRatio => {
                return canonical_ratio(value).ok_or_else(|| self.bad(value));
            }
            Self::CompressionType => {
                return one_of(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]);
            }
            Self::MessageTimestampType => return one_of(&[CREATE_TIME, LOG_APPEND_TIME]),
            Self::MessageTimestampAfterMaxMs | Self::MessageTimestampBeforeMaxMs
                if integer.is_some_and(i64::is_negative) =>
            {
                Some(LARGEST)
            }
            Self::RemoteLogCopyDisable
            | Self::RemoteLogDeleteOnDisable
            | Self::RemoteStorageEnable => {
                return canonical_flag(value).ok_or_else(|| self.bad(value));
            }
            // Earlier versions stored any integer.
            Self::LocalRetentionBytes | Self::LocalRetentionMs if integer.is_some() => {
                return Ok(integer.unwrap_or_default().to_string());
            }
            Self::LocalRetentionBytes
            | Self::LocalRetentionMs
            | Self::RetentionBytes
            | Self::RetentionHoldBytes
            | Self::RetentionMs
                if integer == Some(-1) || value.eq_ignore_ascii_case("unlimited") =>
            {
                return Ok(UNLIMITED.into());
            }
            Self::RetentionBytes if integer.is_some_and(i64::is_negative) => {
                return Ok(UNLIMITED.into());
            }
            _ if integer.is_some() => integer.and_then(|it| u64::try_from(it).ok()),
            Self::RetentionMs
            | Self::SegmentMs
            | Self::DeleteRetentionMs
            | Self::MaxCompactionLagMs
            | Self::MessageTimestampAfterMaxMs
            | Self::MessageTimestampBeforeMaxMs
            | Self::LocalRetentionMs
            | Self::MinCompactionLagMs => parse_millis(value),
            Self::MaxMessageBytes
            | Self::RetentionBytes
            | Self::RetentionHoldBytes
            | Self::LocalRetentionBytes
            | Self::SegmentBytes => duramen_types::parse_size(value).ok(),
        };
        let range = match self {
            Self::MaxMessageBytes => 0..=SEGMENT_BYTES_MAX,
            Self::SegmentBytes => SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX,
            Self::SegmentMs | Self::MaxCompactionLagMs => 1..=LARGEST,
            _ => 0..=LARGEST,
        };
        match number.filter(|number| range.contains(number)) {
            Some(number) => Ok(number.to_string()),
            None => Err(self.bad(value)),
        }
    }

    fn bad(self, value: &str) -> ConfigError {
        ConfigError::BadValue { key: self, value: value.into() }
    }

    /// Returns the effective value in its stored form. A stored value that this version does not
    /// understand is ignored.
    #[must_use]
    pub fn value_in(self, settings: &Settings) -> String {
        settings
            .get(self.name())
            .and_then(|value| self.canonical(value).ok())
            .unwrap_or_else(|| self.default_value().into())
    }

    /// Returns the effective number; `None` = no limit.
    fn number_in(self, settings: &Settings) -> Option<u64> {
        self.value_in(settings).parse().ok()
    }
}

impl fmt::Display for ConfigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The effective configuration of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// Retention time in milliseconds; `None` = forever.
    pub retention_ms: Option<u64>,
    /// Maximum size of a partition in bytes; `None` = unlimited.
    pub retention_bytes: Option<u64>,
    /// Bytes that a partition keeps beyond its retention while queues need them.
    pub hold_bytes: u64,
    /// Maximum size of a segment.
    pub segment_bytes: u64,
    /// Maximum age of a segment in milliseconds.
    pub segment_ms: u64,
    /// Maximum size of a batch.
    pub max_message_bytes: u32,
}

impl TopicConfig {
    /// Returns the configuration for these settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        let number = |key: ConfigKey| key.number_in(settings).unwrap_or(LARGEST);
        let deletes = has_policy(settings, "delete");
        Self {
            retention_ms: ConfigKey::RetentionMs.number_in(settings).filter(|_| deletes),
            retention_bytes: ConfigKey::RetentionBytes.number_in(settings).filter(|_| deletes),
            hold_bytes: number(ConfigKey::RetentionHoldBytes),
            segment_bytes: number(ConfigKey::SegmentBytes),
            segment_ms: number(ConfigKey::SegmentMs),
            max_message_bytes: u32::try_from(
                number(ConfigKey::MaxMessageBytes).min(MESSAGE_BYTES_MAX),
            )
            .unwrap_or(u32::MAX),
        }
    }
}

/// Whether nodes below feature level 8 would ignore or reject one of these settings.
pub(crate) fn needs_level_eight(settings: &Settings) -> bool {
    let number = |key: ConfigKey| key.number_in(settings).unwrap_or(LARGEST);
    let messages = MESSAGE_BYTES_MIN..=MESSAGE_BYTES_MAX.min(number(ConfigKey::SegmentBytes));
    !messages.contains(&number(ConfigKey::MaxMessageBytes))
        || number(ConfigKey::RetentionMs) == 0
        || number(ConfigKey::RetentionBytes) == 0
        || ConfigKey::CleanupPolicy.value_in(settings).is_empty()
        || TimestampConfig::of(settings).is_append_time
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
    }

    #[test]
    fn defaults_are_those_of_kafka_except_for_the_segment_size() {
        let week = 7 * 24 * 60 * 60 * 1000;
        let expected = TopicConfig {
            retention_ms: Some(week),
            retention_bytes: None,
            hold_bytes: 1 << 30,
            segment_bytes: 256 << 20,
            segment_ms: week,
            max_message_bytes: (1 << 20) + 12,
        };
        assert_eq!(TopicConfig::of(&Settings::new()), expected);
        assert!(!needs_level_eight(&Settings::new()));
    }

    #[test]
    fn defaults_are_valid_stored_values() {
        for key in ConfigKey::ALL {
            assert_eq!(key.canonical(key.default_value()).unwrap(), key.default_value());
            assert_eq!(ConfigKey::parse(key.name()), Ok(key));
        }
        assert!(ConfigKey::ALL.is_sorted_by_key(|key| key.name()));
    }

    #[test]
    fn values_may_have_units() {
        let canonical = |key: ConfigKey, text: &str| key.canonical(text).ok();
        assert_eq!(canonical(ConfigKey::RetentionMs, "7d").as_deref(), Some("604800000"));
        assert_eq!(canonical(ConfigKey::RetentionMs, "unlimited").as_deref(), Some("-1"));
        assert_eq!(canonical(ConfigKey::SegmentBytes, "1GiB").as_deref(), Some("1073741824"));
        assert_eq!(canonical(ConfigKey::SegmentMs, "unlimited"), None);
        assert_eq!(canonical(ConfigKey::SegmentBytes, "1KiB"), None);
        assert_eq!(canonical(ConfigKey::MaxMessageBytes, "2GiB"), None);
        assert_eq!(canonical(ConfigKey::SegmentMs, "0"), None);
        assert_eq!(canonical(ConfigKey::RetentionMs, "-2"), None);
        assert_eq!(canonical(ConfigKey::CompressionType, "zstd").as_deref(), Some("zstd"));
        assert_eq!(canonical(ConfigKey::CompressionType, "zip"), None);
    }

    #[test]
    fn error_for_a_typo_suggests_the_most_similar_key() {
        let error = ConfigKey::parse("retention.sm").unwrap_err();
        let text = "unknown configuration key \"retention.sm\", did you mean retention.ms?";
        assert_eq!(error.to_string(), text);
        let error = ConfigKey::parse("min.insync.replicas").unwrap_err();
        assert_eq!(error.to_string(), "unknown configuration key \"min.insync.replicas\"");
    }

    #[test]
    fn error_for_an_invalid_value_describes_valid_ones() {
        let error = ConfigKey::SegmentBytes.canonical("big").unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid value \"big\" of segment.bytes: expected bytes from 64KiB to 2147483647"
        );
    }

    #[test]
    fn stored_value_of_another_version_is_ignored() {
        let odd = settings(&[("segment.bytes", "three"), ("some.later.key", "1")]);
        assert_eq!(TopicConfig::of(&odd), TopicConfig::of(&Settings::new()));
    }

    #[test]
    fn values_that_older_nodes_ignore_need_a_level() {
        for pair in [
            ("segment.bytes", "65536"),
            ("max.message.bytes", "1023"),
            ("max.message.bytes", "67108865"),
            ("retention.ms", "0"),
            ("retention.bytes", "0"),
            ("cleanup.policy", ""),
            ("message.timestamp.type", "LogAppendTime"),
        ] {
            assert!(needs_level_eight(&settings(&[pair])), "{pair:?}");
        }
    }
}
