//! Options of a group consumer.

use std::time::Duration;

use crate::{ClientError, OutOfRange, Start, limits};

/// When a returned record counts as processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Processing {
    /// When the next record is requested, or [`done`](super::GroupRecord::done) is called.
    #[default]
    OnNext,
    /// When [`done`](super::GroupRecord::done) is called on it, in any order. If a record is
    /// dropped without that, no later record of its partition is committed. It is read again after
    /// a seek, or by the partition's next consumer.
    /// The next request for a record returns [`ClientError::RecordAbandoned`].
    Explicit,
}

/// When offsets are committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// Every [`commit_interval`](GroupOptions::commit_interval), before partitions are released,
    /// and in [`close`](super::GroupConsumer::close).
    #[default]
    Auto,
    /// Only by [`commit`](super::GroupConsumer::commit) and
    /// [`commit_soon`](super::GroupConsumer::commit_soon). When a partition is released, its next
    /// consumer reads uncommitted records again. The initial position of a partition is always
    /// committed.
    Manual,
}

/// Options of a [`GroupConsumer`](super::GroupConsumer).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOptions {
    /// Where to start in partitions without a committed offset. The position is looked up once and
    /// committed immediately. Default: the first retained record.
    ///
    /// With [`Start::Last`], a topic or partition that is created after this consumer has
    /// subscribed, or while the whole group is stopped, is read from its first record.
    pub start: Start,
    /// What to do if the committed offset is no longer retained. Default: continue at the first
    /// retained record and report a [`GroupEvent::Jumped`](super::GroupEvent::Jumped).
    pub out_of_range: OutOfRange,
    /// When a record counts as processed.
    pub processing: Processing,
    /// When offsets are committed.
    pub commit_mode: CommitMode,
    /// Interval of automatic commits. Default 1 s.
    pub commit_interval: Duration,
    /// The member is removed after this time without a heartbeat: 1 s to 30 min. Default 10 s.
    pub session: Duration,
    /// The member is removed if it does not release a revoked partition within this time: at most
    /// an hour. Default 60 s.
    pub revocation: Duration,
    /// Maximum time from returning a record until it is processed, including time in the
    /// application's queues. After this time, the consumer leaves the group so that other members
    /// can take over. Default 5 min.
    pub max_processing: Duration,
    /// Makes the consumer a static member: after a restart, it gets its previous partitions back.
    /// Two running processes must not use the same id, or they take the partitions from each other.
    pub instance_id: Option<String>,
    /// The consumer's rack, for assignors that consider racks. To read from that rack, use
    /// [`Client::set_rack`](crate::Client::set_rack).
    pub rack: String,
    /// Buffer size for fetched bytes of all partitions. Every partition may buffer at least 64 KiB
    /// and its current batch. Default 32 MiB.
    pub buffer_bytes: usize,
    /// Maximum number of returned records that are unprocessed or wait for an earlier unprocessed
    /// one. At this limit, no further records are returned. Default 10,000.
    pub unprocessed_max: usize,
    /// Maximum duration of [`close`](super::GroupConsumer::close). Default 5 s.
    pub close_timeout: Duration,
}

impl Default for GroupOptions {
    fn default() -> Self {
        Self {
            start: Start::First,
            out_of_range: OutOfRange::First,
            processing: Processing::OnNext,
            commit_mode: CommitMode::Auto,
            commit_interval: limits::COMMIT_INTERVAL,
            session: limits::SESSION,
            revocation: limits::REVOCATION,
            max_processing: limits::PROCESSING,
            instance_id: None,
            rack: String::new(),
            buffer_bytes: limits::BUFFER_BYTES,
            unprocessed_max: limits::UNPROCESSED_MAX,
            close_timeout: limits::CLOSE_WAIT,
        }
    }
}

impl GroupOptions {
    /// Sets where to start in partitions without a committed offset.
    #[must_use]
    pub fn start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// Records count as processed only after `done`.
    #[must_use]
    pub fn explicit(self) -> Self {
        Self { processing: Processing::Explicit, ..self }
    }

    /// Disables automatic commits.
    #[must_use]
    pub fn manual_commits(self) -> Self {
        Self { commit_mode: CommitMode::Manual, ..self }
    }

    /// Makes the consumer a static member.
    #[must_use]
    pub fn instance_id(self, instance_id: impl Into<String>) -> Self {
        Self { instance_id: Some(instance_id.into()), ..self }
    }

    pub(super) fn validate(&self) -> Result<(), ClientError> {
        let second = Duration::from_secs(1);
        let refuse = |option, rule| Err(ClientError::InvalidOption { option, rule });
        if self.session < second || self.session > 1_800 * second {
            return refuse("session", "must be between 1 second and 30 minutes");
        }
        if self.revocation < Duration::from_millis(1) || self.revocation > 3_600 * second {
            return refuse("revocation", "must be greater than zero and at most 1 hour");
        }
        if self.commit_interval.is_zero() {
            return refuse("commit_interval", "must be greater than zero");
        }
        if self.max_processing.is_zero() {
            return refuse("max_processing", "must be greater than zero");
        }
        if self.unprocessed_max == 0 {
            return refuse("unprocessed_max", "must be at least 1");
        }
        if self.instance_id.as_deref().is_some_and(str::is_empty) {
            return refuse("instance_id", "must not be empty; omit it for a dynamic member");
        }
        if matches!(self.start, Start::Offset(_)) {
            return refuse("start", "must not be an offset, because partitions differ");
        }
        Ok(())
    }
}
