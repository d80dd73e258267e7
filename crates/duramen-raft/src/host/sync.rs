//! Syncs a replica's log for group commits.

use std::io;
use std::sync::Arc;

use duramen_env::Clock;
use duramen_log::{Log, LogError};

use crate::group_commit::{Syncable, Synced};
use crate::metrics;

/// The log of one replica.
pub(super) struct LogSync {
    pub(super) log: Arc<Log>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Syncable for LogSync {
    fn sync(&self) -> io::Result<Synced> {
        let started = self.clock.monotonic();
        let synced = match self.log.sync_frames() {
            // A closed log needs no sync, because `close` has synced it.
            Ok(_) | Err(LogError::Closed) => Ok(Synced::Done),
            Err(LogError::Full) => Ok(Synced::NoRoom),
            Err(error) => Err(io::Error::other(error)),
        };
        metrics::synced(self.clock.monotonic().saturating_sub(started));
        synced
    }

    fn after_sync(&self) {
        match self.log.note_synced() {
            Ok(()) | Err(LogError::Closed) => {}
            // The log accepts no more writes, and the next writer gets the error.
            Err(error) => tracing::error!(%error, "could not record the durable end of a log"),
        }
    }
}
