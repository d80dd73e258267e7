//! The log's side of the journal: frames that are durable before they are in a segment.
//!
//! Only [`Log::durable_index`] counts these frames. Envelopes, indexes and `meta` do not, because
//! recovery would miss the frames in the segments and report damage.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use duramen_env::planted::{Planted, is_planted};
use duramen_types::LogIndex;

use super::{Log, State};
use crate::error::LogError;
use crate::format::journal::{Record, put_record, record_bytes};
use crate::frame::Frame;
use crate::limits::{JOURNAL_APPEND_BYTES, JOURNAL_LOG_BYTES};
use crate::segment_writer::WriteKind;

/// How far the journal has the log's frames of the current generation.
#[derive(Debug, Default)]
pub(super) struct Journaled {
    /// The end of the frames in batches, including the one that is being written.
    taken_end: LogIndex,
    /// The end of the frames in durable batches.
    pub(super) durable_end: LogIndex,
    /// The log's count of appended bytes when the last batch took its frames.
    taken_bytes: u64,
    /// The same for the last durable batch.
    pub(super) durable_bytes: u64,
    /// Whether a truncation is about to begin the next generation.
    is_paused: bool,
}

/// A position in the history of a log. A later generation needs no frame of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) generation: u64,
    pub(crate) end: LogIndex,
}

/// Why a batch did not get the frames of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    NoRoom,
    Unsuited,
}

/// Keeps new frames out of the journal until it is dropped.
pub(super) struct Paused<'a>(&'a Log);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.state().journaled.is_paused = false;
    }
}

impl State {
    /// Returns the first frame that neither a segment nor the journal has made durable, and the
    /// length of the records from there on. Returns `None` if they should go to the segment.
    fn journal_share(&self) -> Option<(LogIndex, usize)> {
        let unsynced = self.unsynced_bytes();
        let unsynced_max = JOURNAL_LOG_BYTES.min(self.options.inflight_bytes_max / 4);
        // A full segment needs its sync, so that it gets its index and can be compacted.
        let mut latest = self.segments.iter().rev().take(2);
        let has_rolled = latest.any(|segment| segment.sealed && segment.dirty.is_some());
        if unsynced > unsynced_max || has_rolled || self.journaled.is_paused {
            return None;
        }
        let from = self.durable_end.max(self.journaled.taken_end);
        if from == self.end.index {
            return Some((from, 0));
        }
        let bytes = self.cache.starting_at(from)?.map(record_bytes).sum();
        (bytes <= JOURNAL_APPEND_BYTES).then_some((from, bytes))
    }
}

impl Log {
    /// Whether the frames that are not durable yet are few enough for a [`Journal`](crate::Journal).
    #[must_use]
    pub fn suits_journal(&self) -> bool {
        self.state().journal_share().is_some()
    }

    /// Whether some frames are durable only in the journal, and all later ones are empty, like the
    /// first of a new leader. A sync of the segment would need room for the former.
    #[must_use]
    pub fn adds_only_empty_frames_to_journal(&self) -> bool {
        let state = self.state();
        let end = state.journaled.durable_end;
        let mut later = state.cache.starting_at(end).into_iter().flatten();
        end > state.durable_end && later.all(|frame| frame.payload.is_empty())
    }

    /// Appends the records of the frames that are not durable yet to `out`, if they fit into `room`.
    /// Returns the first of their indexes and the mark after them.
    pub(crate) fn take_for_journal(
        &self,
        room: usize,
        out: &mut impl BufMut,
    ) -> Result<(LogIndex, Mark), Refusal> {
        let mut state = self.state();
        let share = state.journal_share().filter(|_| self.is_usable());
        let (from, bytes) = share.ok_or(Refusal::Unsuited)?;
        if bytes > room {
            return Err(Refusal::NoRoom);
        }
        let (replica, generation) = (self.identity.replica, state.generation);
        for frame in state.cache.starting_at(from).into_iter().flatten().cloned() {
            put_record(out, &Record { replica, generation, synced_end: state.durable_end, frame });
        }
        state.journaled.taken_end = state.end.index;
        state.journaled.taken_bytes = state.appended_bytes;
        Ok((from, Mark { generation, end: state.end.index }))
    }

    /// Records that the batch with the frames before an index is durable.
    pub(crate) fn batch_committed(&self, generation: u64, end: LogIndex) {
        let mut state = self.state();
        if state.generation == generation {
            state.journaled.durable_end = end;
            state.journaled.durable_bytes = state.journaled.taken_bytes;
            state.fit_memory();
        }
    }

    /// Copies the payloads of journaled frames. They stay in memory for a while, and must not keep
    /// the large requests alive in which they have arrived.
    pub(crate) fn detach_payloads(&self, indexes: &Range<LogIndex>) {
        let state = &mut *self.state();
        let placed = state.unwritten.iter_mut().rev().filter_map(|it| match &mut it.kind {
            WriteKind::Frame(frame) => Some(frame),
            WriteKind::Fit { .. } => None,
        });
        let mut placed = placed.skip_while(|it| it.header.index >= indexes.end);
        let cached = state.cache.newest_first().skip_while(|it| it.header.index >= indexes.end);
        for frame in cached.take_while(|it| it.header.index >= indexes.start) {
            frame.payload = Bytes::copy_from_slice(&frame.payload);
            if let Some(same) = placed.next().filter(|it| it.header.index == frame.header.index) {
                same.payload = frame.payload.clone();
            }
        }
    }

    /// Records that the batch with the frames from an index on was not written.
    pub(crate) fn batch_aborted(&self, from: LogIndex) {
        let journaled = &mut self.state().journaled;
        journaled.taken_end = journaled.taken_end.min(from);
    }

    /// The mark after the frames that are synced in their segments.
    pub(crate) fn synced_mark(&self) -> Mark {
        let state = self.state();
        Mark { generation: state.generation, end: state.durable_end }
    }

    /// The mark after the last frame.
    pub(crate) fn end_mark(&self) -> Mark {
        let state = self.state();
        Mark { generation: state.generation, end: state.end.index }
    }

    /// The frames that are durable only in the journal, with the mark before them. Returns `None`
    /// during a batch, or if they are no longer in memory.
    pub(crate) fn journaled_frames(&self) -> Option<(Mark, Vec<Frame>)> {
        let state = self.state();
        let synced = Mark { generation: state.generation, end: state.durable_end };
        let end = state.journaled.durable_end.max(synced.end);
        if state.journaled.taken_end > end {
            return None;
        }
        let frames =
            if synced.end < end { Some(state.cache.starting_at(synced.end)?) } else { None };
        let frames = frames.into_iter().flatten().take_while(|frame| frame.header.index < end);
        Some((synced, frames.cloned().collect()))
    }

    /// Appends those consecutive frames of the journal that the log lacks.
    pub(crate) fn replay(&self, generation: u64, frames: &[Frame]) -> Result<(), LogError> {
        let own = self.end_mark();
        let missing = &frames[frames.partition_point(|frame| frame.header.index < own.end)..];
        if generation < own.generation || (generation == own.generation && missing.is_empty()) {
            return Ok(());
        }
        let continues = (own.end.get()..).zip(missing).all(|(at, it)| it.header.index.get() == at);
        if generation > own.generation || !continues {
            return Err(LogError::EndLost { first: own.end });
        }
        self.append_canonical(missing)?;
        let mut state = self.state();
        let end = state.end.index;
        state.journaled = Journaled {
            taken_end: end,
            durable_end: end,
            taken_bytes: state.appended_bytes,
            durable_bytes: state.appended_bytes,
            is_paused: false,
        };
        state.fit_memory();
        Ok(())
    }

    /// Prepares a truncation, after which the journal's frames of this log are void: syncs those
    /// before `end`. The caller holds `syncing` and `writer`.
    pub(super) fn pause_journal(&self, end: LogIndex) -> Result<Paused<'_>, LogError> {
        let paused = Paused(self);
        let unsynced_end = {
            let mut state = self.state();
            state.journaled.is_paused = true;
            let kept = state.journaled.taken_end.min(end);
            (end < state.end.index && state.durable_end < kept).then_some(kept)
        };
        if let Some(end) = unsynced_end.filter(|_| !is_planted(Planted::TruncateJournaledFrames)) {
            self.sync_before(end)?;
        }
        Ok(paused)
    }

    /// Syncs the log, so that it needs the journal no longer. If it was idle, it stays shed.
    ///
    /// # Errors
    /// The same as [`Log::sync`].
    pub fn sync_journaled(&self) -> Result<(), LogError> {
        self.sync()?;
        let is_shed = self.state().is_shed;
        if is_shed {
            self.shed();
        }
        Ok(())
    }
}
