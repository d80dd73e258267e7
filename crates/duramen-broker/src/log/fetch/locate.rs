//! Resolves a position into an offset.

use duramen_boxed::boxed;
use duramen_raft::Progress;
use duramen_types::{Offset, Term, Timestamp};

use super::Reader;
use crate::error::BrokerError;
use crate::forward::values::Position;

/// The offset of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset.
    pub offset: Offset,
    /// The first retained offset.
    pub log_start_offset: Offset,
    /// The offset after the last record that the reader may see.
    pub high_watermark: Offset,
    /// The leader's term.
    pub leader_epoch: Term,
    /// Compaction may have removed records before this offset.
    pub compacted_offset: Offset,
    /// The timestamp of the record, if it was found by its timestamp.
    pub timestamp: Option<Timestamp>,
}

impl Reader {
    /// Returns the current offset of a position.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if this node is no longer the leader, or if the log cannot be
    /// read.
    #[boxed]
    pub async fn locate(&self, position: Position) -> Result<ListedOffset, BrokerError> {
        self.lease()?;
        let progress = self.progress();
        let (end, mut timestamp) = (self.end(&progress), None);
        let offset = match position {
            Position::Offset(offset) => offset,
            Position::First => progress.log_start_offset,
            Position::Last(count) => end.saturating_sub(count).max(progress.log_start_offset),
            Position::Timestamp(_) | Position::TimestampFrom(..) | Position::LatestTimestamp => {
                let found = match position {
                    Position::Timestamp(time) => self.find(time, progress).await?,
                    Position::TimestampFrom(from, time) => {
                        let log_start_offset = progress.log_start_offset.max(from);
                        self.find(time, Progress { log_start_offset, ..progress }).await?
                    }
                    _ => self.find_latest(progress).await?,
                };
                let found =
                    found.filter(|(offset, _)| *offset < end || end == progress.high_watermark);
                timestamp = found.map(|(_, time)| time);
                found.map_or(end, |(offset, _)| offset)
            }
        };
        Ok(ListedOffset {
            offset,
            log_start_offset: progress.log_start_offset,
            high_watermark: end,
            leader_epoch: self.term,
            compacted_offset: self.group().compacted_offset(),
            timestamp,
        })
    }
}
