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

/// How long a node must be unreachable or without the metadata until its clients count as gone.
pub const NODE_GONE_AFTER: Duration = Duration::from_secs(10);

/// How long a worker without a lease may pause between two calls until it counts as gone.
pub const WORKER_GONE_AFTER: Duration = Duration::from_secs(10);

/// How long a node must have seen a queue unused before it is idle, unless `idle.timeout` is shorter.
/// After an outage, workers have this long to return.
pub const IDLE_OBSERVATION: Duration = Duration::from_secs(60);

/// How long a node searches the backlog of an idle queue for a scheduled message. Other deletions wait
/// meanwhile. A queue stays if the search does not end.
pub const SCHEDULED_SEARCH: Duration = Duration::from_secs(10);

/// How long after its last consumer an equal declaration revives a lingering queue.
pub const REVIVAL_MS: u64 = 2_000;

/// How long a node must have seen such a queue unchanged before it deletes it.
pub const LINGER_TIME: Duration = Duration::from_millis(2 * REVIVAL_MS);

/// A message of up to this age may have been on its way to a consumer.
pub const IN_FLIGHT_MS: u64 = 500;

/// How often a node looks for retired topics with queues that have become empty.
pub const RETIRED_INTERVAL: Duration = Duration::from_secs(30);

/// How long the deletion of a queue waits for its dead letters to reach their exchange.
pub const DRAIN_WAIT: Duration = Duration::from_secs(10);

/// The shortest pause before dead letters that were refused are routed again.
pub const HELD_RETRY: Duration = Duration::from_secs(5);

/// Lookups and bindings that one message may pass. A cluster has fewer bindings.
pub const ROUTING_STEPS_MAX: usize = 250_000;

/// Size of the copies of routed messages that are being stored, unless those for one queue are larger.
pub const STORING_BYTES: usize = 8 << 20;

/// Topics that store such copies at the same time.
pub const TOPICS_IN_PARALLEL: usize = 32;

/// Length at which a qualified name is cut, which leaves room for a hash and a number.
pub const QUALIFIED_BYTES: usize = 230;

/// Qualified names of one resource. Each deleted topic with a backlog occupies one.
pub const QUALIFIED_NAMES_MAX: usize = 16;
