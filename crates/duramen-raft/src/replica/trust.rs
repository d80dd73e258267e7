//! Chooses the checkpoints that a replica may use, and rebuilds those of earlier versions.
//!
//! After a disk error, a program up to feature level 6 could save a partition's state with entries
//! that it had just truncated. Later checkpoints inherit that state, whichever program wrote them.
//! Their positions are right, and show how far the log is committed, so only the state is replaced.

use std::io;

use duramen_log::LogError;
use duramen_types::{ErrorKind, LogIndex};

use super::Replica;
use crate::checkpoints;
use crate::disk_room::is_full;
use crate::tracker::Checkpoint;

impl Replica {
    /// Returns the newest trusted checkpoint below an index.
    pub(super) fn best_checkpoint(&self, below: LogIndex) -> io::Result<Option<Checkpoint>> {
        let saved = self.newest_checkpoint(below, |it| it.is_trusted || self.machine.is_some())?;
        let usable = self.log.replay_start().first_index..below;
        let unsaved =
            self.lock().unsaved_checkpoint.clone().filter(|it| usable.contains(&it.index()));
        Ok(saved.into_iter().chain(unsaved).max_by_key(Checkpoint::index))
    }

    /// Returns the checkpoint at which a partition resumes. After an upgrade, this reads the whole log.
    pub(super) fn opening_checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        let end = self.log.end_index();
        let newest = self.newest_checkpoint(end, |_| true)?;
        if newest.as_ref().is_none_or(|it| it.is_trusted) {
            return Ok(newest);
        }
        tracing::info!(group = %self.group, "reading the log to rebuild an earlier version's checkpoints");
        self.rebuild_checkpoints(end)?;
        self.best_checkpoint(end)
    }

    /// Begins with the oldest checkpoint, so that each entry is read once, even if the node restarts.
    fn rebuild_checkpoints(&self, end: LogIndex) -> io::Result<()> {
        let disk = &*self.env.disk;
        for index in checkpoints::list(disk, &self.dir)?.into_iter().filter(|it| *it < end) {
            match self.rebuilt_checkpoint(index) {
                Ok(Some(new)) => self.keep_rebuilt(new)?,
                Ok(None) => {}
                // The checkpoint's own entry is unreadable.
                Err(error) if is_log_damaged(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn keep_rebuilt(&self, checkpoint: Checkpoint) -> io::Result<()> {
        match checkpoints::replace(&*self.env.disk, &self.dir, self.log.identity(), &checkpoint) {
            Err(error) if is_full(&error) => {
                tracing::warn!(group = %self.group, %error, "could not write a checkpoint");
                self.lock().unsaved_checkpoint = Some(checkpoint);
                Ok(())
            }
            written => written,
        }
    }

    /// Returns the replacement of a checkpoint, unless it is trusted or invalid.
    fn rebuilt_checkpoint(&self, index: LogIndex) -> io::Result<Option<Checkpoint>> {
        let found = self.newest_checkpoint(index.next(), |_| true)?;
        let Some(old) = found.filter(|it| it.index() == index && !it.is_trusted) else {
            return Ok(None);
        };
        let tracker = match self.tracker_before(index.next()) {
            // This may be the only replica. If there are others, the scrubber has it replaced.
            Err(error) if is_log_damaged(&error) => {
                tracing::warn!(
                    group = %self.group, %index, %error,
                    "keeping the state of an old checkpoint, because the log before it is damaged"
                );
                old.tracker
            }
            rebuilt => rebuilt?,
        };
        Ok(Some(Checkpoint { tracker, is_trusted: true, ..old }))
    }

    /// Returns the newest wanted checkpoint of this log's own history that lies below an index.
    fn newest_checkpoint(
        &self,
        below: LogIndex,
        is_wanted: impl Fn(&Checkpoint) -> bool,
    ) -> io::Result<Option<Checkpoint>> {
        let start = self.log.replay_start().first_index;
        checkpoints::newest(&*self.env.disk, &self.dir, self.log.identity(), below, |checkpoint| {
            if checkpoint.index() < start || !is_wanted(checkpoint) {
                return Ok(false);
            }
            let header = self.log.header_at(checkpoint.index()).map_err(io::Error::other)?;
            Ok(header.chain == checkpoint.chain)
        })
    }
}

fn is_log_damaged(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<LogError>());
    cause.is_some_and(|cause| cause.kind() == ErrorKind::Corrupt)
}
