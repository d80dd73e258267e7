//! Reports the connections and the memory of the process as metrics.

use std::fs::read_to_string;
use std::path::Path;

use duramen_net::Places;
use duramen_report::numbers::float;

/// Number of open client connections of all listeners.
const CONNECTIONS: &str = "duramen_connections";
/// Number of connections that the limit on open files allows.
const CONNECTIONS_MAX: &str = "duramen_connections_max";
/// Resident memory, excluding file-backed pages.
const MEMORY_BYTES: &str = "duramen_memory_bytes";
/// The machine's memory, or the limit of the control group if that is lower.
const MEMORY_LIMIT_BYTES: &str = "duramen_memory_limit_bytes";

/// Updates the gauges. The kernel serves these files from memory, so the reads do not wait for a disk.
pub(super) fn report(places: &Places) {
    let (open, limit) = places.usage();
    metrics::gauge!(CONNECTIONS).set(float(open as u64));
    metrics::gauge!(CONNECTIONS_MAX).set(float(limit as u64));
    if let Some(bytes) = field_bytes("/proc/self/status", "RssAnon:") {
        metrics::gauge!(MEMORY_BYTES).set(float(bytes));
    }
    if let Some(machine) = field_bytes("/proc/meminfo", "MemTotal:") {
        let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
        let group = group_limit(Path::new("/sys/fs/cgroup"), &groups).unwrap_or(machine);
        metrics::gauge!(MEMORY_LIMIT_BYTES).set(float(group.min(machine)));
    }
}

/// Reads a line such as `MemTotal: 1024 kB`.
fn field_bytes(file: &str, name: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of a control group (version 2) and its parents.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let own = Path::new(groups.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let files = own.ancestors().map(|group| root.join(group).join("memory.max"));
    files.filter_map(|file| read_to_string(file).ok()?.trim().parse::<u64>().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_a_group_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        for (group, limit) in [("", "900\n"), ("a", "500\n"), ("a/b", "max\n")] {
            std::fs::write(root.path().join(group).join("memory.max"), limit).unwrap();
        }
        let limits = ["0::/a/b\n", "0::/\n", ""].map(|groups| group_limit(root.path(), groups));
        assert_eq!(limits, [Some(500), Some(900), None]);
    }
}
