//! The names of the node's metrics, and functions for recording them.

use duramen_raft::ClockState;

/// Free bytes on the disk with the data directory.
pub const DISK_FREE_BYTES: &str = "duramen_disk_free_bytes";

/// Whether this node's clock agrees with those of a majority (1) or may be wrong (0). While it may
/// be wrong, the node pauses retention by time.
pub const CLOCK_RIGHT: &str = "duramen_clock_right";

/// How far this node's clock is ahead of the median of all known clocks, in seconds.
pub const CLOCK_AHEAD_SECONDS: &str = "duramen_clock_ahead_seconds";

/// Number of replicas that were replaced while this node was the leader.
pub const REPLACED: &str = "duramen_replicas_replaced_total";

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn disk_free(bytes: u64) {
    metrics::gauge!(DISK_FREE_BYTES).set(bytes as f64);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn clock(state: ClockState, ahead_ms: i64) {
    metrics::gauge!(CLOCK_RIGHT).set(f64::from(u8::from(state == ClockState::Right)));
    metrics::gauge!(CLOCK_AHEAD_SECONDS).set(ahead_ms as f64 / 1_000.0);
}

pub(crate) fn replaced() {
    metrics::counter!(REPLACED).increment(1);
}
