//! How a node divides the files that its process may have open:
//!
//! `files of logs + connections of clients + FILES_RESERVED <= files_max`
//!
//! The reserve is for files that must always be available: votes, new segments, snapshots and
//! connections between nodes. The connections of all listeners count together. Logs share a pool,
//! which closes and opens their files as needed. Without enough files for a useful pool, each
//! replica needs its own: connections are rejected or closed first, and then new replicas.

use crate::limits::{
    CONNECTIONS_MAX, CONNECTIONS_MIN, FILE_POOL_MIN, FILES_PER_REPLICA, FILES_RESERVED,
    POOLED_REPLICAS_MAX,
};

/// The files that logs may use at most.
const fn spare(files_max: usize) -> usize {
    files_max.saturating_sub(FILES_RESERVED + CONNECTIONS_MIN)
}

/// The files that connections leave to the logs of any number of replicas.
fn pool_files_max(files_max: usize) -> usize {
    let spare = spare(files_max);
    (spare / 2).max(FILE_POOL_MIN).min(spare)
}

/// Returns how many files the logs of a node with this many replicas may keep open. Those of the
/// metadata log fit into the reserve.
pub(crate) fn pool_files(files_max: usize, replicas: usize) -> usize {
    let left = files_max.saturating_sub(FILES_RESERVED + connections_max(files_max, replicas));
    left.min(pool_files_max(files_max)) + FILES_PER_REPLICA
}

/// Returns how many replicas a node may have.
pub(crate) fn replicas_max(files_max: usize) -> usize {
    let with_own_files = spare(files_max) / FILES_PER_REPLICA;
    if spare(files_max) < FILE_POOL_MIN {
        with_own_files
    } else {
        with_own_files.max(POOLED_REPLICAS_MAX)
    }
}

/// Returns how many clients may be connected to a node with this many replicas.
pub(crate) fn connections_max(files_max: usize, replicas: usize) -> usize {
    let for_logs = replicas.saturating_mul(FILES_PER_REPLICA).min(pool_files_max(files_max));
    files_max.saturating_sub(FILES_RESERVED).saturating_sub(for_logs).min(CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_node_keeps_its_reserve_and_some_connections() {
        for files_max in [0, 256, 500, 1_024, 4_096, 1 << 20, usize::MAX] {
            for replicas in [0, 1, 50, usize::MAX].map(|it| it.min(replicas_max(files_max))) {
                let connections = connections_max(files_max, replicas);
                let used = pool_files(files_max, replicas) - FILES_PER_REPLICA + connections;
                assert!(used <= files_max.saturating_sub(FILES_RESERVED), "{files_max}: {used}");
                assert!(replicas == 0 || connections >= CONNECTIONS_MIN, "{files_max}");
            }
        }
    }

    #[test]
    fn usual_limits_of_files_do_not_limit_the_replicas() {
        assert_eq!([1_024, 4_096].map(replicas_max), [POOLED_REPLICAS_MAX; 2]);
        assert!(connections_max(4_096, 20_000) > 1_900);
    }
}
