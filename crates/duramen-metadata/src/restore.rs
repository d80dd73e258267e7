//! Marks the topics that `duramen restore` creates. The marks are settings that users cannot change.

use duramen_types::Timestamp;

use crate::config::Settings;
use crate::state::State;
use crate::topic::Topic;

/// The setting with the id of the backup from which a topic was created.
pub const RESTORED_FROM: &str = "restore.backup";

/// The setting that is present until the topic is complete.
pub const RESTORING: &str = "restore.running";

/// The value of [`RESTORING`] if the restore began at feature level 14 or later. Older leaders neither
/// upload during a restore, nor expect open messages whose records are only in the tier.
pub const RESTORING_WITH_UPLOADS: &str = "uploads";

/// The setting with a time in milliseconds that no append time of a restored record exceeds.
pub const RESTORED_UNTIL: &str = "restore.until";

pub(crate) fn is_mark(key: &str) -> bool {
    matches!(key, RESTORED_FROM | RESTORED_UNTIL | RESTORING)
}

impl Topic {
    /// Whether a restore is filling the topic. Clients, queues and retention must not use it.
    #[must_use]
    pub fn is_restoring(&self) -> bool {
        self.settings.contains_key(RESTORING)
    }

    /// Whether a restore is filling the topic, and its records may move to a tier meanwhile.
    #[must_use]
    pub fn is_restoring_with_uploads(&self) -> bool {
        self.settings.get(RESTORING).is_some_and(|it| it == RESTORING_WITH_UPLOADS)
    }

    /// The id of the backup from which the topic was created.
    #[must_use]
    pub fn restored_from(&self) -> Option<&str> {
        self.settings.get(RESTORED_FROM).map(String::as_str)
    }

    /// Records with a later append time were not restored.
    #[must_use]
    pub fn restored_until(&self) -> Option<Timestamp> {
        self.settings.get(RESTORED_UNTIL)?.parse().ok().map(Timestamp::from_millis)
    }

    /// The settings that users have made.
    #[must_use]
    pub fn user_settings(&self) -> Settings {
        self.settings.clone().into_iter().filter(|(key, _)| !is_mark(key)).collect()
    }
}

impl State {
    /// One past the highest producer id that a node has reserved.
    #[must_use]
    pub const fn producer_id_end(&self) -> u64 {
        self.next_producer
    }
}
