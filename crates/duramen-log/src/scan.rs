//! Scans a segment file and finds invalid frames, for recovery and verification.
//!
//! A scan only reports where frames are invalid and which frames valid ones declare to be durable.
//! Whether an invalid frame is a torn write or corruption depends on the whole log.

use std::sync::Arc;

use duramen_env::DiskFile;
use duramen_types::LogIndex;

use crate::boundary::Boundary;
use crate::error::FrameFault;
use crate::format::frame::{FRAME_ALIGN, FRAME_MAGIC};
use crate::format::segment::{self, SEGMENT_HEAD_BYTES, SegmentHead};
use crate::frame::FrameHeader;
use crate::limits::{ATOMIC_BYTES, FRAME_OVERHEAD_BYTES, SCAN_CHUNK_BYTES};
use crate::segment::{Spacing, Summary};
use crate::segment_id::SegmentId;
use crate::window::Window;

/// The arguments of a scan.
#[derive(Debug)]
pub(crate) struct ScanRequest {
    /// The file.
    pub(crate) file: Arc<dyn DiskFile>,
    /// The number of bytes to scan.
    pub(crate) bytes: u64,
    /// The frames must end before this index, at which the next segment starts.
    pub(crate) end_index: Option<LogIndex>,
    /// Where to start. `None` = at the first frame of a segment whose predecessor is unknown.
    pub(crate) from: Option<ScanFrom>,
    /// The log's truncation generation. No frame can have a higher one.
    pub(crate) generation: u64,
    /// The minimum distance between sparse entries, in bytes.
    pub(crate) spacing_bytes: u64,
}

/// The known part of the log before the first frame to scan.
#[derive(Clone, Debug)]
pub(crate) enum ScanFrom {
    /// The boundary before the segment.
    Base(Boundary),
    /// A part of the segment that needs no scan, and the segment's id.
    Known(Summary, SegmentId),
}

/// A position without the expected frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadSpot {
    /// The expected index.
    pub(crate) index: LogIndex,
    /// The next index with a valid frame or at least a valid header; `None` if there is none.
    pub(crate) next: Option<LogIndex>,
    /// The expected position of the frame, in bytes.
    pub(crate) position: u64,
    /// The fault.
    pub(crate) fault: FrameFault,
    /// Whether it cannot be a torn write, because the disk could not read it or all of its sectors
    /// were written.
    pub(crate) is_damage: bool,
}

/// The result of a scan.
#[derive(Debug)]
pub(crate) struct ScanOutcome {
    /// All frames with valid headers, even if their payload is invalid.
    pub(crate) summary: Summary,
    /// The segment's id, from its head or from its first valid frame.
    pub(crate) id: Option<SegmentId>,
    /// The fault in the segment's head, if any.
    pub(crate) head_fault: Option<FrameFault>,
    /// Invalid frames, in order of position.
    pub(crate) bad_spots: Vec<BadSpot>,
    /// The highest durable end in a frame of the current generation.
    pub(crate) durable_end: LogIndex,
    /// The index after the last valid frame of the current generation.
    pub(crate) current_end: LogIndex,
    /// The end of the nonzero data. Only set if there is an invalid frame.
    pub(crate) nonzero_end: u64,
    /// Whether a compacted frame was found.
    pub(crate) compacted: bool,
}

/// A callback for each valid frame, with its header, position and payload.
pub(crate) type Visit<'a> = dyn FnMut(&FrameHeader, u64, &[u8]) + 'a;

/// Scans a segment.
pub(crate) fn scan(request: ScanRequest, visit: &mut Visit<'_>) -> ScanOutcome {
    let mut window = Window::lenient(request.file, request.bytes, SCAN_CHUNK_BYTES);
    let head = window.view(0, SEGMENT_HEAD_BYTES).and_then(segment::decode);
    let (summary, id, adopt) = begin(request.from, head);
    let scanner = Scanner {
        window,
        end_index: request.end_index,
        generation: request.generation,
        generation_before: 0,
        spacing: Spacing { bytes: request.spacing_bytes, force_entry: false },
        adopt,
        foreign: None,
        base_known: !adopt,
        position: summary.bytes,
        outcome: ScanOutcome {
            summary,
            id,
            head_fault: head.err(),
            bad_spots: Vec::new(),
            durable_end: LogIndex::ZERO,
            current_end: LogIndex::ZERO,
            nonzero_end: 0,
            compacted: false,
        },
    };
    scanner.run(visit)
}

/// Returns what is known before the first frame. The flag is set if the first frame must be
/// accepted without its predecessor.
fn begin(
    from: Option<ScanFrom>,
    head: Result<SegmentHead, FrameFault>,
) -> (Summary, Option<SegmentId>, bool) {
    let id = head.map(|head| head.id).ok();
    match (from, head) {
        (Some(ScanFrom::Known(summary, id)), _) => (summary, Some(id), false),
        (Some(ScanFrom::Base(base)), _) => (Summary::new(base), id, false),
        (None, Ok(head)) => (Summary::new(head.base), id, false),
        (None, Err(_)) => (Summary::new(Boundary::ORIGIN), id, true),
    }
}

struct Scanner {
    window: Window,
    end_index: Option<LogIndex>,
    generation: u64,
    generation_before: u64,
    spacing: Spacing,
    /// Whether to accept the next frame without a check, because its predecessor is damaged.
    adopt: bool,
    /// The end of a series of valid frames that do not continue the log.
    foreign: Option<Boundary>,
    /// Whether the boundary before the segment is known.
    base_known: bool,
    position: u64,
    outcome: ScanOutcome,
}

impl Scanner {
    fn run(mut self, visit: &mut Visit<'_>) -> ScanOutcome {
        while !self.is_complete() {
            match self.step(visit) {
                Ok(()) => {}
                Err((fault, header)) => {
                    if !self.pass(fault, header) {
                        break;
                    }
                }
            }
        }
        self.outcome
    }

    fn due(&self) -> LogIndex {
        self.outcome.summary.end.index
    }

    fn is_complete(&self) -> bool {
        !self.adopt && self.end_index.is_some_and(|end| self.due() >= end)
    }

    /// Reads the frame at the current position. If only the payload is invalid, the error contains
    /// the header.
    fn step(&mut self, visit: &mut Visit<'_>) -> Result<(), (FrameFault, Option<FrameHeader>)> {
        let header = self.header_at(self.position).map_err(|fault| (fault, None))?;
        if !self.adopt
            && let Err(fault) = self.outcome.summary.end.follow(&header)
        {
            // The frame is valid but belongs to another history, and so do the frames behind it.
            self.foreign = Some(Boundary::after(&header));
            return Err((fault, None));
        }
        let payload = self.window.payload(self.position, &header);
        if payload == Err(FrameFault::Short) {
            // The frame ends beyond the file, so nothing follows it.
            return Err((FrameFault::Short, None));
        }
        if self.adopt {
            self.adopt(&header);
        }
        match payload {
            Ok(payload) => visit(&header, self.position, &payload),
            Err(fault) => return Err((fault, Some(header))),
        }
        self.take(&header);
        Ok(())
    }

    fn take(&mut self, header: &FrameHeader) {
        self.outcome.summary.push(header, self.position, self.spacing);
        self.outcome.compacted |= header.compacted.is_some() || header.is_gap();
        self.spacing.force_entry = false;
        self.position += header.frame_bytes();
    }

    /// Starts the segment's history at a frame whose predecessors are unknown.
    fn adopt(&mut self, header: &FrameHeader) {
        self.adopt = false;
        let end = Boundary {
            index: header.index,
            offset: header.base_offset,
            term: None,
            chain: 0,
            append_time: header.append_time,
        };
        self.outcome.summary.end = end;
        if !self.base_known {
            self.base_known = true;
            self.outcome.summary.base = end;
        }
    }

    /// Reads a valid header of this segment. Its durable end is used even if the frame does not
    /// continue the log.
    fn header_at(&mut self, position: u64) -> Result<FrameHeader, FrameFault> {
        let (envelope, header) = self.window.head(position)?;
        if *self.outcome.id.get_or_insert(envelope.segment) != envelope.segment {
            return Err(FrameFault::Segment);
        }
        let found = envelope.generation;
        if found > self.generation || found < self.generation_before {
            return Err(FrameFault::Generation { found });
        }
        self.generation_before = found;
        if found == self.generation {
            self.outcome.durable_end = self.outcome.durable_end.max(envelope.durable_end);
            self.outcome.current_end = self.outcome.current_end.max(header.end_index());
        }
        Ok(header)
    }

    /// Records an invalid frame and moves to the next valid header. Returns `false` if there is
    /// none.
    fn pass(&mut self, fault: FrameFault, header: Option<FrameHeader>) -> bool {
        let (index, position) = (self.due(), self.position);
        // Compute this once: from a later position, fewer bytes would be seen.
        if self.outcome.nonzero_end == 0 {
            self.outcome.nonzero_end =
                self.window.nonzero_end(position).unwrap_or(self.window.limit());
        }
        let end = self.outcome.nonzero_end;
        let is_damage = self.is_written(position, fault, header.as_ref());
        let spot = BadSpot { index, next: None, position, fault, is_damage };
        if let Some(header) = header {
            let next = Some(header.end_index());
            let until = position + header.frame_bytes();
            self.note(BadSpot { next, ..spot }, until);
            self.take(&header);
            self.spacing.force_entry = true;
            return true;
        }
        if position >= end {
            let limit = self.window.limit();
            if self.window.is_unreadable(&(position..limit)) {
                let fault = FrameFault::Unreadable;
                self.note(BadSpot { fault, is_damage: true, ..spot }, limit);
            }
            return false;
        }
        // A frame that was accepted without a check and is invalid anyway would fail again.
        let from = if self.adopt { position + FRAME_ALIGN } else { position };
        let next = self.find_header(from, end, index);
        let until = next.map_or(self.window.limit(), |(at, _)| at);
        let next_index = next.map(|(_, header)| header.index);
        self.note(BadSpot { next: next_index, ..spot }, until);
        let Some((at, _)) = next else { return false };
        self.position = at;
        self.adopt = true;
        self.spacing.force_entry = true;
        true
    }

    /// Whether a frame with a wrong checksum was written completely, so that it was damaged later.
    /// Unused space in a segment is zero, and a sector is written atomically. If the last byte of
    /// the frame in every sector is nonzero, no part is missing.
    fn is_written(
        &mut self,
        position: u64,
        fault: FrameFault,
        header: Option<&FrameHeader>,
    ) -> bool {
        if !matches!(
            fault,
            FrameFault::Magic | FrameFault::HeaderChecksum | FrameFault::PayloadChecksum
        ) {
            return false;
        }
        let len = header.map_or(0, |header| u64::from(header.stored().len));
        let end = position.saturating_add(FRAME_OVERHEAD_BYTES as u64).saturating_add(len);
        let mut at = position;
        while at < end {
            let sector_end = (at / ATOMIC_BYTES as u64 + 1) * ATOMIC_BYTES as u64;
            let part = usize::try_from(sector_end.min(end) - at).unwrap_or(0);
            if !self.window.view(at, part).is_ok_and(|bytes| bytes.last() != Some(&0)) {
                return false;
            }
            at = sector_end;
        }
        true
    }

    fn note(&mut self, mut spot: BadSpot, until: u64) {
        if self.window.is_unreadable(&(spot.position..until)) {
            spot.is_damage = true;
            spot.fault = FrameFault::Unreadable;
        }
        // Without a known predecessor, the expected index is unknown, too.
        if !self.adopt {
            self.outcome.bad_spots.push(spot);
        }
    }

    /// Whether a frame continues the series of frames from another history. If so, the series is
    /// extended.
    fn is_foreign(&mut self, header: &FrameHeader) -> bool {
        let next = self.foreign.and_then(|end| end.follow(header).ok());
        self.foreign = next.or(self.foreign);
        next.is_some()
    }

    /// Finds the first valid header in a range with an index after `index` whose frame ends within
    /// the file.
    fn find_header(&mut self, from: u64, to: u64, index: LogIndex) -> Option<(u64, FrameHeader)> {
        let mut at = from;
        while at < to {
            let is_magic = self.window.view(at, FRAME_MAGIC.len()) == Ok(&FRAME_MAGIC);
            if is_magic
                && let Ok(header) = self.header_at(at)
                && !self.is_foreign(&header)
                && payload_end(at, &header) <= self.window.limit()
                && (header.index > index || self.adopt)
                && self.end_index.is_none_or(|end| header.index < end)
            {
                return Some((at, header));
            }
            at += FRAME_ALIGN;
        }
        None
    }
}

/// The end of a frame's payload, without padding.
fn payload_end(position: u64, header: &FrameHeader) -> u64 {
    let len = FRAME_OVERHEAD_BYTES as u64 + u64::from(header.stored().len);
    position.saturating_add(len)
}
