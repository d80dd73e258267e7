//! Remembers a wait that was in vain, so that the rest of a batch does not repeat it.

use std::sync::Mutex;
use std::time::Duration;

use duramen_env::panics::lock;
use tokio::time::Instant;

/// The end of the last wait of one kind that has timed out.
#[derive(Debug, Default)]
pub struct FailedWait(Mutex<Option<Instant>>);

impl FailedWait {
    /// Records that a wait has just timed out.
    pub fn note(&self) {
        *lock(&self.0) = Some(Instant::now());
    }

    /// Whether a wait has timed out less than `period` ago.
    #[must_use]
    pub fn is_within(&self, period: Duration) -> bool {
        lock(&self.0).is_some_and(|end| end.elapsed() < period)
    }
}
