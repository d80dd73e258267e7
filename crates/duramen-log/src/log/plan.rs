//! The plan for reading from one segment. It is made while holding the lock and executed without
//! it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{LogIndex, Term};

use super::State;
use crate::error::{FrameFault, LogError};
use crate::format::frame::Envelope;
use crate::frame::FrameHeader;
use crate::memory::LogMemory;
use crate::report::DamagedRange;
use crate::segment::{Segment, SegmentFile};
use crate::segment_id::SegmentId;
use crate::sparse::{Target, seek};
use crate::window::Window;

/// The information that a reader needs about a segment.
pub(super) struct Plan {
    file: Arc<SegmentFile>,
    memory: Arc<LogMemory>,
    id: SegmentId,
    first_index: LogIndex,
    segment_end: LogIndex,
    bytes: u64,
    target: Target,
    /// The position to start at; `None` = look it up in the index file.
    from: Option<u64>,
    /// Frames from this index on are not read.
    end: LogIndex,
    /// Whether the segment is sealed, undamaged, written and completely committed, so that its
    /// bytes never change.
    may_map: bool,
    generation: u64,
    /// The first index of each term within the segment.
    terms: Vec<(Term, LogIndex)>,
}

/// Why a read stopped. The caller decides under the lock whether this is a real error.
pub(super) enum Fault {
    /// A frame is invalid.
    Frame { index: LogIndex, position: u64, fault: FrameFault },
    /// The segment could not be opened.
    Io(io::Error),
}

impl State {
    /// Plans a read that starts at `next` and stops at `end`, at the next damaged frame or at the
    /// segment's end.
    pub(super) fn plan_at(&self, next: LogIndex, end: LogIndex) -> Result<Plan, LogError> {
        let damaged = self.damaged.iter().any(|range| range.contains(next));
        let segment = self.segment_at(next).and_then(|at| self.segments.get(at));
        let Some(segment) = segment.filter(|_| !damaged) else {
            let below = self.segments.partition_point(|one| one.summary.base.index <= next);
            let segment = below.checked_sub(1).and_then(|at| self.segments.get(at));
            let segment = segment.map_or(next, |one| one.summary.base.index);
            let fault = FrameFault::Missing;
            return Err(LogError::Corrupt { index: next, segment, position: 0, fault });
        };
        let mut plan = self.plan(segment, Target::Index(next));
        let later = self.damaged.iter().map(|range| range.first).filter(|first| *first > next);
        // The remaining frames are in memory.
        plan.end = later.fold(end.min(plan.end), LogIndex::min);
        Ok(plan)
    }

    /// Plans a search in a segment.
    pub(super) fn plan(&self, segment: &Segment, target: Target) -> Plan {
        let summary = &segment.summary;
        Plan {
            file: Arc::clone(&segment.file),
            memory: Arc::clone(&self.usage.memory),
            id: segment.id,
            first_index: summary.base.index,
            segment_end: summary.end.index,
            bytes: segment.written_bytes,
            target,
            from: if segment.indexed { None } else { seek(&summary.sparse, target) },
            end: summary.end.index.min(self.written_end),
            may_map: segment.sealed
                && !segment.damaged
                && summary.end.index <= self.committed_end.min(self.written_end),
            generation: self.generation,
            terms: summary.terms.clone(),
        }
    }

    /// Returns the frame that was found by its timestamp, unless a damaged frame before it might be
    /// the right one.
    pub(super) fn unless_hidden(
        &self,
        found: Option<FrameHeader>,
        below: LogIndex,
    ) -> Result<Option<FrameHeader>, LogError> {
        let end = found.map_or(below.min(self.end.index), |header| header.index);
        let is_damaged = self.damaged.iter().any(|range| range.first < end);
        if is_damaged { Err(self.hidden(end)) } else { Ok(found) }
    }

    /// The error for a frame before `end` that is hidden by damage.
    pub(super) fn hidden(&self, end: LogIndex) -> LogError {
        let before = self.damaged.iter().map(|range| range.first).filter(|first| *first < end);
        let index = before.max().unwrap_or(end);
        let fault = FrameFault::Missing;
        LogError::Corrupt { index, segment: index, position: 0, fault }
    }

    /// Records that a synced frame is damaged. Returns `false` if this was already known.
    pub(super) fn note_damage(&mut self, index: LogIndex) -> bool {
        if self.damaged.iter().any(|range| range.contains(index)) {
            return false;
        }
        self.damaged.push(DamagedRange { first: index, last: index });
        if let Some(segment) = self.segment_at(index).and_then(|at| self.segments.get_mut(at)) {
            segment.damaged = true;
        }
        true
    }
}

impl Plan {
    /// Frames from this index on are not read.
    pub(super) fn end(&self) -> LogIndex {
        self.end
    }

    /// The number of bytes in the segment file that contain frames.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a view of the segment, mapped if possible and otherwise read in chunks of about
    /// `chunk` bytes. If `now` is set, recently verified payloads are not verified again.
    pub(super) fn window(&self, chunk: usize, now: Option<Duration>) -> Result<Window, Fault> {
        if self.may_map {
            match self.file.map(self.bytes, &self.memory.mapped_segments) {
                Ok(Some(mapping)) => {
                    let checked = now.map(|now| (mapping.checked, now));
                    return Ok(Window::of_map(mapping.bytes, checked));
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "could not map a segment; reading it")
                }
            }
        }
        self.unmapped_window(chunk)
    }

    /// Returns a view of the segment that is read in chunks of about `chunk` bytes.
    pub(super) fn unmapped_window(&self, chunk: usize) -> Result<Window, Fault> {
        let file = self.file.file().map_err(Fault::Io)?;
        Ok(Window::of_file(file, self.bytes, chunk))
    }

    /// Returns the position at which the search starts.
    pub(super) fn begin(&self) -> Result<u64, Fault> {
        let pool = Some(&self.memory.mapped_indexes);
        match self.from {
            Some(from) => Ok(from),
            None => self.file.seek(self.id, self.target, self.bytes, pool).map_err(Fault::Io),
        }
    }

    /// Reads the header at a position. `due` is the expected index, if known, and is incremented.
    pub(super) fn header(
        &self,
        window: &mut Window,
        position: u64,
        due: &mut Option<LogIndex>,
    ) -> Result<FrameHeader, Fault> {
        self.head(window, position, due).map(|(_, header)| header)
    }

    /// Like [`Self::header`], with the frame's envelope.
    pub(super) fn head(
        &self,
        window: &mut Window,
        position: u64,
        due: &mut Option<LogIndex>,
    ) -> Result<(Envelope, FrameHeader), Fault> {
        let expected = *due;
        let index = expected.unwrap_or(match self.target {
            Target::Index(index) => index,
            Target::Offset(_) | Target::Time(_) => self.first_index,
        });
        let bad = |fault| Fault::Frame { index, position, fault };
        let (envelope, header) = window.head(position).map_err(bad)?;
        if envelope.segment != self.id {
            return Err(bad(FrameFault::Segment));
        }
        if let Some(expected) = expected.filter(|expected| *expected != header.index) {
            return Err(bad(FrameFault::Index { found: header.index, expected }));
        }
        // A truncated frame and its replacement have different terms. If the disk returns an old
        // sector, the old frame is valid except for its term.
        if self.term_at(header.index).is_some_and(|term| term != header.term) {
            return Err(bad(FrameFault::Term { found: header.term }));
        }
        *due = Some(header.end_index());
        Ok((envelope, header))
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        let later = self.terms.partition_point(|(_, first)| *first <= index);
        self.terms.get(later.checked_sub(1)?).map(|(term, _)| *term)
    }

    /// Whether the segment was truncated or trimmed since the plan was made.
    pub(super) fn is_stale(&self, state: &State) -> bool {
        state.generation != self.generation || state.start.first_index >= self.segment_end
    }

    /// Removes the index, so that the next open scans the segment. Errors are ignored, because
    /// reading will find the damage again.
    pub(super) fn forget_index(&self) {
        if let Err(error) = self.file.forget_index() {
            tracing::warn!(%error, "could not remove the index of a damaged segment");
        }
    }
}

impl Fault {
    pub(super) fn into_error(self, plan: &Plan) -> LogError {
        match self {
            Self::Frame { index, position, fault } => {
                LogError::Corrupt { index, segment: plan.first_index, position, fault }
            }
            Self::Io(source) => LogError::Io { action: "open a segment", source },
        }
    }
}
