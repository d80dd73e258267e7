//! Verifies a log directory without opening it: checks every frame, checksum and chain hash.

use std::io;
use std::path::Path;
use std::sync::Arc;

use duramen_env::{Disk, OpenMode};
use duramen_types::{ErrorKind, LogIndex, Offset};

use crate::boundary::Boundary;
use crate::error::{FrameFault, OpenError};
use crate::frame::FrameHeader;
use crate::journal::Journal;
use crate::limits::{INDEX_INTERVAL_BYTES, INFLIGHT_BYTES_MAX};
use crate::meta;
use crate::options::LogIdentity;
use crate::scan::{BadSpot, ScanFrom, ScanOutcome, ScanRequest, scan};
use crate::segment::{log_name, parse_name};
use crate::start;

/// The error for a directory or file that could not be read at all.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The log's metadata is missing or damaged.
    #[error("the log cannot be opened")]
    Open(#[from] OpenError),
    /// A system call failed.
    #[error("could not {action}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

impl VerifyError {
    /// How the caller should react.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Open(error) => error.kind(),
            Self::Io { .. } => ErrorKind::Fatal,
        }
    }
}

/// The kind of an invalid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemClass {
    /// A torn write behind all frames that are known to be synced. The next open truncates it.
    Torn,
    /// A synced frame that is lost.
    Corrupt,
}

/// An invalid position in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The name of the segment file, or of the journal.
    pub file: String,
    /// The position in the file, in bytes.
    pub position: u64,
    /// The expected log index.
    pub index: LogIndex,
    /// The next existing index; `None` if there is none.
    pub next: Option<LogIndex>,
    /// The fault.
    pub fault: FrameFault,
    /// Whether it is torn or corrupt.
    pub class: ProblemClass,
}

/// The result of a verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyReport {
    /// The identity of the log.
    pub identity: LogIdentity,
    /// The log start.
    pub start_index: LogIndex,
    /// The log start offset.
    pub start_offset: Offset,
    /// The log end index, exclusive.
    pub end_index: LogIndex,
    /// The log end offset.
    pub end_offset: Offset,
    /// The chain hash of the last frame.
    pub chain: u64,
    /// The end of the frames that are known to be synced, exclusive.
    pub durable_end: LogIndex,
    /// The number of segment files.
    pub segments: usize,
    /// The number of valid frames, including those below the log start.
    pub frames: u64,
    /// The total size of these frames, in bytes.
    pub bytes: u64,
    /// Invalid positions, in order.
    pub problems: Vec<Problem>,
}

/// A valid frame that verification or a dump passes to its callback.
#[derive(Clone, Copy, Debug)]
pub struct FrameSight<'a> {
    /// The first index of its segment; its own index if it is in the journal.
    pub segment: LogIndex,
    /// The position in the segment file, in bytes.
    pub position: u64,
    /// Its header.
    pub header: &'a FrameHeader,
    /// The payload. Its checksum was verified.
    pub payload: &'a [u8],
}

/// Reads every segment of a log and passes every valid frame to `on_frame`. Writes nothing. The log
/// must not be open. [`JournalContent::verify`](crate::JournalContent::verify) also passes the frames
/// that are only in the journal.
///
/// # Errors
/// [`VerifyError`] if there is no readable log. Invalid frames are in the report.
pub fn verify_dir(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    on_frame: &mut dyn FnMut(FrameSight<'_>),
) -> Result<VerifyReport, VerifyError> {
    verify_with(disk, dir, on_frame, &|_| None)
}

/// The generation and the frames that a journal has for a log.
type InJournal<'a> = Option<(u64, Vec<FrameSight<'a>>)>;

/// Like [`verify_dir`], and continues with the frames of a journal.
pub(crate) fn verify_with<'a>(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    on_frame: &mut dyn FnMut(FrameSight<'_>),
    journal: &dyn Fn(LogIdentity) -> InJournal<'a>,
) -> Result<VerifyReport, VerifyError> {
    if !disk.exists(&meta::path(dir)).map_err(io_error("look for the log"))? {
        return Err(OpenError::Missing.into());
    }
    let record = meta::peek(disk.as_ref(), dir)?;
    let file = start::load(disk.as_ref(), dir, record.identity)?;
    // The frames of an interrupted import have other names until the next open.
    let synced_end = if file.import { file.start.first_index } else { file.replay_index() };
    let start = file.start;
    let mut walk = Walk {
        disk,
        dir,
        before: start.boundary(),
        generation: record.generation,
        durable_end: record.durable_end.max(synced_end),
        seen: Vec::new(),
        frames: 0,
        bytes: 0,
    };
    let entries = disk.list(dir).map_err(io_error("list the log"))?;
    let firsts: Vec<LogIndex> =
        entries.iter().filter_map(|entry| parse_name(&entry.name, ".log")).collect();
    for (at, first) in firsts.iter().enumerate() {
        walk.segment(*first, firsts.get(at + 1).copied(), on_frame)?;
    }
    let start_boundary = start.boundary();
    let mut problems = walk.problems(start_boundary.index);
    // An interrupted reset begins the next generation.
    let generation = record.generation + u64::from(file.reset);
    if let Some((found, frames)) = journal(record.identity).filter(|it| it.0 >= generation) {
        problems.extend(walk.journal(found, &frames, on_frame));
    }
    Ok(VerifyReport {
        identity: record.identity,
        start_index: start_boundary.index,
        start_offset: start_boundary.offset,
        end_index: walk.before.index,
        end_offset: walk.before.offset,
        chain: walk.before.chain,
        durable_end: walk.durable_end,
        segments: firsts.len(),
        frames: walk.frames,
        bytes: walk.bytes,
        problems,
    })
}

/// A running verification.
struct Walk<'a> {
    disk: &'a Arc<dyn Disk>,
    dir: &'a Path,
    before: Boundary,
    generation: u64,
    durable_end: LogIndex,
    /// Invalid frames, with their segment and the number of bytes behind them in it.
    seen: Vec<(LogIndex, BadSpot, u64)>,
    frames: u64,
    bytes: u64,
}

impl Walk<'_> {
    fn segment(
        &mut self,
        first: LogIndex,
        next: Option<LogIndex>,
        on_frame: &mut dyn FnMut(FrameSight<'_>),
    ) -> Result<(), VerifyError> {
        let path = self.dir.join(log_name(first));
        let file = self.disk.open(&path, OpenMode::Read).map_err(io_error("open a segment"))?;
        let bytes = file.len().map_err(io_error("read a segment"))?;
        let base = (self.before.index == first).then_some(self.before);
        let request = ScanRequest {
            file,
            bytes,
            end_index: next,
            from: base.map(ScanFrom::Base),
            generation: self.generation,
            spacing_bytes: INDEX_INTERVAL_BYTES,
        };
        let mut counted = (0, 0);
        let outcome = scan(request, &mut |header, position, payload| {
            counted.0 += 1;
            counted.1 += header.frame_bytes();
            on_frame(FrameSight { segment: first, position, header, payload });
        });
        self.frames += counted.0;
        self.bytes += counted.1;
        self.durable_end = self.durable_end.max(outcome.durable_end);
        self.note(first, &outcome);
        Ok(())
    }

    /// Continues with the frames of a journal. Returns the first that does not continue the log.
    fn journal(
        &mut self,
        generation: u64,
        frames: &[FrameSight<'_>],
        on_frame: &mut dyn FnMut(FrameSight<'_>),
    ) -> Option<Problem> {
        let end = self.before.index;
        // The scan has continued behind the frames that a power cut has torn.
        let holes: Vec<_> =
            self.seen.iter().filter_map(|(_, it, _)| Some(it.index..it.next?)).collect();
        let is_missing = |at: LogIndex| at >= end || holes.iter().any(|hole| hole.contains(&at));
        for frame in frames.iter().filter(|frame| is_missing(frame.header.index)) {
            let followed = match generation == self.generation {
                true if frame.header.index < end => Ok(self.before),
                true => self.before.follow(frame.header),
                false => Err(FrameFault::Generation { found: generation }),
            };
            match followed {
                Ok(after) => self.before = after,
                Err(fault) => {
                    let (file, position) = (Journal::FILE.to_owned(), frame.position);
                    let (index, class) = (self.before.index, ProblemClass::Corrupt);
                    return Some(Problem { file, position, index, next: None, fault, class });
                }
            }
            self.frames += 1;
            self.bytes += frame.header.frame_bytes();
            self.durable_end = self.durable_end.max(self.before.index);
            on_frame(*frame);
        }
        None
    }

    fn note(&mut self, first: LogIndex, outcome: &ScanOutcome) {
        let found = outcome.summary.base.index;
        if !outcome.summary.is_empty() && found > self.before.index {
            let open = self.seen.last_mut().filter(|(_, spot, _)| spot.next.is_none());
            match open {
                Some((_, spot, _)) => spot.next = Some(found),
                None => self.push_gap(first, found),
            }
        }
        if let Some(fault) = outcome.head_fault.filter(|_| !outcome.summary.is_empty()) {
            let spot =
                BadSpot { index: first, next: Some(first), position: 0, fault, is_damage: false };
            self.seen.push((first, spot, 0));
        }
        for spot in &outcome.bad_spots {
            let beyond = outcome.nonzero_end.saturating_sub(spot.position);
            self.seen.push((first, *spot, beyond));
        }
        if !outcome.summary.is_empty() {
            self.before = outcome.summary.end;
        }
    }

    fn push_gap(&mut self, first: LogIndex, found: LogIndex) {
        let spot = BadSpot {
            index: self.before.index,
            next: Some(found),
            position: 0,
            fault: FrameFault::Missing,
            is_damage: false,
        };
        self.seen.push((first, spot, 0));
    }

    /// The invalid positions at or above the log start, and frames missing at the end.
    fn problems(&self, start: LogIndex) -> Vec<Problem> {
        let seen = self.seen.iter().filter(|(_, spot, _)| {
            spot.index >= start || spot.next.is_none_or(|next| next > start)
        });
        let mut problems: Vec<Problem> = seen
            .map(|(first, spot, beyond)| {
                let torn = !spot.is_damage
                    && spot.index >= self.durable_end
                    && *beyond <= INFLIGHT_BYTES_MAX;
                let class = if torn { ProblemClass::Torn } else { ProblemClass::Corrupt };
                problem(*first, spot, class)
            })
            .collect();
        let open = self.seen.last().is_some_and(|(_, spot, _)| spot.next.is_none());
        if self.before.index < self.durable_end && !open {
            let spot = BadSpot {
                index: self.before.index,
                next: None,
                position: 0,
                fault: FrameFault::Missing,
                is_damage: false,
            };
            problems.push(problem(self.before.index, &spot, ProblemClass::Corrupt));
        }
        problems
    }
}

fn problem(first: LogIndex, spot: &BadSpot, class: ProblemClass) -> Problem {
    let BadSpot { index, next, position, fault, .. } = *spot;
    Problem { file: log_name(first), position, index, next, fault, class }
}

/// Passes every valid frame of one segment file to `on_frame`, whichever log it belongs to. Returns
/// the index, position and fault of every invalid frame.
///
/// # Errors
/// [`VerifyError::Io`] if the file cannot be opened.
pub fn dump_file(
    disk: &Arc<dyn Disk>,
    path: &Path,
    on_frame: &mut dyn FnMut(FrameSight<'_>),
) -> Result<Vec<(LogIndex, u64, FrameFault)>, VerifyError> {
    let file = disk.open(path, OpenMode::Read).map_err(io_error("open the segment"))?;
    let bytes = file.len().map_err(io_error("read the segment"))?;
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let segment = parse_name(name, ".log").unwrap_or_default();
    let request = ScanRequest {
        file,
        bytes,
        end_index: None,
        from: None,
        generation: u64::MAX,
        spacing_bytes: INDEX_INTERVAL_BYTES,
    };
    let outcome = scan(request, &mut |header, position, payload| {
        on_frame(FrameSight { segment, position, header, payload });
    });
    Ok(outcome.bad_spots.iter().map(|spot| (spot.index, spot.position, spot.fault)).collect())
}

fn io_error(action: &'static str) -> impl FnOnce(io::Error) -> VerifyError {
    move |source| VerifyError::Io { action, source }
}
