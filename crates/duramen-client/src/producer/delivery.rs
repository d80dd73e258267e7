//! The outcome of a batch, shared by the deliveries of its records.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use duramen_types::{Offset, PartitionId, Term, Timestamp};
use tokio::sync::Notify;

use crate::ClientError;
use crate::monitor::Monitor;

/// Where a record was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: PartitionId,
    /// The record's offset.
    pub offset: Offset,
    /// The record's own timestamp.
    pub timestamp: Timestamp,
    /// The leader's time when it appended the record. It is unknown, and [`Timestamp::MIN`], if a
    /// retry was acknowledged after the record had left the leader's disk.
    pub append_time: Timestamp,
    /// The epoch of the leader that appended the record. It is zero if the time is unknown.
    pub leader_epoch: Term,
}

/// Where a batch was stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchAck {
    pub(super) base_offset: Offset,
    pub(super) append_time: Timestamp,
    pub(super) leader_epoch: Term,
}

/// The outcome of a batch, once it is known.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Set while `wakers` is locked, so that a task that finds it empty under the lock is woken.
    /// Can be read without the lock, because thousands of deliveries do so, mostly when it is set.
    result: OnceLock<Result<BatchAck, ClientError>>,
    wakers: Mutex<Vec<Waker>>,
    resolved: Notify,
    /// The number of records in the batch. Written under the accumulator's lock.
    pub(super) records: AtomicU32,
}

impl Outcome {
    fn lock(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_resolved(&self) -> bool {
        self.result.get().is_some()
    }

    /// Returns the locked wakers, or the result if it is known.
    fn pending(&self) -> Result<MutexGuard<'_, Vec<Waker>>, &Result<BatchAck, ClientError>> {
        if let Some(result) = self.result.get() {
            return Err(result);
        }
        let wakers = self.lock();
        self.result.get().map_or(Ok(wakers), Err)
    }

    /// Waits until the outcome is known.
    pub(super) async fn wait(&self) {
        loop {
            let resolved = self.resolved.notified();
            tokio::pin!(resolved);
            resolved.as_mut().enable();
            if self.is_resolved() {
                return;
            }
            resolved.await;
        }
    }

    /// Sets the result, unless there is one already.
    fn resolve(&self, result: Result<BatchAck, ClientError>) {
        let mut waiting = self.lock();
        if self.result.set(result).is_err() {
            return;
        }
        let wakers = std::mem::take(&mut *waiting);
        drop(waiting);
        wakers.into_iter().for_each(Waker::wake);
        self.resolved.notify_waiters();
    }
}

/// The owner of an outcome. Dropping it without a result fails the deliveries with
/// [`ClientError::Closed`], or with [`ClientError::UnknownOutcome`] if the batch was sent.
#[derive(Debug, Default)]
pub(super) struct Completer {
    outcome: Arc<Outcome>,
    pub(super) is_sent: bool,
    monitor: Arc<Monitor>,
}

impl Completer {
    pub(super) fn new(monitor: &Arc<Monitor>) -> Self {
        Self { outcome: Arc::default(), is_sent: false, monitor: Arc::clone(monitor) }
    }

    pub(super) const fn outcome(&self) -> &Arc<Outcome> {
        &self.outcome
    }

    pub(super) fn complete(self, result: Result<BatchAck, ClientError>) {
        self.resolve(result);
    }

    fn resolve(&self, result: Result<BatchAck, ClientError>) {
        let Monitor { records_delivered, records_failed, .. } = &*self.monitor;
        let counter = if result.is_ok() { records_delivered } else { records_failed };
        counter.add(self.outcome.records.load(Ordering::Relaxed).into());
        self.outcome.resolve(result);
    }
}

impl Drop for Completer {
    fn drop(&mut self) {
        if self.outcome.is_resolved() {
            return;
        }
        let mut error = ClientError::Closed { what: "producer" };
        if self.is_sent {
            error =
                ClientError::UnknownOutcome { what: "the delivery", source: Some(Arc::new(error)) };
        }
        self.resolve(Err(error));
    }
}

/// The delivery of one record: a future that returns where the record was stored, or an error.
#[derive(Debug)]
#[must_use = "await the delivery to know whether the record was stored"]
pub struct Delivery {
    pub(super) outcome: Arc<Outcome>,
    pub(super) partition: PartitionId,
    /// The record's index in its batch.
    pub(super) index: u32,
    pub(super) timestamp: Timestamp,
    /// The index of this delivery's waker in the outcome's wakers.
    pub(super) waker: Option<usize>,
}

impl Delivery {
    /// The partition that the record goes to.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// Whether the record is the first of its batch. The records of a batch succeed or fail
    /// together, so the first ones show every failure.
    #[must_use]
    pub const fn starts_batch(&self) -> bool {
        self.index == 0
    }
}

impl Clone for Delivery {
    fn clone(&self) -> Self {
        Self { outcome: Arc::clone(&self.outcome), waker: None, ..*self }
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, ClientError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { outcome, partition, index, timestamp, waker } = self.get_mut();
        let stored = |ack: &BatchAck| RecordMetadata {
            partition: *partition,
            offset: ack.base_offset.saturating_add((*index).into()),
            timestamp: *timestamp,
            append_time: ack.append_time,
            leader_epoch: ack.leader_epoch,
        };
        let mut state = match outcome.pending() {
            Ok(state) => state,
            Err(result) => return Poll::Ready(result.as_ref().map(stored).map_err(Clone::clone)),
        };
        match waker.and_then(|place| state.get_mut(place)) {
            Some(waker) => waker.clone_from(context.waker()),
            None => {
                *waker = Some(state.len());
                state.push(context.waker().clone());
            }
        }
        Poll::Pending
    }
}
