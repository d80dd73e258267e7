//! The names of the replication metrics, and functions for recording them.

use std::time::Duration;

use duramen_log::LogMemory;

/// Duration of appends in seconds, without the sync.
pub const APPEND_SECONDS: &str = "duramen_log_append_seconds";
/// Bytes of appended payloads.
pub const APPEND_BYTES: &str = "duramen_log_append_bytes_total";
/// Duration of syncs in seconds.
pub const SYNC_SECONDS: &str = "duramen_log_sync_seconds";
/// Time from proposal to commit in seconds.
pub const COMMIT_SECONDS: &str = "duramen_commit_seconds";
/// Number of elections that this node has started.
pub const ELECTIONS: &str = "duramen_elections_total";
/// Number of replicas that were found to lack acknowledged entries, with this node as their leader.
pub const ACKNOWLEDGED_LOST: &str = "duramen_acknowledged_lost_total";
/// Number of groups that this node leads.
pub const GROUPS_LED: &str = "duramen_groups_led";
/// Number of groups with a replica on this node.
pub const GROUPS: &str = "duramen_groups";
/// Number of these groups that hibernate: they are idle and have no timer.
pub const GROUPS_HIBERNATING: &str = "duramen_groups_hibernating";
/// Memory of all logs in bytes, by its use.
pub const LOG_MEMORY_BYTES: &str = "duramen_log_memory_bytes";
/// Number of mapped segments and index files.
pub const MAPPINGS: &str = "duramen_mappings";
/// 1 while this node has stepped aside because it is sick.
pub const NODE_SICK: &str = "duramen_node_sick";
/// An estimate of the bytes that this node's replicas have yet to copy.
pub const COPY_BYTES: &str = "duramen_copy_bytes";

#[expect(clippy::cast_precision_loss, reason = "an estimate")]
pub(crate) fn health(is_sick: bool, copy_bytes: u64) {
    metrics::gauge!(NODE_SICK).set(u8::from(is_sick));
    metrics::gauge!(COPY_BYTES).set(copy_bytes as f64);
}

#[expect(clippy::cast_precision_loss, reason = "a node has far fewer than 2^52 bytes")]
pub(crate) fn memory(memory: &LogMemory) {
    metrics::gauge!(MAPPINGS).set(memory.mappings() as f64);
    for (name, bytes) in [
        ("proposed", memory.proposed.used()),
        ("received", memory.received.used()),
        ("cached", memory.cached.used()),
        ("indexes", memory.indexes.used()),
        ("page_tables", memory.page_table_bytes()),
    ] {
        metrics::gauge!(LOG_MEMORY_BYTES, "use" => name).set(bytes as f64);
    }
}

pub(crate) fn appended(bytes: usize, took: Duration) {
    metrics::counter!(APPEND_BYTES).increment(bytes as u64);
    metrics::histogram!(APPEND_SECONDS).record(took);
}

pub(crate) fn synced(took: Duration) {
    metrics::histogram!(SYNC_SECONDS).record(took);
}

pub(crate) fn committed(took: Duration) {
    metrics::histogram!(COMMIT_SECONDS).record(took);
}

pub(crate) fn acknowledged_lost() {
    metrics::counter!(ACKNOWLEDGED_LOST).increment(1);
}

pub(crate) fn election() {
    metrics::counter!(ELECTIONS).increment(1);
}

/// Groups of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RaftGroups {
    pub(crate) all: usize,
    pub(crate) led: usize,
    pub(crate) hibernating: usize,
}

impl RaftGroups {
    #[expect(clippy::cast_precision_loss, reason = "a node has far fewer than 2^52 groups")]
    pub(crate) fn report(self) {
        // Creates the counters, so that alerts notice their first change.
        metrics::counter!(ACKNOWLEDGED_LOST).increment(0);
        metrics::counter!(ELECTIONS).increment(0);
        metrics::gauge!(GROUPS).set(self.all as f64);
        metrics::gauge!(GROUPS_LED).set(self.led as f64);
        metrics::gauge!(GROUPS_HIBERNATING).set(self.hibernating as f64);
    }
}
