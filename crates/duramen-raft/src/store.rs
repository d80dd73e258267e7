//! openraft's log storage on top of the segment log.
//!
//! An append returns once the entries are in the log's memory. It is reported as complete when a
//! sync has covered them and everything before them.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::witness::{ReplicaEvent, has_witness};
use duramen_log::{Frame, FrameHeader, FrameKind, NewFrame};
use duramen_partition::{NewEntry, Partition, Tracking};
use duramen_types::{LogIndex, ReplicaId, Term, Timestamp};
use futures::{Stream, StreamExt as _};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use crate::entry;
use crate::limits;
use crate::liveness::Mark;
use crate::metrics;
use crate::network::feed;
use crate::replica::Replica;
use crate::tracker::Tracker;
use crate::types::{
    Entry, LogId, LogPayload, SnapshotFile, TypeConfig, Vote, log_id, log_id_before, term_of,
};
use crate::wire;

/// Headers read at a time when entries are applied.
const HEADERS_AT_A_TIME: usize = 1_024;

/// The log storage of one replica.
#[derive(Clone)]
pub(crate) struct LogStore {
    replica: Arc<Replica>,
}

impl LogStore {
    pub(crate) const fn new(replica: Arc<Replica>) -> Self {
        Self { replica }
    }

    async fn write(&self, entries: Vec<Entry>) -> io::Result<()> {
        let started = self.replica.env.clock.monotonic();
        let mut bytes = 0;
        if entries.iter().all(|entry| entry.frame.is_some()) {
            let frames: Vec<Frame> = entries.into_iter().filter_map(|entry| entry.frame).collect();
            self.wait_for_disk(frames.len(), frames.iter().map(|frame| frame.payload.len()).sum())
                .await?;
            bytes += self.append_received(&frames)?;
        } else {
            for entry in entries {
                self.wait_for_disk(1, entry.payload_bytes()).await?;
                bytes += entry.payload_bytes();
                self.append_own(entry)?;
            }
        }
        let took = self.replica.env.clock.monotonic().saturating_sub(started);
        metrics::appended(bytes, took);
        Ok(())
    }

    /// Waits while the log would have to sync before its next append. That sync would block a
    /// thread on which other groups depend.
    async fn wait_for_disk(&self, frames: usize, payload_bytes: usize) -> io::Result<()> {
        while self.replica.log.must_sync_before(frames, payload_bytes) {
            self.replica.commit.synced().await?;
        }
        Ok(())
    }

    /// Appends entries from the leader unchanged. Returns the size of their payloads.
    fn append_received(&self, frames: &[Frame]) -> io::Result<usize> {
        let log = &self.replica.log;
        log.append_canonical(frames).map_err(|error| self.replica.io_error(error))?;
        for frame in frames {
            let is_forgotten = is_planted(Planted::ForgetProducers);
            if is_forgotten && matches!(frame.header.kind, FrameKind::Data) {
                continue;
            }
            self.checkpoint_before(frame.header.index)?;
            self.track(frame)?;
        }
        let bytes = frames.iter().map(|frame| frame.payload.len()).sum();
        self.replica.report(ReplicaEvent::Received { bytes });
        Ok(bytes)
    }

    /// Appends an entry of this leader.
    fn append_own(&self, entry: Entry) -> io::Result<()> {
        let id = entry.log_id;
        let new = match entry.payload {
            LogPayload::Blank => {
                self.replica.report(ReplicaEvent::Led { term: term_of(&id) });
                NewEntry::internal(entry::BLANK, Bytes::new())
            }
            LogPayload::Membership(membership) => {
                NewEntry::internal(entry::MEMBERSHIP, wire::encode_membership(&membership))
            }
            LogPayload::Proposed(proposal) => {
                let (term, index) = (term_of(&id), LogIndex::new(id.index));
                Partition::new(&self.replica).entry_for(proposal, term, index)?
            }
            LogPayload::Stored => return Err(io::Error::other("a stored entry was proposed")),
        };
        let NewEntry { kind, payload, records, max_timestamp, append_time, tracking } = new;
        let append = |payload| {
            let frame = self.new_frame(id, kind, payload);
            let append_time = append_time.unwrap_or(frame.append_time);
            self.append_frame(NewFrame { records, max_timestamp, append_time, ..frame })
        };
        match tracking {
            Tracking::Frame => {
                let header = append(payload.clone())?;
                self.track(&Frame { header, payload })
            }
            Tracking::Runs(runs) => {
                let header = append(payload)?;
                self.replica.lock_tracker(|it| it.partition.appended_runs(&header, &runs));
                Ok(())
            }
            Tracking::Nothing => append(payload).map(drop),
        }
    }

    /// Creates a frame of this leader with a record count of zero.
    fn new_frame(&self, id: LogId, kind: FrameKind, payload: Bytes) -> NewFrame {
        let (term, index) = (term_of(&id), LogIndex::new(id.index));
        let first = self.replica.first_entry.get().filter(|_| index == LogIndex::ZERO);
        let (leader, append_time) =
            first.copied().unwrap_or_else(|| (self.replica.node, self.replica.append_time()));
        let max_timestamp = Timestamp::MIN;
        NewFrame { kind, term, leader, index, records: 0, append_time, max_timestamp, payload }
    }

    fn append_frame(&self, frame: NewFrame) -> io::Result<FrameHeader> {
        let headers = self.replica.log.append(&[frame]);
        let header = headers.map_err(|error| self.replica.io_error(error))?[0];
        self.checkpoint_before(header.index)?;
        Ok(header)
    }

    /// Takes a checkpoint if the frame at `index` starts a segment. The tracker must not have
    /// processed that frame yet.
    fn checkpoint_before(&self, index: LogIndex) -> io::Result<()> {
        if index == self.replica.log.active_first_index() {
            self.replica.segment_begins(index)?;
        }
        Ok(())
    }

    fn track(&self, frame: &Frame) -> io::Result<()> {
        let FrameHeader { kind, index, term, append_time, .. } = frame.header;
        let is_ledger = kind == FrameKind::Internal(entry::LEDGER);
        let is_old = || self.replica.env.clock.now().millis_since(append_time) > 1_000;
        if is_planted(Planted::ClockInApply) && is_ledger && is_old() {
            return Ok(());
        }
        self.replica.lock_tracker(|tracker| tracker.appended(frame)).map_err(io::Error::other)?;
        if is_ledger && has_witness() {
            let ledgers = self.replica.lock_tracker(|tracker| tracker.partition.ledgers().encode());
            let digest = crc32fast::hash(&ledgers).into();
            self.replica.report(ReplicaEvent::LedgersChanged { index, term, digest });
        }
        Ok(())
    }

    /// Reads whole entries: at least one, and otherwise at most `bytes` bytes. May read the disk.
    async fn read(&self, start: u64, end: u64, bytes: u64) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let (start, end) = (LogIndex::new(start), LogIndex::new(end));
        let replica = Arc::clone(&self.replica);
        let frames = if replica.log.is_cached(start) {
            replica.log.read(start, end, bytes)
        } else {
            let reading = move || replica.log.read(start, end, bytes);
            self.replica.env.tasks.blocking("log-read", reading).await
        };
        let frames = frames.map_err(|error| self.replica.io_error(error))?;
        let entry = |frame| entry::from_frame(frame).map_err(|error| self.replica.bad_entry(error));
        frames.into_iter().map(entry).collect()
    }

    /// Reads entries in order to apply them, without the payload if the header is sufficient.
    async fn read_stubs(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if self.replica.machine.is_some() {
            return self.read(start, end, limits::APPEND_BYTES_MAX).await;
        }
        let (first, last) = (LogIndex::new(start), LogIndex::new(end));
        let log = Arc::clone(&self.replica.log);
        let is_quick = first.next() == last || log.is_cached(first);
        let reading = move || log.read_headers(first, last, HEADERS_AT_A_TIME);
        let headers = if is_quick {
            reading()
        } else {
            self.replica.env.tasks.blocking("log-read", reading).await
        };
        let headers = headers.map_err(|error| self.replica.io_error(error))?;
        let mut entries = Vec::with_capacity(headers.len());
        for header in headers {
            let index = header.index.get();
            if entry::apply_needs_payload(header.kind) {
                entries.extend(self.read(index, index + 1, 0).await?);
            } else {
                entries.push(stub(header));
            }
        }
        Ok(entries)
    }

    /// The first index that Raft has not purged.
    fn first_index(&self) -> u64 {
        self.replica.purged_end().get()
    }

    fn range<R: RangeBounds<u64>>(&self, range: &R) -> (u64, u64) {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => self.first_index(),
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        (start, end.min(self.replica.log.end_index().get()))
    }
}

/// Creates an entry from its header alone.
fn stub(header: FrameHeader) -> Entry {
    let payload = match header.kind {
        FrameKind::Internal(entry::BLANK) => LogPayload::Blank,
        _ => LogPayload::Stored,
    };
    let log_id = log_id(header.term, header.index);
    Entry { log_id, payload, frame: Some(Frame { header, payload: Bytes::new() }) }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = self.range(&range);
        // Purged entries may be missing here. Callers that need every entry check this themselves.
        let mut start = start.max(self.first_index());
        let mut entries = Vec::new();
        while start < end {
            let more = self.read_stubs(start, end).await?;
            start += more.len() as u64;
            entries.extend(more);
        }
        Ok(entries)
    }

    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = self.range(&range);
        let store = self.clone();
        let chunks = futures::stream::unfold((store, start), move |(store, start)| async move {
            if start >= end {
                return None;
            }
            match store.read_stubs(start, end).await {
                Ok(entries) => {
                    let next = start + entries.len() as u64;
                    let entries: Vec<_> = entries.into_iter().map(Ok).collect();
                    Some((futures::stream::iter(entries), (store, next)))
                }
                Err(error) => Some((futures::stream::iter(vec![Err(error)]), (store, end))),
            }
        });
        chunks.flatten().boxed()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        // While a read waits for its turn, another leader may replace the entries. openraft then
        // discards the result.
        feed::read(&self.replica, (start, end), |bytes| {
            let is_present = start >= self.first_index();
            let end = if is_present { end.min(self.replica.log.end_index().get()) } else { start };
            self.read(start, end, bytes)
        })
        .await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.replica.hard_state.get(self.replica.group, self.replica.id))
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        // Returns the last log id of each term, like openraft's own search.
        let (first, last) = (*range.start(), *range.end());
        let mut ids = Vec::new();
        let mut term = term_of(&first);
        for (next_term, start) in self.replica.log.terms() {
            if start.get() > first.index && start.get() <= last.index && next_term != term {
                ids.push(log_id(term, start.prev().unwrap_or_default()));
                term = next_term;
            }
        }
        ids.push(last);
        Ok(ids)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_purged_log_id = self.replica.purged();
        let last = self.replica.log.last().map(|(term, index)| log_id(term, index));
        Ok(LogState { last_purged_log_id, last_log_id: last.or(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let replica = &self.replica;
        // Only the first entry names the voters, and openraft does not initialize a replica that
        // has voted. If the founder lost that entry after the first election, no leader would follow.
        let is_founding = vote.leader_id.voted_for == replica.id.get()
            && replica.log.end_index() > LogIndex::ZERO
            && replica.log.durable_index().is_none();
        if is_founding {
            replica.commit.durable().await?;
        }
        replica.liveness.end();
        let saved = replica.hard_state.save(replica.group, replica.id, *vote).await;
        saved.inspect_err(|error| {
            replica.fail_stop.fail_after("a vote could not be saved", error);
        })?;
        replica.liveness.vote_saved(vote);
        let candidate = ReplicaId::new(vote.leader_id.voted_for);
        let (term, elected) = (Term::new(vote.leader_id.term), vote.committed);
        replica.report(ReplicaEvent::Voted { term, candidate, elected });
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(id) = committed
            && let Some(last) = self.replica.log.end_index().prev()
        {
            self.replica.log.set_committed(LogIndex::new(id.index).min(last));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let log = &self.replica.log;
        let (Some(committed), Some((_, last))) = (log.committed_index(), log.last()) else {
            return Ok(None);
        };
        let index = committed.min(last);
        if index < log.start().first_index {
            return Ok(log_id_before(&log.start()));
        }
        let header = log.header_at(index).map_err(|error| self.replica.io_error(error))?;
        Ok(Some(log_id(header.term, index)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let last = entries.last().map(|entry| entry.log_id);
        let is_used = entries
            .iter()
            .any(|entry| matches!(entry.payload, LogPayload::Proposed(_) | LogPayload::Stored));
        self.write(entries).await?;
        self.replica.liveness.attention.mark(if is_used { Mark::Used } else { Mark::Changed });
        let replica = Arc::clone(&self.replica);
        let report = move |outcome: Result<(), Arc<io::Error>>| {
            if let (Ok(()), Some(id)) = (&outcome, last) {
                let (last, term) = (LogIndex::new(id.index), term_of(&id));
                replica.report(ReplicaEvent::Acknowledged { last, term });
            }
            let outcome = outcome.map_err(|error| {
                replica.sync_failed(&error);
                io::Error::new(error.kind(), error)
            });
            callback.io_completed(outcome);
        };
        if is_planted(Planted::AcknowledgeBeforeSync) {
            report(Ok(()));
            self.replica.commit.request(Box::new(|_| {}));
        } else {
            self.replica.commit.request(Box::new(report));
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let replica = Arc::clone(&self.replica);
        let from = last.map_or(LogIndex::ZERO, |id| LogIndex::new(id.index).next());
        self.replica.write_when_room("log-truncate", move || replica.truncate(from)).await
    }

    async fn purge(&mut self, mut id: LogId) -> io::Result<()> {
        let log = &self.replica.log;
        if is_planted(Planted::TrimAboveCommit)
            && let Some((term, last)) = log.last()
        {
            id = log_id(term, last);
        }
        if log.end_index() > LogIndex::new(id.index) {
            // Trimming takes time for deleting files, and Raft must not wait for it.
            self.replica.purge(id);
            return Ok(());
        }
        let replica = Arc::clone(&self.replica);
        let resetting = move || reset_after(&replica, id);
        self.replica.write_when_room("log-reset", resetting).await
    }
}

/// Clears the log and continues after an entry beyond its end. There must be a snapshot of this
/// entry.
fn reset_after(replica: &Replica, id: LogId) -> io::Result<()> {
    let snapshot = replica.snapshot()?.filter(|snapshot| snapshot.last_log_id == Some(id));
    let snapshot = snapshot.ok_or_else(|| {
        io::Error::other("could not continue after an entry that has no snapshot")
    })?;
    reset(replica, &snapshot)
}

/// Clears the log and continues after a snapshot.
pub(crate) fn reset(replica: &Replica, snapshot: &SnapshotFile) -> io::Result<()> {
    let start = snapshot.log_start(replica.machine.is_none());
    let tracker = Tracker::decode(&start.state).map_err(io::Error::other)?;
    replica.move_end(start.first_index, || replica.log.reset_to(start), || Ok(tracker))?;
    replica.log_start_moved();
    Ok(())
}
