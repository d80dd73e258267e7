//! The log of one replica, with the state that appends, reads and syncs share.

mod append;
mod cached;
mod import;
mod journaled;
mod new_segment;
mod open;
mod plan;
mod read;
mod rewrite;
mod runs;
mod sync;
mod trim;
mod truncate;
mod usage;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use duramen_env::panics::poisoned;
use duramen_env::{Disk, Random};
use duramen_types::{LogIndex, Offset, Term, Timestamp};

pub use self::import::Import;
use self::journaled::Journaled;
pub(crate) use self::journaled::{Mark, Refusal};
pub use self::rewrite::{Fate, Rewrite};
pub use self::runs::{Run, Runs};
use self::usage::Usage;
use crate::boundary::Boundary;
use crate::error::LogError;
use crate::meta::MetaFile;
use crate::options::{LogIdentity, LogOptions};
use crate::report::DamagedRange;
use crate::segment::{Segment, SegmentFile, SegmentInfo};
use crate::segment_writer::{PendingWrite, SegmentWriter};
use crate::start::LogStart;
use crate::tail::TailCache;

/// The log of one replica. One thread may append at a time. Any number of threads may read or sync.
///
/// Dropping it without [`Log::close`] is like a crash: synced frames are not lost.
///
/// Locks are acquired in this order: `syncing`, `writer`, `meta`, `segment_writer`, `state`.
/// Readers only use `state`. There is no I/O while `state` is locked.
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    random: Arc<dyn Random>,
    dir: PathBuf,
    identity: LogIdentity,
    /// Held during a sync, truncation, trim, reset or close.
    syncing: Mutex<()>,
    writer: Mutex<append::Writer>,
    meta: Mutex<MetaFile>,
    segment_writer: Mutex<SegmentWriter>,
    state: Mutex<State>,
    poisoned: AtomicBool,
    on_failure: OnceLock<FailureHook>,
    closed: AtomicBool,
}

struct FailureHook(Box<dyn Fn(&LogError) + Send + Sync>);

impl std::fmt::Debug for FailureHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FailureHook")
    }
}

/// The state that readers see.
///
/// Invariants: `start.first_index <= durable_end <= end.index`, and the same for `committed_end`.
/// `durable_end <= written_end <= end.index`, and the cache contains all frames from `written_end`
/// on. The segments are contiguous except for damaged ranges, and only the last one may be
/// unsealed.
#[derive(Debug)]
struct State {
    options: LogOptions,
    start: LogStart,
    /// The replay start, if it is after the log start.
    replay: Option<LogStart>,
    segments: VecDeque<Segment>,
    end: Boundary,
    cache: TailCache,
    usage: Usage,
    /// The end of the frames that are synced in their segments.
    durable_end: LogIndex,
    journaled: Journaled,
    /// Whether nothing was appended since [`Log::shed`].
    is_shed: bool,
    committed_end: LogIndex,
    /// Pending file operations, in order.
    unwritten: Vec<PendingWrite>,
    /// Frames from this index on may not be in their files yet.
    written_end: LogIndex,
    /// Incremented by every truncation and reset, so that readers can detect a concurrent one.
    generation: u64,
    damaged: Vec<DamagedRange>,
    end_lost: Option<LogIndex>,
    /// The first index after the settled segments. These are sealed and durable, and their indexes
    /// are written, so a sync can skip them.
    settled_end: LogIndex,
    /// Numbers the writes, to see whether a segment was written while it was synced.
    writes: u64,
    appended_bytes: u64,
    synced_bytes: u64,
    /// Whether files were created in the directory since its last sync.
    names_dirty: bool,
    /// Files of trimmed segments that have not been deleted yet.
    garbage: Vec<Arc<SegmentFile>>,
}

impl State {
    fn replay_start(&self) -> &LogStart {
        self.replay.as_ref().unwrap_or(&self.start)
    }

    /// Returns the position in `segments` of the segment that contains an index.
    fn segment_at(&self, index: LogIndex) -> Option<usize> {
        let at = self.segments.partition_point(|segment| segment.summary.end.index <= index);
        let segment = self.segments.get(at)?;
        (segment.summary.base.index <= index).then_some(at)
    }

    fn out_of_range(&self, index: LogIndex) -> LogError {
        LogError::OutOfRange { index, start: self.start.first_index, end: self.end.index }
    }
}

impl Log {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Poisons the log after a failed write or sync.
    fn poison(&self, action: &'static str) -> impl FnOnce(io::Error) -> LogError {
        move |source| {
            self.poisoned.store(true, Ordering::Release);
            tracing::error!(dir = %self.dir.display(), error = %source, "could not {action}");
            let hook = self.on_failure.get().filter(|_| !crate::error::is_full(&source));
            let error = LogError::Io { action, source };
            hook.inspect(|FailureHook(hook)| hook(&error));
            error
        }
    }

    /// Sets the function to call when a write or sync fails for another reason than a full disk,
    /// whichever caller gets the error. It must not use the log. Only the first one counts.
    pub fn on_failure(&self, hook: impl Fn(&LogError) + Send + Sync + 'static) {
        self.on_failure.get_or_init(|| FailureHook(Box::new(hook)));
    }

    /// Whether the log is open and has had no fatal failure.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.check_usable().is_ok()
    }

    fn check_usable(&self) -> Result<(), LogError> {
        if self.poisoned.load(Ordering::Acquire) {
            return Err(LogError::Poisoned);
        }
        if self.closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        Ok(())
    }

    /// The log's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The identity of the log.
    #[must_use]
    pub fn identity(&self) -> LogIdentity {
        self.identity
    }

    /// The log end index, exclusive.
    #[must_use]
    pub fn end_index(&self) -> LogIndex {
        self.state().end.index
    }

    /// The log end offset, exclusive.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.state().end.offset
    }

    /// The term and index of the last frame, even if it was trimmed; `None` if there never was one.
    #[must_use]
    pub fn last(&self) -> Option<(Term, LogIndex)> {
        let end = self.state().end;
        Some((end.term?, end.index.prev()?))
    }

    /// The append time of the last frame, even if it was trimmed; [`Timestamp::MIN`] if there never
    /// was one.
    #[must_use]
    pub fn last_append_time(&self) -> Timestamp {
        self.state().end.append_time
    }

    /// The chain hash of the last frame. Logs with the same last index and chain hash have the same
    /// history.
    #[must_use]
    pub fn chain_at_end(&self) -> u64 {
        self.state().end.chain
    }

    /// The log start. It has the caller's state, unless the replay start is later.
    #[must_use]
    pub fn start(&self) -> LogStart {
        self.state().start.clone()
    }

    /// The position from which every entry has its own frame, with the caller's state there. This is
    /// the log start, unless [`Log::trim_keeping`] or an [`Import`] has set a later one.
    #[must_use]
    pub fn replay_start(&self) -> LogStart {
        self.state().replay_start().clone()
    }

    /// The last index that is durable in a segment or in the journal. Trimmed frames count as
    /// durable.
    #[must_use]
    pub fn durable_index(&self) -> Option<LogIndex> {
        let state = self.state();
        state.durable_end.max(state.journaled.durable_end).prev()
    }

    /// The last index known to be committed, from [`Log::set_committed`] or from the metadata.
    #[must_use]
    pub fn committed_index(&self) -> Option<LogIndex> {
        self.state().committed_end.prev()
    }

    /// Marks all frames up to this index as committed. They can no longer be truncated, and
    /// completely committed sealed segments may be mapped. The committed index is limited to the
    /// log end and never decreases.
    pub fn set_committed(&self, index: LogIndex) {
        let mut state = self.state();
        let end = index.saturating_add(1).min(state.end.index);
        state.committed_end = state.committed_end.max(end);
    }

    /// The number of appended bytes that are not synced in their segments.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.state().unsynced_bytes()
    }

    /// Whether any synced frames are known to be damaged or lost.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let state = self.state();
        !state.damaged.is_empty() || state.end_lost.is_some()
    }

    /// The damaged ranges that were found by opening or reading the log, in no particular order.
    #[must_use]
    pub fn damaged(&self) -> Vec<DamagedRange> {
        self.state().damaged.clone()
    }

    /// The first index of each term in the log, in order.
    #[must_use]
    pub fn terms(&self) -> Vec<(Term, LogIndex)> {
        let state = self.state();
        let first = state.start.first_index;
        let mut terms: Vec<(Term, LogIndex)> = Vec::new();
        for (term, index) in state.segments.iter().flat_map(|segment| &segment.summary.terms) {
            match terms.last_mut() {
                Some((last, _)) if last == term => {}
                // The previous term ends before the log start.
                Some(last) if *index <= first => *last = (*term, first),
                _ => terms.push((*term, (*index).max(first))),
            }
        }
        if state.end.index == first { Vec::new() } else { terms }
    }

    /// The segments, in order, without trimmed ones. The first one may start before the log start.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.state().segments.iter().map(Segment::info).collect()
    }

    /// Estimates the bytes of the frames from an index on, without reading a file.
    #[must_use]
    pub fn bytes_from(&self, next: LogIndex) -> u64 {
        self.state().segments.iter().map(|segment| segment.bytes_from(next)).sum()
    }

    /// The current settings.
    #[must_use]
    pub fn options(&self) -> LogOptions {
        self.state().options
    }

    /// Changes the settings for future appends.
    pub fn set_options(&self, options: LogOptions) {
        let mut state = self.state();
        let written_end = state.written_end;
        state.cache.set_bytes_max(options.tail_cache_bytes, written_end);
        state.options = options;
        state.fit_memory();
    }

    /// Limits how many bytes of its latest frames the log may keep in memory, if that is less than
    /// its options allow. This is for processes with many logs. The newest frame is kept until
    /// [`age_tail`](Self::age_tail) was called twice, even if it exceeds the limit.
    pub fn share_tail(&self, bytes: u64) {
        let mut state = self.state();
        let written_end = state.written_end;
        state.cache.set_bytes_share(bytes, written_end);
        state.fit_memory();
    }

    /// Ages the tail cache; call it periodically. After two calls, the newest frame may be evicted.
    pub fn age_tail(&self) {
        let mut state = self.state();
        let written_end = state.written_end;
        state.cache.age(written_end);
        state.fit_memory();
    }

    /// Tells the log that its replicas no longer need the frames before an index. They leave the
    /// memory once they are written, unless records were read recently.
    pub fn release_tail(&self, end: LogIndex) {
        let mut state = self.state();
        let end = end.min(state.written_end);
        state.cache.release(end);
        state.fit_memory();
    }

    /// Frees everything that only improves performance: cached frames, open files, mappings and
    /// buffers. Call this when a log becomes idle.
    pub fn shed(&self) {
        let _writer = lock(&self.writer);
        self.state().is_shed = true;
        // Waiting for a write would block appends. If `sync_journaled` writes, it sheds afterwards.
        let Ok(mut segment_writer) = self.segment_writer.try_lock() else { return };
        segment_writer.shed();
        let mut state = self.state();
        if state.unwritten.is_empty() {
            state.unwritten = Vec::new();
            state.cache.clear();
        } else {
            let written_end = state.written_end;
            state.cache.trim(written_end);
        }
        state.fit_memory();
        for segment in state.segments.iter().filter(|segment| segment.dirty.is_none()) {
            segment.file.shed();
        }
    }
}

/// Acquires a lock. See [`poisoned`] for a lock whose holder panicked.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(poisoned)
}
