//! The pace of the broker's background tasks.

use std::time::Duration;

/// How often the metrics of replicas are updated.
pub const GAUGES_INTERVAL: Duration = Duration::from_secs(2);

/// How long a node is unreachable before the others log a warning. A broken link reconnects sooner.
pub const NODE_DOWN_WARN_DELAY: Duration = Duration::from_secs(5);

/// How often retention checks the partitions that this node leads.
pub const RETENTION_INTERVAL: Duration = Duration::from_secs(2);

/// How long a proposal of retention may take. After that, the partition may propose again, so a
/// partition that cannot commit accumulates few proposals.
pub const RETENTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Shortest time between two warnings about failed trims, which are retried in every tick.
pub const RETENTION_WARN_INTERVAL: Duration = Duration::from_secs(30);

/// The time between two samples of the history, in milliseconds.
pub const HISTORY_STEP_MS: u32 = 10_000;

/// Samples in a series of the history: one hour.
pub const HISTORY_STEPS: usize = 360;

/// Groups, and also topics, whose history a node keeps. Each kind needs 3 MB.
pub const HISTORY_SERIES_MAX: usize = 1_000;

/// Interval at which a node starts the dispatchers of partitions that it has begun to lead.
pub const QUEUES_INTERVAL: Duration = Duration::from_secs(1);

/// How often leaders check whether a compaction is due, and replicas whether they have work.
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

/// How long a leader may take to ask its replicas and to commit a plan of compaction.
pub const COMPACTION_PLAN_TIMEOUT: Duration = Duration::from_secs(10);

/// Partitions whose plans a node advances at the same time.
pub const COMPACTION_PLANS_IN_PARALLEL: usize = 32;

/// How long a replica waits after a failed round of compaction, which may have been expensive.
pub const COMPACTION_RETRY: Duration = Duration::from_secs(30);

/// Default of the bytes per second that compaction reads: a small part of a disk's bandwidth, and at
/// most one core.
pub const COMPACTION_BYTES_PER_SECOND: u64 = 128 << 20;
