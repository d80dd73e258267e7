//! Reports the connections and the memory of the process as metrics.

use duramen_broker::MemoryBudget;
use duramen_net::Places;
use duramen_report::numbers::float;

use super::memory;

/// Number of open client connections of all listeners.
const CONNECTIONS: &str = "duramen_connections";
/// Number of connections that the limit on open files allows.
const CONNECTIONS_MAX: &str = "duramen_connections_max";
/// Resident memory with its page tables, excluding file-backed pages.
const MEMORY_BYTES: &str = "duramen_memory_bytes";
/// The machine's memory, or the limit of the control group if that is lower.
const MEMORY_LIMIT_BYTES: &str = "duramen_memory_limit_bytes";
/// The memory that the node may use.
const MEMORY_BUDGET_BYTES: &str = "duramen_memory_budget_bytes";

/// Updates the gauges. The kernel serves these files from memory, so the reads do not wait for a disk.
pub(super) fn report(places: &Places, budget: MemoryBudget) {
    let (open, limit) = places.usage();
    metrics::gauge!(CONNECTIONS).set(float(open as u64));
    metrics::gauge!(CONNECTIONS_MAX).set(float(limit as u64));
    metrics::gauge!(MEMORY_BUDGET_BYTES).set(float(budget.bytes() as u64));
    if let Some(bytes) = memory::used() {
        metrics::gauge!(MEMORY_BYTES).set(float(bytes as u64));
    }
    if let Some(bytes) = memory::limit() {
        metrics::gauge!(MEMORY_LIMIT_BYTES).set(float(bytes as u64));
    }
}

/// Warns if the system would kill the node before it has used its budget.
pub(super) fn check_budget(budget: MemoryBudget) {
    let budget_bytes = budget.bytes();
    if let Some(limit_bytes) = memory::limit().filter(|limit| *limit < budget_bytes) {
        tracing::warn!(
            budget_bytes,
            limit_bytes,
            "under load, the node may need more memory than it has"
        );
    }
}
