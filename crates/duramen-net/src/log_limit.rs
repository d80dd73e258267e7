//! Limits log entries about failures that are retried quickly.

use std::sync::Mutex;

use duramen_env::panics::poisoned;
use tokio::time::Instant;

use crate::limits;

/// The time of the last entry, and the number of events that were not logged since.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<(Option<Instant>, u64)>);

impl LogLimit {
    /// Counts an event. If it should be logged, returns the number of events omitted before it.
    pub fn admit(&self) -> Option<u64> {
        let (logged_at, omitted) = &mut *self.0.lock().unwrap_or_else(poisoned);
        if logged_at.is_some_and(|last| last.elapsed() < limits::REFUSED_LOG_INTERVAL) {
            *omitted += 1;
            return None;
        }
        *logged_at = Some(Instant::now());
        Some(std::mem::take(omitted))
    }
}
