//! Which of the stored batches a reader sees.

use bytes::Bytes;
use duramen_record::hide_batches;

/// What a reader sees of transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// The last stable offset takes the place of the high watermark. Markers and aborted batches are
    /// replaced with empty batches.
    #[default]
    Filtered,
    /// The last stable offset takes the place of the high watermark. The client skips markers and
    /// aborted batches (Kafka's `read_committed`).
    Committed,
    /// All batches (Kafka's `read_uncommitted`).
    Uncommitted,
}

/// What a reader gets of the batches that queues have written for themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrivateBatches {
    /// An empty batch in place of each.
    Hidden,
    /// The batches. A backup needs them for its queues.
    Shown,
}

impl PrivateBatches {
    pub(in crate::log) fn apply(self, entries: &mut [Bytes]) {
        if self == Self::Shown {
            return;
        }
        for entry in entries {
            *entry = hide_batches(std::mem::take(entry), |it| it.attributes.is_private());
        }
    }
}
