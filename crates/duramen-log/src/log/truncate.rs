//! Truncates the log. The truncation is durable before new frames are written.
//!
//! The new generation and the position of the cut are synced to the metadata before the first file
//! changes. The record of the cut is removed, and this is synced, before the truncation returns. If
//! there is a crash in between, the next open finishes the truncation.

use std::sync::Arc;

use duramen_types::LogIndex;

use super::append::Active;
use super::{Journaled, Log, State, lock};
use crate::boundary::Boundary;
use crate::error::{FrameFault, LogError};
use crate::format::meta::MetaRecord;
use crate::format::segment::SEGMENT_HEAD_BYTES;
use crate::frame::FrameHeader;
use crate::limits::HEADER_CHUNK_BYTES;
use crate::report::DamagedRange;
use crate::segment::{SegmentFile, Spacing, Summary};
use crate::segment_writer::WriteKind;
use crate::sparse::SparseEntry;
use crate::window::Window;

/// The remaining part of the log.
struct Cut {
    /// The number of remaining segments.
    kept: usize,
    /// The summary of the last one, if it is truncated.
    last: Option<Summary>,
    /// The new end of the log.
    end: Boundary,
}

impl Log {
    /// Durably removes all frames after `last`, or all frames if it is `None`. A sealed segment may
    /// become active again. Does nothing if the log already ends there.
    ///
    /// # Errors
    /// [`LogError::Committed`] if this would remove committed frames, [`LogError::EndLost`], and
    /// [`LogError::Full`] if frames that remain are only in the journal. These errors have no side
    /// effects. Any other error poisons the log.
    pub fn truncate_after(&self, last: Option<LogIndex>) -> Result<(), LogError> {
        let end = last.map_or(LogIndex::ZERO, |last| last.saturating_add(1));
        let _one = lock(&self.syncing);
        let mut writer = lock(&self.writer);
        self.check_usable()?;
        let _paused = self.pause_journal(end)?;
        let Some(cut) = self.prepare_cut(end)? else { return Ok(()) };
        let mut meta = lock(&self.meta);
        let record = {
            let state = self.state();
            assert!(
                state.committed_end <= cut.end.index,
                "a truncation must keep committed frames"
            );
            MetaRecord {
                generation: state.generation + 1,
                durable_end: state.durable_end.min(end),
                committed_end: state.committed_end,
                clean: false,
                cut_end: Some(end),
                ..*meta.record()
            }
        };
        meta.store(record).map_err(self.poison("write the metadata"))?;
        writer.set_active(None);
        let mut segment_writer = lock(&self.segment_writer);
        segment_writer.shed();
        let obsolete = self.state().cut(&cut, &record);
        drop(segment_writer);
        let active =
            self.truncate_files(&cut, &obsolete).map_err(self.poison("truncate the log"))?;
        meta.store(MetaRecord { cut_end: None, ..record })
            .map_err(self.poison("write the metadata"))?;
        writer.set_active(active);
        Ok(())
    }

    /// Determines what remains. Returns `None` if there is nothing to truncate. Has no side
    /// effects.
    fn prepare_cut(&self, end: LogIndex) -> Result<Option<Cut>, LogError> {
        let (at, file, summary, index_of, unwritten) = {
            let state = self.state();
            if end >= state.end.index {
                return Ok(None);
            }
            let committed_end = state.committed_end.max(state.start.first_index);
            if end < committed_end {
                return Err(LogError::Committed { end, committed_end });
            }
            if let Some(first) = state.end_lost {
                return Err(LogError::EndLost { first });
            }
            let at = state.segments.partition_point(|one| one.summary.end.index <= end);
            let before = at.checked_sub(1).and_then(|before| state.segments.get(before));
            let whole = before.map_or(state.start.boundary(), |one| one.summary.end);
            match state.segments.get(at) {
                Some(one) if one.summary.base.index < end => {
                    let unwritten = state.unwritten_headers(one.summary.base.index, end);
                    let index_of = one.indexed.then_some(one.id);
                    (at, Arc::clone(&one.file), one.summary.clone(), index_of, unwritten)
                }
                _ => return Ok(Some(Cut { kept: at, last: None, end: whole })),
            }
        };
        let io = LogError::io("read a segment");
        let entries = match index_of {
            Some(id) => file.entries(id, summary.bytes).map_err(io)?,
            None => summary.sparse.clone(),
        };
        let spacing = self.state().options.index_interval_bytes;
        let last = shorten(&file, &summary, &entries, (end, spacing), &unwritten)?;
        Ok(Some(Cut { kept: at + 1, end: last.end, last: Some(last) }))
    }

    /// Deletes and truncates the files durably. Returns the new active segment.
    fn truncate_files(
        &self,
        cut: &Cut,
        obsolete: &[Arc<SegmentFile>],
    ) -> std::io::Result<Option<Active>> {
        for file in obsolete.iter().rev() {
            file.remove()?;
        }
        let shortened = {
            let state = self.state();
            let last = cut.kept.checked_sub(1).and_then(|last| state.segments.get(last));
            last.filter(|last| !last.sealed).map(|last| {
                (Arc::clone(&last.file), last.id, last.summary.clone(), last.written_bytes)
            })
        };
        if let Some((file, .., written_bytes)) = &shortened {
            if *written_bytes == 0 {
                // A write may have failed half-way on a full disk. The next one creates the file.
                file.remove()?;
            } else {
                file.remove_index()?;
            }
        }
        self.disk.sync_dir(&self.dir)?;
        let Some((file, id, summary, written_bytes)) = shortened else { return Ok(None) };
        if written_bytes > 0 {
            let handle = file.file()?;
            handle.set_len(written_bytes)?;
            handle.sync_data()?;
        }
        Ok(Some(Active::resume(&file, id, &summary)))
    }
}

impl State {
    /// The headers of the frames between two indexes that are only in memory.
    fn unwritten_headers(&self, first: LogIndex, end: LogIndex) -> Vec<FrameHeader> {
        let frames = self.cache.starting_at(first.max(self.written_end)).into_iter().flatten();
        frames.map(|frame| frame.header).take_while(|header| header.index < end).collect()
    }

    /// Removes the truncated frames from the state. Returns the files to delete.
    fn cut(&mut self, cut: &Cut, record: &MetaRecord) -> Vec<Arc<SegmentFile>> {
        let obsolete = self.segments.drain(cut.kept..).map(|segment| segment.file).collect();
        if let (Some(summary), Some(last)) = (&cut.last, self.segments.back_mut()) {
            last.summary = summary.clone();
            last.written_bytes = last.written_bytes.min(summary.bytes);
            last.sealed = false;
            last.indexed = false;
        }
        let end = cut.end.index;
        self.settled_end = self.settled_end.min(end);
        if let Some(last) = self.segments.back().filter(|last| !last.sealed) {
            self.settled_end = self.settled_end.min(last.summary.base.index);
        }
        // A segment that accepts frames again keeps its unused space.
        let segments = &self.segments;
        self.unwritten.retain(|write| match &write.kind {
            WriteKind::Frame(frame) => frame.header.index < end,
            WriteKind::Fit { .. } => {
                segments.iter().any(|one| one.sealed && Arc::ptr_eq(&one.file, &write.file))
            }
        });
        self.end = cut.end;
        self.generation = record.generation;
        self.durable_end = record.durable_end;
        self.journaled = Journaled::default();
        self.written_end = self.written_end.min(end);
        self.cache.cut(end);
        self.fit_memory();
        self.damaged.retain(|range| range.first < end);
        for range in &mut self.damaged {
            *range = DamagedRange { last: range.last.min(end.saturating_sub(1)), ..*range };
        }
        obsolete
    }
}

/// Computes the summary of a segment's frames before `end`. The last of them may be unwritten.
fn shorten(
    file: &SegmentFile,
    summary: &Summary,
    entries: &[SparseEntry],
    (end, spacing_bytes): (LogIndex, u64),
    unwritten: &[FrameHeader],
) -> Result<Summary, LogError> {
    let kept = entries.partition_point(|entry| entry.index < end);
    let Some((last, before)) = entries.get(..kept).and_then(<[SparseEntry]>::split_last) else {
        // The first frame always has an entry, unless its header is too damaged to rebuild one.
        let (index, position) = (summary.base.index, SEGMENT_HEAD_BYTES as u64);
        return Err(LogError::Corrupt {
            index,
            segment: index,
            position,
            fault: FrameFault::HeaderChecksum,
        });
    };
    let terms = summary.terms.iter().copied().filter(|(_, index)| *index < last.index).collect();
    let mut short = Summary {
        bytes: last.position,
        max_timestamp: last.max_before,
        terms,
        sparse: before.to_vec(),
        ..summary.clone()
    };
    short.end.index = last.index;
    let mut spacing = Spacing { bytes: spacing_bytes, force_entry: true };
    let written_end = unwritten.first().map_or(end, |header| header.index);
    if short.end.index < written_end {
        let handle = file.file().map_err(LogError::io("open a segment"))?;
        let mut window = Window::of_file(handle, summary.bytes, HEADER_CHUNK_BYTES);
        while short.end.index < written_end {
            let (index, position) = (short.end.index, short.bytes);
            let corrupt =
                |fault| LogError::Corrupt { index, segment: summary.base.index, position, fault };
            let (_, header) = window.head(position).map_err(corrupt)?;
            if header.index != index {
                let (found, expected) = (header.index, index);
                return Err(corrupt(FrameFault::Index { found, expected }));
            }
            short.push(&header, position, spacing);
            spacing.force_entry = false;
        }
    }
    for header in unwritten {
        if header.index >= short.end.index {
            short.push(header, short.bytes, spacing);
            spacing.force_entry = false;
        }
    }
    // The removed frames are not read. A figure that is too high only lets retention keep more.
    short.internal_bytes = summary.internal_bytes.min(short.bytes);
    Ok(short)
}
