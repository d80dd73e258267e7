//! Decides how long a request waits for the election of a coordinator.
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
    /// When a wait last ended without a coordinator, and for which key.
    failed: Mutex<Option<(Instant, String)>>,
}

impl ElectionWait {
    /// Whether a request that has found no coordinator since `asked` should look again. Remembers a
    /// wait that has failed.
    pub(crate) fn continues(&self, key: &str, asked: Instant, now: Instant) -> bool {
        let mut failed = lock(&self.failed);
        if failed.as_ref().is_some_and(|(at, _)| now < *at + ELECTION_WAIT_REST) {
            return false;
        }
        *failed = (now >= asked + ELECTION_WAIT).then(|| (now, key.to_owned()));
        failed.is_none()
    }

    /// Records that a key has a coordinator. If its wait has failed, requests wait again from now on.
    pub(crate) fn note_found(&self, key: &str) {
        lock(&self.failed).take_if(|(_, failed)| failed == key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_without_a_majority_rarely_blocks_a_connection() {
        let (wait, start) = (ElectionWait::default(), Instant::now());
        assert!(wait.continues("key", start, start + ELECTION_WAIT / 2));
        let end = start + ELECTION_WAIT;
        assert!(!wait.continues("key", start, end));
        let soon = end + ELECTION_WAIT_REST / 2;
        assert!(!wait.continues("key", soon, soon));
        let later = end + ELECTION_WAIT_REST;
        assert!(wait.continues("key", later, later));
    }

    #[test]
    fn election_after_an_outage_is_awaited() {
        let wait = ElectionWait::default();
        let start = Instant::now();
        let end = start + ELECTION_WAIT;
        assert!(!wait.continues("key", start, end));
        wait.note_found("other");
        assert!(!wait.continues("key", end, end));
        wait.note_found("key");
        assert!(wait.continues("key", end, end));
    }
}
