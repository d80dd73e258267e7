//! How a node divides the files that its process may have open:
//!
//! `replicas * FILES_PER_REPLICA + connections of clients + FILES_RESERVED <= files_max`
//!
//! The reserve is for files that must always be available: votes, new segments, snapshots and
//! connections between nodes. The connections of all listeners count together. If there are too few
//! files, connections of clients are rejected or closed first, and then new replicas are rejected.

use crate::limits::{CONNECTIONS_MAX, CONNECTIONS_MIN, FILES_PER_REPLICA, FILES_RESERVED};

/// Returns how many replicas a node may have.
pub(crate) const fn replicas_max(files_max: usize) -> usize {
    files_max.saturating_sub(FILES_RESERVED + CONNECTIONS_MIN) / FILES_PER_REPLICA
}

/// Returns how many clients may be connected to a node with this many replicas.
pub(crate) fn connections_max(files_max: usize, replicas: usize) -> usize {
    let for_replicas = replicas.saturating_mul(FILES_PER_REPLICA);
    files_max.saturating_sub(FILES_RESERVED).saturating_sub(for_replicas).min(CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_node_keeps_its_reserve_and_some_connections() {
        for files_max in [0, 256, 1_024, 4_096, 1 << 20, usize::MAX] {
            let replicas = replicas_max(files_max);
            let connections = connections_max(files_max, replicas);
            let used = replicas.saturating_mul(FILES_PER_REPLICA).saturating_add(connections);
            assert!(used <= files_max.saturating_sub(FILES_RESERVED), "{files_max}: {used}");
            assert!(replicas == 0 || connections >= CONNECTIONS_MIN, "{files_max}: {connections}");
        }
    }
}
