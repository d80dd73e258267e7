//! The buffer of one partition, between its fetcher and the consumer.
//!
//! Invariants within a session, which lasts from one seek to the next:
//! - `position <= first queued offset <= … <= next offset of the fetcher`
//! - The queue holds at most the granted credit plus one response.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use duramen_record::{Batch, BatchError};
use duramen_types::{Offset, PartitionId};
use futures::task::AtomicWaker;
use tokio::sync::Notify;

use super::record::ConsumerBatch;
use crate::ClientError;
use crate::cluster::PinnedTopic;

/// The buffer of one partition.
#[derive(Debug)]
pub(crate) struct Slot {
    partition: PartitionId,
    end: Option<Offset>,
    state: Mutex<State>,
    /// Notifies the fetcher of a new session and of consumed bytes. After a notification, check the
    /// state before waiting again: one waiter may consume a notification meant for another.
    changed: Notify,
    /// Wakes the consumer.
    waker: Arc<AtomicWaker>,
}

#[derive(Debug, Default)]
struct State {
    session: Session,
    position: Offset,
    /// The offset up to which the fetcher has queued or skipped everything.
    fetched: Offset,
    high_watermark: Offset,
    queue: VecDeque<Queued>,
    queued_bytes: u64,
    /// Bytes consumed since the fetcher last asked.
    taken_bytes: u64,
    paused: bool,
    /// The fetcher has fetched everything in this session.
    complete: bool,
    error: Option<ClientError>,
    /// The last jump to another position because the old one was deleted: the old and the new
    /// position.
    jump: Option<(Offset, Offset)>,
}

/// The time from one seek to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Session {
    number: u64,
    pub(crate) begin: Offset,
    /// Whether `begin` means the first retained record, even if retention moves it.
    pub(crate) at_first: bool,
}

/// A batch that the consumer has not read yet.
#[derive(Debug)]
struct Queued {
    batch: Batch,
    from: Offset,
    until: Offset,
}

/// The result of asking for the next batch.
pub(crate) enum Ready {
    Batch(Box<ConsumerBatch>),
    Failed(ClientError),
    /// No data yet.
    NotYet,
    /// The partition has ended.
    Over,
}

/// What the consumer has not read yet.
pub(crate) enum Backlog {
    Empty,
    /// A batch or an error waits for the consumer.
    Queued,
    Unfetched,
}

/// What the fetcher should do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Continue the session. The consumer has read this many bytes since the last call.
    More(u64),
    /// Start the new session.
    Other,
}

impl Slot {
    pub(crate) fn new(
        partition: PartitionId,
        position: Offset,
        end: Option<Offset>,
        waker: Arc<AtomicWaker>,
    ) -> Self {
        let state = State { position, ..State::default() };
        Self { partition, end, state: Mutex::new(state), changed: Notify::new(), waker }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) const fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(crate) const fn end(&self) -> Option<Offset> {
        self.end
    }

    pub(crate) fn position(&self) -> Offset {
        self.lock().position
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        self.lock().high_watermark
    }

    pub(crate) fn has_error(&self) -> bool {
        self.lock().error.is_some()
    }

    pub(crate) fn set_paused(&self, paused: bool) {
        self.lock().paused = paused;
        self.waker.wake();
    }

    /// Starts a new session.
    pub(crate) fn begin(&self, begin: Offset, at_first: bool) {
        let mut state = self.lock();
        state.session = Session { number: state.session.number + 1, begin, at_first };
        state.position = begin;
        state.fetched = begin;
        state.queue.clear();
        state.queued_bytes = 0;
        state.taken_bytes = 0;
        state.error = None;
        state.jump = None;
        state.complete = self.end.is_some_and(|end| end <= begin);
        drop(state);
        self.changed.notify_one();
        self.waker.wake();
    }

    /// Returns the next batch for the consumer. A batch that cannot be opened ends the session.
    pub(crate) fn pop(&self, topic: &PinnedTopic) -> Ready {
        let mut state = self.lock();
        if state.paused {
            return Ready::NotYet;
        }
        let Some(queued) = state.queue.pop_front() else {
            return match state.error.take() {
                Some(error) => Ready::Failed(error),
                None if state.complete => Ready::Over,
                None => Ready::NotYet,
            };
        };
        let bytes = queued.batch.bytes().len() as u64;
        state.queued_bytes -= bytes;
        state.taken_bytes += bytes;
        let from = queued.from;
        let range = (from, queued.until);
        match ConsumerBatch::open(&topic.name, self.partition, queued.batch, range) {
            Ok(batch) => {
                state.position = batch.next_offset().max(state.position);
                drop(state);
                self.changed.notify_one();
                Ready::Batch(Box::new(batch))
            }
            Err(source) => {
                state.queue.clear();
                state.queued_bytes = 0;
                state.complete = true;
                state.session.number += 1;
                drop(state);
                self.changed.notify_one();
                let topic = Arc::clone(&topic.name);
                let partition = self.partition;
                Ready::Failed(match source {
                    BatchError::CodecDisabled { .. } => ClientError::CodecDisabled(source),
                    _ => ClientError::CorruptBatch { topic, partition, offset: from, source },
                })
            }
        }
    }

    /// Returns the unread rest of a batch to the front of the queue.
    pub(crate) fn put_back(&self, rest: ConsumerBatch) {
        let mut state = self.lock();
        let (batch, from, until) = rest.into_parts();
        let bytes = batch.bytes().len() as u64;
        state.queued_bytes += bytes;
        state.taken_bytes = state.taken_bytes.saturating_sub(bytes);
        state.position = from;
        state.queue.push_front(Queued { batch, from, until });
    }

    /// Returns the session to fetch for. Waits while there is nothing to fetch.
    pub(crate) async fn wanted_session(&self) -> Session {
        loop {
            {
                let state = self.lock();
                if !state.complete {
                    return state.session;
                }
            }
            self.changed.notified().await;
        }
    }

    /// Waits for a change by the consumer.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns what the fetcher should do next, and resets the count of consumed bytes.
    pub(crate) fn wanted(&self, session: Session) -> Wanted {
        let mut state = self.lock();
        if state.session.number == session.number {
            Wanted::More(std::mem::take(&mut state.taken_bytes))
        } else {
            Wanted::Other
        }
    }

    /// Whether this is the current session. Does not reset the count of consumed bytes.
    pub(crate) fn is_current(&self, session: Session) -> bool {
        self.lock().session.number == session.number
    }

    /// Resets the count of consumed bytes. Returns the number of queued bytes.
    pub(crate) fn recount(&self) -> u64 {
        let mut state = self.lock();
        state.taken_bytes = 0;
        state.queued_bytes
    }

    /// Queues a batch. Returns `false` if the session is no longer the current one.
    pub(crate) fn push(&self, session: Session, batch: Batch, from: Offset) -> bool {
        let mut state = self.lock();
        if state.session.number != session.number {
            return false;
        }
        state.queued_bytes += batch.bytes().len() as u64;
        let until = self.end.unwrap_or(Offset::new(u64::MAX));
        state.queue.push_back(Queued { batch, from, until });
        drop(state);
        self.waker.wake();
        true
    }

    /// Records that the session has fetched everything before this offset.
    pub(crate) fn fetched_until(&self, session: Session, next: Offset) {
        let mut state = self.lock();
        if state.session.number == session.number {
            state.fetched = next;
        }
    }

    /// Whether the partition is neither paused nor over.
    pub(crate) fn is_active(&self) -> bool {
        let state = self.lock();
        let is_over = state.complete && state.queue.is_empty() && state.error.is_none();
        !state.paused && !is_over
    }

    /// Returns what the consumer has yet to read before `end`.
    pub(crate) fn backlog(&self, end: Offset) -> Backlog {
        let state = self.lock();
        if state.paused {
            return Backlog::Empty;
        }
        if !state.queue.is_empty() || state.error.is_some() {
            return Backlog::Queued;
        }
        if state.complete || state.fetched >= end { Backlog::Empty } else { Backlog::Unfetched }
    }

    pub(crate) fn saw_high_watermark(&self, high_watermark: Offset) {
        let mut state = self.lock();
        state.high_watermark = state.high_watermark.max(high_watermark);
    }

    /// Records that the fetcher continued at another position because the old one was deleted.
    pub(crate) fn jumped(&self, session: Session, from: Offset, to: Offset) {
        let mut state = self.lock();
        if state.session.number == session.number {
            state.jump = Some((from, to));
            state.fetched = to;
        }
    }

    /// Takes the old and the new position of the last jump, if any.
    pub(crate) fn take_jump(&self) -> Option<(Offset, Offset)> {
        self.lock().jump.take()
    }

    /// Ends the session and drops the queue.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.session.number += 1;
        state.queue.clear();
        state.queued_bytes = 0;
        state.error = None;
        state.complete = true;
        drop(state);
        self.changed.notify_one();
    }

    /// Fails the current session before anything was fetched.
    pub(crate) fn fail(&self, error: ClientError) {
        let session = self.lock().session;
        self.finish(session, Some(error));
    }

    /// Makes the fetcher check its credit.
    pub(crate) fn poke(&self) {
        self.changed.notify_one();
    }

    /// Marks the session as completely fetched or failed.
    pub(crate) fn finish(&self, session: Session, error: Option<ClientError>) {
        let mut state = self.lock();
        if state.session.number == session.number {
            state.complete = true;
            state.error = error;
        }
        drop(state);
        self.waker.wake();
    }
}
