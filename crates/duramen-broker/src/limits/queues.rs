//! Limits for creating, listing and measuring queues.

use std::time::Duration;

/// How far the clock of a topic's leader may lag while two clients create its queue.
pub const QUEUE_CLOCK_LAG: Duration = Duration::from_secs(1);

/// Size of one page of the list of queues.
pub const QUEUE_PAGE_BYTES: usize = 1 << 20;

/// Pairs of a queue and a partition that have metrics on one node. Each has about ten series.
pub const QUEUE_METRICS_MAX: usize = 2_000;

/// Settings of each kind in the report of a node. Further ones appear when these are corrected.
pub const REPORTED_SETTINGS: usize = 1_000;

/// Copies of dead letters continue until their sponsor is this far beyond its quota. Calls may cause
/// a shorter debt, so a busy producer cannot hold up its own dead letters for good.
pub const COPY_DEBT: Duration = Duration::from_secs(1);

/// How long a consumer's call waits at a leader. Thousands of idle queues then cause few calls.
pub const LONG_WAIT: Duration = Duration::from_secs(30);

/// How long a worker keeps its share if it may not return, or may take from another partition.
pub const SHORT_RETURN: Duration = Duration::from_millis(50);

/// Appends that a queue in memory remembers, to recognize a retry after a lost answer.
pub const REMEMBERED_APPENDS: usize = 1_024;

/// Size of a page of the exported topology.
pub const TOPOLOGY_PAGE_BYTES: usize = 256 << 10;

/// How long a count of messages examines the backlog. The next count continues.
pub const SURVEY_TIME: Duration = Duration::from_secs(1);

/// How long after `cluster finalize` Pub/Sub still shows positions as ids, because clocks differ.
pub const POSITION_IDS_MARGIN_MS: i64 = 60_000;
