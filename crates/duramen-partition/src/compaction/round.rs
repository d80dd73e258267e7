//! One round of compaction on one replica.
//!
//! ```text
//! log start              done.clean             end             plan.end
//!     |───── clean ─────────|──── keys are read ──|── next round ──|
//!     |───────────── segments are rewritten ──────|
//! ```
//! A round reads the keys of new records until its table is full. Then it rewrites the segments,
//! oldest first, and saves its progress. An interrupted round is repeated, and only reads the
//! segments that it has already replaced. If only the replay start has moved, a round reads only the
//! segments that it has passed. At its end, a round merges small segments.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use duramen_log::{Fate, Log, LogError, Rewrite, SegmentInfo};
use duramen_record::{BatchError, RetainError};
use duramen_types::{ErrorKind, LogIndex, Offset};

use super::filter::{Filter, ReadAborted};
use super::keys::LastOffsets;
use super::{Compacted, CompactionPlan};
use crate::limits;

/// Why a round has failed. It can be repeated, because it has only removed superseded records.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// The log could not be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A stored batch is invalid.
    #[error(transparent)]
    Batch(#[from] RetainError),
    /// The remaining records of an entry compress so badly that no follower would accept it.
    #[error("log index {index} would grow to {bytes} bytes")]
    TooLarge {
        /// The entry.
        index: LogIndex,
        /// Its size after compaction.
        bytes: usize,
    },
    /// A segment is damaged.
    #[error("the segment at log index {first} cannot be rewritten")]
    Segment {
        /// Its first index.
        first: LogIndex,
    },
    /// The progress could not be written.
    #[error("could not save the progress")]
    Save(#[source] io::Error),
}

impl CompactionError {
    /// How the caller should react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Log(error) => error.kind(),
            Self::Batch(_) | Self::TooLarge { .. } => ErrorKind::Invalid,
            Self::Segment { .. } | Self::Save(_) => ErrorKind::Retry,
        }
    }
}

impl From<BatchError> for CompactionError {
    fn from(error: BatchError) -> Self {
        Self::Batch(error.into())
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StepDone {
    /// Bytes that were read or decompressed.
    pub read_bytes: u64,
    /// Bytes by which the log has shrunk.
    pub freed_bytes: u64,
    /// Whether the round is complete.
    pub is_last: bool,
}

/// The input of a round.
pub(super) struct Task {
    /// A committed plan.
    pub(super) plan: CompactionPlan,
    pub(super) done: Compacted,
    /// The key of the hash function.
    pub(super) secret: [u8; 16],
    pub(super) keys_max: usize,
    pub(super) may_merge: bool,
    pub(super) read_aborted: ReadAborted,
}

/// Stores the progress durably.
type Save = Box<dyn Fn(Compacted) -> io::Result<()> + Send>;

/// A round in progress. Dropping it cancels it, and may access the disk.
pub struct CompactionRound {
    log: Arc<Log>,
    filter: Filter,
    /// The next record whose key is read. The rewrites start when it reaches `filter.end`.
    next_key: Offset,
    segments: VecDeque<SegmentInfo>,
    rewrite: Option<Rewrite>,
    /// `None` once the progress is saved.
    save: Option<Save>,
    may_merge: bool,
}

impl std::fmt::Debug for CompactionRound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CompactionRound").field("end", &self.filter.end).finish_non_exhaustive()
    }
}

impl CompactionRound {
    /// Returns `None` if the plan is executed, or if its segments are not completely committed.
    pub(super) fn begin(
        log: Arc<Log>,
        Task { plan, done, secret, keys_max, may_merge, read_aborted }: Task,
        save: Save,
    ) -> Result<Option<Self>, CompactionError> {
        // The log's replay start also follows retention, but only a plan allows gaps.
        let replay = log.replay_start().first_index.min(plan.replay.index).max(done.replay);
        if done.covers_records(&plan) && done.replay >= replay {
            return Ok(None);
        }
        let offsets = if done.clean < plan.end {
            Offset::ZERO..plan.end
        } else if done.tombstones < plan.tombstones {
            // Without new records, only the segments with expired tombstones are read.
            done.tombstones.saturating_sub(1)..plan.tombstones
        } else {
            Range::default()
        };
        let is_due = |it: &SegmentInfo| {
            (it.end_offset > offsets.start && it.base_offset < offsets.end)
                || (it.last_index >= done.replay && it.first_index < replay && done.replay < replay)
        };
        // The leader's segments may end elsewhere.
        if log.segments().last().is_some_and(|last| !last.sealed && is_due(last)) {
            log.roll()?;
        }
        log.sync()?;
        let mut segments = VecDeque::from(log.segments());
        segments.retain(is_due);
        let is_final = |it: &SegmentInfo| it.sealed && Some(it.last_index) <= log.committed_index();
        if !segments.iter().all(is_final) {
            return Ok(None);
        }
        let new_records = usize::try_from(plan.end.distance_from(done.clean)).unwrap_or(usize::MAX);
        let keys = LastOffsets::new(keys_max.min(new_records), &secret);
        let (end, tombstones) = (plan.end.max(done.clean), plan.tombstones.max(done.tombstones));
        let filter = Filter::new(keys, end, tombstones, replay, read_aborted);
        let (next_key, save) = (done.clean, Some(save));
        Ok(Some(Self { log, filter, next_key, segments, rewrite: None, save, may_merge }))
    }

    /// Does about [`limits::COMPACTION_STEP_BYTES`] of work. Blocks.
    ///
    /// # Errors
    /// [`CompactionError`]. The round must be dropped then.
    pub fn step(&mut self) -> Result<StepDone, CompactionError> {
        let mut step = StepDone::default();
        while step.read_bytes < limits::COMPACTION_STEP_BYTES && !step.is_last {
            if self.next_key < self.filter.end {
                self.read_keys(&mut step)?;
            } else {
                self.rewrite_frame(&mut step)?;
            }
        }
        Ok(step)
    }

    /// Reads the keys of the next frames. Ends the round's range where the table is full.
    fn read_keys(&mut self, step: &mut StepDone) -> Result<(), CompactionError> {
        self.next_key = self.next_key.max(self.log.start().base_offset);
        if self.next_key >= self.filter.end {
            return Ok(());
        }
        let (offset, end) = (self.next_key, self.log.end_offset());
        let first = self.log.frame_for_offset(offset)?;
        let first = first.ok_or(LogError::OffsetOutOfRange { offset, start: offset, end })?.index;
        for frame in self.log.read(first, self.log.end_index(), limits::COMPACTION_STEP_BYTES)? {
            step.read_bytes += frame.header.frame_bytes();
            if frame.header.is_data() {
                self.filter.read_keys(&frame, offset, &mut step.read_bytes)?;
            }
            self.next_key = self.next_key.max(frame.header.end_offset());
        }
        Ok(())
    }

    /// Advances the rewrites by one frame, or starts the next part of the round.
    fn rewrite_frame(&mut self, step: &mut StepDone) -> Result<(), CompactionError> {
        if let Some(rewrite) = self.rewrite.take_if(|rewrite| rewrite.is_read()) {
            step.freed_bytes += rewrite.finish()?;
        } else if let Some(rewrite) = &mut self.rewrite {
            let (mut opened_bytes, is_merge) = (0, self.save.is_none());
            step.read_bytes += rewrite.step(|frame| match is_merge {
                true => Ok(Fate::Keep),
                false => self.filter.apply(frame, &mut opened_bytes),
            })?;
            step.read_bytes += opened_bytes;
        } else if let Some(next) = self.segments.pop_front_if(|it| {
            it.base_offset < self.filter.end || it.first_index < self.filter.replay
        }) {
            self.rewrite = self.log.rewrite(next.first_index)?;
            if self.rewrite.is_none() && next.last_index >= self.log.start().first_index {
                return Err(CompactionError::Segment { first: next.first_index });
            }
        } else if let Some(save) = self.save.take() {
            let Filter { end, tombstones, replay, .. } = self.filter;
            save(Compacted { clean: end, tombstones: tombstones.min(end), replay })
                .map_err(CompactionError::Save)?;
        } else {
            self.rewrite = self.next_merge()?;
            step.is_last = self.rewrite.is_none();
        }
        Ok(())
    }

    /// Starts to merge the first two compacted segments that fit into one. A large segment is not
    /// copied for the sake of a much smaller one after it.
    fn next_merge(&self) -> Result<Option<Rewrite>, LogError> {
        let (segments, bytes_max) = (self.log.segments(), self.log.options().segment_bytes);
        for (one, other) in segments.iter().zip(segments.iter().skip(1)) {
            // The sizes of the segments after the replay start tell whether it is worth moving.
            let spans_replay =
                one.first_index < self.filter.replay && other.last_index >= self.filter.replay;
            if self.may_merge
                && !spans_replay
                && other.end_offset <= self.filter.end
                && one.bytes + other.bytes <= bytes_max
                && one.bytes <= (2 * other.bytes).max(limits::COMPACTION_STEP_BYTES)
                && let Some(merge) = self.log.merge(one.first_index)?
            {
                return Ok(Some(merge));
            }
        }
        Ok(None)
    }
}
