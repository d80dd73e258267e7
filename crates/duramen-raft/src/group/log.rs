//! The log of one replica, whatever its entries mean.

use std::sync::Arc;

use duramen_log::{LogError, LogMemory, LogOptions, SegmentInfo};
use duramen_partition::TrimTarget;
use duramen_types::{LogIndex, Offset, Timestamp};

use super::RaftGroup;
use crate::liveness::Mark;

impl RaftGroup {
    /// The append time that the next entry would get.
    #[must_use]
    pub fn next_append_time(&self) -> Timestamp {
        self.replica.append_time()
    }

    /// Changes the options of the log.
    pub fn set_log_options(&self, options: LogOptions) {
        self.replica.log.set_options(options);
    }

    /// Whether the append time of the last entry lies in the far future, and the next entry will
    /// correct it. Until then, the active segment gets no older.
    #[must_use]
    pub fn is_ahead_of_time(&self) -> bool {
        self.replica.append_time() < self.replica.log.last_append_time()
    }

    /// Drops the segments before a target on this replica only, as far as they are applied and
    /// durable. The log is trimmed in the background.
    pub fn trim_locally(&self, target: TrimTarget) {
        let limit = target.index.min(self.replica.durably_applied_end());
        let mut ends =
            self.segments().into_iter().filter(|it| it.sealed).map(|it| it.last_index.next());
        if let Some(end) = ends.rfind(|end| *end <= limit) {
            self.replica.set_log_start_target(end);
        }
    }

    /// Returns the result of `read`, unless it may have seen the effects of entries that are not applied.
    pub fn if_all_applied<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        self.replica.if_all_applied(read)
    }

    /// Whether so many bytes are waiting for a sync that nothing more should be proposed. The
    /// followers of a leader can commit entries that the leader itself has not synced.
    #[must_use]
    pub fn is_disk_behind(&self) -> bool {
        self.replica.log.is_disk_behind()
    }

    /// Whether the entry that contains an offset is in memory.
    #[must_use]
    pub fn is_offset_cached(&self, offset: Offset) -> bool {
        self.replica.log.is_offset_cached(offset)
    }

    /// The memory of all logs of the node.
    #[must_use]
    pub fn log_memory(&self) -> Arc<LogMemory> {
        self.replica.log.memory()
    }

    /// The segments of the log, oldest first.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.replica.log.segments()
    }

    /// Bytes of the log's segments.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.segments().iter().map(|segment| segment.bytes).sum()
    }

    /// The first index in the log.
    #[must_use]
    pub fn log_start(&self) -> LogIndex {
        self.replica.log.start().first_index
    }

    /// The first index from which the log has all entries, and not only those with records.
    #[must_use]
    pub fn replay_start(&self) -> LogIndex {
        self.replica.log.replay_start().first_index
    }

    /// The offset after the last record in the log, which may not be committed.
    #[must_use]
    pub fn log_end_offset(&self) -> Offset {
        self.replica.log.end_offset()
    }

    /// One past the last index in the log.
    #[must_use]
    pub fn log_end(&self) -> LogIndex {
        self.replica.log.end_index()
    }

    /// Reads and checks committed entries from `from` (or the log start) up to `end`. Returns where
    /// to continue, or `None` at the end. Returns `from` itself while the next entry is not
    /// committed. Reads the disk.
    ///
    /// # Errors
    /// [`LogError`]; of kind `Corrupt` if the log is damaged.
    pub async fn scrub(
        &self,
        from: LogIndex,
        end: LogIndex,
        bytes_max: u64,
    ) -> Result<Option<LogIndex>, LogError> {
        if from >= end {
            return Ok(None);
        }
        let committed = self.progress().borrow().applied_end;
        let replica = Arc::clone(&self.replica);
        let reading = move || {
            let from = from.max(replica.log.start().first_index);
            // The log may have been truncated in the meantime.
            let end = end.min(replica.log.end_index());
            if from >= end {
                return Ok(None);
            }
            if from >= committed {
                return Ok(Some(from));
            }
            let frames = replica.log.read(from, end.min(committed), bytes_max)?;
            Ok(frames.last().map(|frame| frame.header.end_index()))
        };
        let next = self.replica.env.tasks.blocking("scrub", reading).await;
        // An idle log releases the mapping again, so that it displaces no others.
        self.replica.liveness.attention.mark(Mark::Changed);
        next
    }

    /// Returns index and chain hash of the log's last entry. Two replicas with the same pair have
    /// the same history.
    #[must_use]
    pub fn log_tip(&self) -> (LogIndex, u64) {
        let log = &self.replica.log;
        (log.end_index().prev().unwrap_or_default(), log.chain_at_end())
    }
}
