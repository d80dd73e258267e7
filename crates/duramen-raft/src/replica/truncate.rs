//! Moves the end of a replica's log, for a truncation or a snapshot. The tracker follows a moment
//! later, or never if the disk fails.

use std::io;

use duramen_env::witness::ReplicaEvent;
use duramen_log::LogError;
use duramen_types::LogIndex;

use super::Replica;
use crate::tracker::Tracker;

impl Replica {
    /// Removes the entries from an index on. Accesses the disk.
    pub(crate) fn truncate(&self, from: LogIndex) -> io::Result<()> {
        let rebuild = || self.tracker_before(self.log.end_index());
        self.move_end(from, || self.log.truncate_after(from.prev()), rebuild)
    }

    /// Lets `change` give the log a new end, and installs the tracker that belongs there.
    pub(crate) fn move_end(
        &self,
        end: LogIndex,
        change: impl FnOnce() -> Result<(), LogError>,
        rebuild: impl FnOnce() -> io::Result<Tracker>,
    ) -> io::Result<()> {
        self.report(ReplicaEvent::Truncated { from: end });
        let was_stale = std::mem::replace(&mut self.lock().is_tracker_stale, true);
        if let Err(error) = change() {
            // A full disk leaves the log as it was, and retention needs the tracker to free space.
            self.lock().is_tracker_stale = was_stale || !matches!(error, LogError::Full);
            return Err(self.io_error(error));
        }
        let tracker = rebuild()?;
        let end = self.log.end_index();
        let mut state = self.lock();
        state.checkpoints.retain(|waiting| waiting.index() < end);
        state.tracker = tracker;
        state.is_tracker_stale = false;
        state.rebuilds += 1;
        Ok(())
    }

    /// Returns the result of `read`, if the tracker included only applied entries all the while.
    pub(crate) fn if_all_applied<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        let rebuilds = self.lock().rebuilds;
        let applied_end = self.progress.borrow().applied_end;
        let value = read();
        let is_applied = applied_end >= self.log.end_index();
        let state = self.lock();
        (is_applied && !state.is_tracker_stale && state.rebuilds == rebuilds).then_some(value)
    }
}
