//! The pace of the node's background tasks.

use std::time::Duration;

/// How often the metrics of replicas are updated.
pub const GAUGES_INTERVAL: Duration = Duration::from_secs(2);

/// Periodic work reaches each idle replica within this many rounds.
pub const SCAN_ROUNDS: usize = 64;

/// The same for work that an operator watches. For the metrics, that is half of the time after which
/// a gauge expires.
pub const SCAN_ROUNDS_WATCHED: usize = 16;

/// On a node with up to this many replicas, each round takes all: a few milliseconds of work.
pub const SCAN_ALL_REPLICAS: usize = 1_024;

/// Idle replicas that one round takes at least on a node with more.
pub const SCAN_REPLICAS_MIN: usize = 256;

/// How often retention checks the partitions that this node leads.
pub const RETENTION_INTERVAL: Duration = Duration::from_secs(2);

/// How long a proposal of retention may take. After that, the partition may propose again, so a
/// partition that cannot commit accumulates few proposals.
pub const RETENTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Shortest time between two warnings about failed trims, which are retried in every tick.
pub const RETENTION_WARN_INTERVAL: Duration = Duration::from_secs(30);

/// How often a node compares its clock with those of the other nodes.
pub const CLOCK_INTERVAL: Duration = Duration::from_secs(2);

/// How often a node compares its clock until it knows the cluster's time. Shorter than an election
/// timeout, so that a restarted node has seen other clocks before it leads.
pub const CLOCK_UNKNOWN_INTERVAL: Duration = Duration::from_millis(250);

/// How often the scrubber verifies a replica's whole log.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How often the scrubber checks which replicas are due.
pub const SCRUB_POLL: Duration = Duration::from_secs(1);

/// Bytes that the scrubber reads at a time.
pub const SCRUB_STEP_BYTES: u64 = 1 << 20;

/// Bytes that the scrubber reads per second, so that most of the disk's bandwidth remains for
/// others.
pub const SCRUB_BYTES_PER_SECOND: u64 = 32 << 20;

/// How often a node checks that its data directory was not replaced.
pub const DIRECTORY_INTERVAL: Duration = Duration::from_secs(1);

/// How often the free disk space is checked. In this time, a fast disk can fill less than half of
/// the reserve.
pub const DISK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a node that is short of space tries to transfer the leadership of its partitions.
pub const DISK_HAND_OVER_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node without a leader of the metadata group searches for the other nodes.
pub const LOCATE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader of the metadata group checks the group's voters.
pub const VOTERS_INTERVAL: Duration = Duration::from_millis(500);

/// How often a node checks whether its replica of the metadata has stopped.
pub const STOPPED_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader of the metadata group looks for partitions that need other replicas.
pub const REPLICATION_INTERVAL: Duration = Duration::from_millis(500);

/// An automatic move is cancelled if it comes no closer to its end in this time. This is longer
/// than a burst of writes.
pub const STALL_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// How often the leader of a partition checks the progress of a replacement.
pub const REPLACE_INTERVAL: Duration = Duration::from_millis(200);

/// How often a node checks whether there are replacements. It also does so when the metadata
/// changes.
pub const REPLACE_POLL: Duration = Duration::from_secs(1);

/// Timeout of one step of a replacement. After that, the step is determined again.
pub const REPLACE_STEP: Duration = Duration::from_secs(10);

/// Replacements that a node works on at the same time.
pub const REPLACED_IN_PARALLEL: usize = 16;

/// The time between two samples of the history, in milliseconds.
pub const HISTORY_STEP_MS: u32 = 10_000;

/// Samples in a series of the history: one hour.
pub const HISTORY_STEPS: usize = 360;

/// Groups, and also topics, whose history a node keeps. Each kind needs 3 MB.
pub const HISTORY_SERIES_MAX: usize = 1_000;

/// How often the state of queues is written to the metrics.
pub const LAG_INTERVAL: Duration = Duration::from_secs(10);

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
