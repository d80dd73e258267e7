//! What the clients of a mixed run have asked for and seen. All times count from the run's start.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::workload::content_of;

/// A topic with one partition. A backup copies them in alphabetical order, so it reaches the
/// outputs before their inputs.
pub(super) type Topic = &'static str;

pub(super) const ANSWERS: Topic = "answers";
pub(super) const BALANCES: Topic = "balances";
pub(super) const DRAFTS: Topic = "drafts";
pub(super) const EVENTS: Topic = "events";
pub(super) const JOBS: Topic = "jobs";
pub(super) const ORDERS: Topic = "orders";
pub(super) const TOPICS: [Topic; 6] = [ANSWERS, BALANCES, DRAFTS, EVENTS, JOBS, ORDERS];

/// `delete.retention.ms` of all topics.
pub(super) const TOMBSTONE_RETENTION: Duration = Duration::from_secs(2);

/// Returns the value of the output for a write. It is large, so that kept copies stand out.
pub(super) fn output_of(write: usize) -> Bytes {
    content_of(write as u64, 1_000)
}

/// The record of a run.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The index of a write is its id, which its record and its output carry in a header.
    pub(super) writes: Vec<Write>,
    /// One client asks for the changes, one after the other. A topic's first change creates it.
    pub(super) changes: Vec<Change>,
    pub(super) deletions: Vec<Deletion>,
    pub(super) surveys: Vec<Survey>,
    pub(super) sizes: Vec<Size>,
}

/// A record that a client has sent.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) topic: Topic,
    pub(super) key: Bytes,
    /// `None` is a tombstone.
    pub(super) value: Option<Bytes>,
    pub(super) sent: Duration,
    /// The acknowledged offset.
    pub(super) offset: Option<u64>,
    pub(super) fate: Fate,
}

/// The outcome of a write, or of its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Unknown,
    /// It was acknowledged at this time.
    Committed(Duration),
    /// No client has asked to commit it.
    Aborted,
}

/// The settings of a topic that remove records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    /// `cleanup.policy`
    pub(super) policy: &'static str,
    pub(super) retention: Option<Duration>,
    pub(super) retention_bytes: Option<u64>,
}

impl Settings {
    /// Removes nothing.
    pub(super) const KEEP: Self = Self { policy: "delete", retention: None, retention_bytes: None };

    /// Keeps the last value of each key.
    pub(super) const COMPACT: Self = Self { policy: "compact", ..Self::KEEP };
}

/// A request to replace all [`Settings`] of a topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) topic: Topic,
    pub(super) settings: Settings,
    pub(super) asked: Duration,
    pub(super) acknowledged: Option<Duration>,
}

/// A request to delete the records before an offset, with any outcome.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deletion {
    pub(super) topic: Topic,
    pub(super) before: u64,
    pub(super) asked: Duration,
}

/// Some topics that were read at one point of a run.
#[derive(Clone, Debug)]
pub(super) struct Survey {
    pub(super) source: Source,
    pub(super) readings: Vec<Reading>,
}

/// Where and when a [`Survey`] was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The cluster under load.
    Running,
    /// The cluster after all records were written and processed.
    Finished,
    /// A restored cluster, after its queue has finished. Its group has processed nothing yet.
    Restored {
        backup: u32,
        /// When the backup was made.
        saved: Range<Duration>,
        /// The group's committed offset.
        committed: u64,
    },
}

/// One pass over a topic, from its log start to its last stable offset.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) topic: Topic,
    pub(super) during: Range<Duration>,
    /// The log start offset before the pass. Compaction does not move it.
    pub(super) start: u64,
    /// The last stable offset.
    pub(super) end: u64,
    pub(super) records: Vec<Seen>,
}

/// A record that was read.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) offset: u64,
    /// The write that its header names.
    pub(super) id: Option<usize>,
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
}

/// The largest replica of a compacted topic at rest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) topic: Topic,
    pub(super) file_bytes: u64,
    /// The number of keys whose last write may have a value.
    pub(super) live_keys: u64,
}
