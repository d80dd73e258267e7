//! Syncs a replica's log for group commits.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::Clock;
use duramen_env::panics::lock;
use duramen_log::{Log, LogError};

use super::RaftHost;
use super::journal::NodeJournal;
use crate::group_commit::{Syncable, Synced, Turn};
use crate::metrics;

/// The log of one replica.
pub(super) struct LogSync {
    pub(super) log: Arc<Log>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) times: Arc<SyncTimes>,
    /// `None` for the metadata, which must be readable without any other file.
    pub(super) journal: Option<Arc<NodeJournal>>,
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
        self.times.record(self.clock.monotonic().saturating_sub(started));
        synced
    }

    fn share(&self, turn: Turn) -> Option<Turn> {
        match &self.journal {
            Some(journal) => journal.offer(&self.log, turn),
            None => Some(turn),
        }
    }

    fn after_sync(&self) {
        match self.log.note_synced() {
            Ok(()) | Err(LogError::Closed) => {}
            // The log accepts no more writes, and the next writer gets the error.
            Err(error) => tracing::error!(%error, "could not record the durable end of a log"),
        }
    }
}

/// The durations of the latest syncs of all logs, newest first.
#[derive(Default)]
pub(super) struct SyncTimes(Mutex<VecDeque<Duration>>);

impl SyncTimes {
    /// Enough that ten slow syncs do not change the 99th percentile.
    const KEPT: usize = 1_000;

    pub(super) fn record(&self, took: Duration) {
        metrics::synced(took);
        let mut times = lock(&self.0);
        times.push_front(took);
        times.truncate(Self::KEPT);
    }

    fn p99(&self) -> Option<Duration> {
        let mut times = Vec::from(lock(&self.0).clone());
        times.sort_unstable();
        let slower = times.len() / 100;
        times.into_iter().nth_back(slower).filter(|_| slower > 0)
    }
}

impl RaftHost {
    /// Returns the 99th percentile of the latest syncs; `None` before the first hundred.
    #[must_use]
    pub fn sync_p99(&self) -> Option<Duration> {
        self.sync_times.p99()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_covers_only_the_latest_syncs() {
        let times = SyncTimes::default();
        times.record(Duration::MAX);
        assert_eq!(times.p99(), None);
        (1..=5_000).rev().for_each(|ms| times.record(Duration::from_millis(ms)));
        assert_eq!(times.p99(), Some(Duration::from_millis(990)));
    }
}
