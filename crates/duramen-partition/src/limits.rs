//! Limits of a partition, each with its reason.

use std::time::Duration;

/// Maximum difference between clocks that count as agreeing: far above the error of NTP, and
/// negligible for retention.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// How long a node that has just started waits for further clocks, if those that it knows differ.
pub const CLOCK_DISPUTE_WAIT: Duration = Duration::from_secs(10);

/// If the last append time is further ahead than this, the next entry uses the current time. A
/// smaller error only delays retention.
pub const APPEND_TIME_AHEAD_MAX: Duration = Duration::from_secs(60 * 60);

/// Producers remembered per partition: some megabytes at most.
pub const PRODUCERS_MAX: usize = 10_000;

/// Runs of batches remembered per producer: the most requests that a producer may have in flight
/// (Kafka's rule, where a request has one batch).
pub const PRODUCER_RUNS: usize = 5;

/// A producer that appended within this time is not evicted for a new one. This is longer than
/// producers retry by default (two minutes), and short enough for 10,000 slots to serve 33 new
/// producers a second.
pub const PRODUCER_KEPT: Duration = Duration::from_secs(5 * 60);

/// The largest payload of a log entry that nodes of every version accept: a message of 32 MiB, less
/// room for the rest of that message.
pub const ENTRY_BYTES_MAX: usize = (32 << 20) - (64 << 10);

/// The same for record batches from feature level 8: 64 MiB, and room to compress them again.
pub const BATCHES_BYTES_MAX: usize = 66 << 20;

/// Compaction lets a larger batch grow beyond [`ENTRY_BYTES_MAX`]. It was either produced at feature
/// level 8, or compaction has already compressed it, so that it only shrinks.
pub(crate) const LARGE_BATCH_BYTES: usize = 17 << 20;

/// Keys that one round of compaction remembers, in 120 MiB. More keys take more rounds.
pub const COMPACTION_KEYS_MAX: usize = 4 << 20;

/// Bytes that compaction reads or decompresses before it pauses for its rate limit.
pub const COMPACTION_STEP_BYTES: u64 = 1 << 20;

/// Segments without records are sealed and compacted only above this size. It is more than the
/// plans that follow one compaction, which would otherwise cause the next one.
pub const COMPACTION_IDLE_BYTES: u64 = 1 << 10;

/// Decompressed bytes of a batch that compaction opens. Larger batches are never stored.
pub const COMPACTION_BATCH_BYTES_MAX: usize = 128 << 20;
