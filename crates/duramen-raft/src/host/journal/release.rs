//! Syncs logs in the background, so that the journal can reuse the space of their frames.

use std::sync::Arc;

use duramen_log::{Journal, Log, LogError};
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use super::NodeJournal;
use crate::{FailStop, limits};

/// Chooses one log at a time whose frames have been in the journal for a while.
struct Aging {
    /// Frames before this position of the journal are old.
    old_end: u64,
    /// The position that becomes `old_end` at a time.
    next_end: (u64, Instant),
    /// When the next log may be chosen.
    due: Instant,
}

impl Aging {
    fn new(journal: &Journal, now: Instant) -> Self {
        Self { old_end: 0, next_end: (journal.end(), now + limits::JOURNAL_AGE), due: now }
    }

    fn choose(&mut self, journal: &Journal, now: Instant) -> Vec<Arc<Log>> {
        if now < self.due {
            return Vec::new();
        }
        if now >= self.next_end.1 {
            *self = Self { old_end: self.next_end.0, ..Self::new(journal, now) };
        }
        self.due = now + limits::JOURNAL_AGE_PAUSE;
        journal.older_than(self.old_end, 1)
    }
}

impl NodeJournal {
    /// Runs until it is dropped. Has no timer while the journal is empty.
    pub(in crate::host) async fn release(self: Arc<Self>, fail_stop: FailStop) {
        loop {
            self.used.notified().await;
            let Some(journal) = self.journal.get() else { continue };
            let mut aging = Aging::new(journal, Instant::now());
            while !journal.is_empty() {
                if self.is_disk_exhausted() {
                    sleep(limits::NO_ROOM_WAIT).await;
                    continue;
                }
                let mut logs =
                    journal.due(limits::JOURNAL_SYNCS_IN_PARALLEL * limits::JOURNAL_SYNCS_IN_A_ROW);
                if logs.is_empty() {
                    logs = aging.choose(journal, Instant::now());
                }
                if logs.is_empty() {
                    drop(timeout_at(aging.due, self.sync_wanted.notified()).await);
                } else if !self.sync(logs, &fail_stop).await {
                    sleep(limits::NO_ROOM_WAIT).await;
                }
            }
            let this = Arc::clone(&self);
            let hinting = move || this.journal.get().map(Journal::write_hint);
            self.parts.env.tasks.blocking("journal-hint", hinting).await;
        }
    }

    /// Returns whether all logs were synced.
    async fn sync(&self, logs: Vec<Arc<Log>>, fail_stop: &FailStop) -> bool {
        let tasks = &self.parts.env.tasks;
        let syncs =
            logs.chunks(logs.len().div_ceil(limits::JOURNAL_SYNCS_IN_PARALLEL)).map(|logs| {
                let (logs, fail_stop) = (logs.to_vec(), fail_stop.clone());
                let (done, outcome) = oneshot::channel();
                tasks.blocking_detached("log-sync", move || {
                    let failures =
                        logs.into_iter().filter(|log| !sync_log(log, &fail_stop)).count();
                    _ = done.send(failures == 0);
                });
                outcome
            });
        join_all(syncs).await.into_iter().all(|is_synced| is_synced == Ok(true))
    }
}

/// Returns whether the log needs the journal no longer. Blocks.
fn sync_log(log: &Log, fail_stop: &FailStop) -> bool {
    let synced = log.sync_journaled();
    if let Err(error @ LogError::Io { .. }) = &synced {
        fail_stop.fail_after(&format!("could not sync the log in {}", log.dir().display()), error);
    }
    matches!(synced, Ok(()) | Err(LogError::Closed))
}
