//! Decides how long `FindCoordinator` waits for the election of a coordinator.
//!
//! librdkafka's `send_offsets_to_transaction` asks three times within 0.3 s. If it finds no
//! coordinator, it hangs beyond its timeout, so an election must not show as an error.

use std::sync::Mutex;

use duramen_env::panics::lock;
use tokio::time::Instant;

use crate::limits::{ELECTION_WAIT, ELECTION_WAIT_REST};

/// The waits of one connection.
#[derive(Debug, Default)]
pub(crate) struct ElectionWait {
    /// When a wait last ended without a coordinator.
    failed: Mutex<Option<Instant>>,
}

impl ElectionWait {
    /// Whether a request that has found no coordinator since `asked` should look again. Remembers a
    /// wait that has failed.
    pub(crate) fn continues(&self, asked: Instant, now: Instant) -> bool {
        let mut failed = lock(&self.failed);
        if failed.is_some_and(|at| now < at + ELECTION_WAIT_REST) {
            return false;
        }
        *failed = (now >= asked + ELECTION_WAIT).then_some(now);
        failed.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_without_a_majority_rarely_blocks_a_connection() {
        let (wait, start) = (ElectionWait::default(), Instant::now());
        assert!(wait.continues(start, start + ELECTION_WAIT / 2));
        let end = start + ELECTION_WAIT;
        assert!(!wait.continues(start, end));
        let soon = end + ELECTION_WAIT_REST / 2;
        assert!(!wait.continues(soon, soon));
        let later = end + ELECTION_WAIT_REST;
        assert!(wait.continues(later, later));
    }
}
