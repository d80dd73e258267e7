//! A batch in its final form.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use duramen_proto::v1;
use duramen_record::{ProducerStamp, restamp_producer};
use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Term, Timestamp};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::accumulator::Open;
use super::delivery::{BatchAck, Completer};
use crate::ClientError;

/// Reserved capacity for a record that is not in a batch yet. It is released when this is dropped.
pub(super) struct Taken<'a> {
    room: &'a Arc<Semaphore>,
    bytes: usize,
}

impl<'a> Taken<'a> {
    /// Returns `None` if there is not enough capacity.
    pub(super) fn try_take(room: &'a Arc<Semaphore>, bytes: usize) -> Option<Self> {
        room.try_acquire_many(u32::try_from(bytes).ok()?).ok()?.forget();
        Some(Self { room, bytes })
    }

    /// Waits until there is enough capacity.
    pub(super) async fn take(room: &'a Arc<Semaphore>, bytes: usize) -> Self {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        match room.acquire_many(permits).await {
            Ok(permit) => {
                permit.forget();
                Self { room, bytes }
            }
            // Cannot happen, because the semaphore is never closed.
            Err(_) => Self { room, bytes: 0 },
        }
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.room.add_permits(self.bytes);
        }
    }
}

/// Reserved capacity for the records of a batch. It is released when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Permits {
    room: Option<Arc<Semaphore>>,
    bytes: usize,
}

impl Permits {
    /// Adds the capacity of a record.
    pub(super) fn absorb(&mut self, mut taken: Taken<'_>) {
        self.bytes += std::mem::take(&mut taken.bytes);
        if self.room.is_none() {
            self.room = Some(Arc::clone(taken.room));
        }
    }
}

impl Drop for Permits {
    fn drop(&mut self) {
        if let Some(room) = &self.room {
            room.add_permits(self.bytes);
        }
    }
}

/// A batch in its final form.
#[derive(Debug)]
pub(super) struct Sealed {
    pub(super) bytes: Bytes,
    pub(super) records: u32,
    /// The producer id, epoch and sequence number in the batch; `None` if idempotence is disabled.
    pub(super) stamp: Option<ProducerStamp>,
    /// Whether an earlier attempt may have stored the batch with this stamp.
    pub(super) maybe_stored: bool,
    /// The request in which the batch was sent, if any. The server identifies a stored request by
    /// its first and last batch, so a retry must not contain additional batches.
    pub(super) request: Option<u64>,
    /// Whether the batch must be sent in its own request.
    pub(super) alone: bool,
    /// The deadline for the delivery.
    pub(super) expires: Instant,
    completer: Completer,
    _permits: Permits,
}

impl Sealed {
    /// Compresses and stamps a batch. If the batch cannot be built, its records fail.
    pub(super) fn seal(
        open: Open,
        stamp: Option<ProducerStamp>,
        expires: Instant,
    ) -> Result<Self, ClientError> {
        let records = open.builder.record_count();
        match open.builder.finish(stamp) {
            Ok(bytes) => Ok(Self {
                bytes,
                records,
                stamp,
                maybe_stored: false,
                request: None,
                alone: false,
                expires,
                completer: open.completer,
                _permits: open.permits,
            }),
            Err(error) => {
                let error = ClientError::from(error);
                open.completer.complete(Err(error.clone()));
                Err(error)
            }
        }
    }

    /// Changes the sequence number or the producer id. This is only allowed if the batch cannot
    /// have been stored with the old ones.
    pub(super) fn restamp(
        &mut self,
        identity: (ProducerId, ProducerEpoch),
        base_sequence: Sequence,
    ) -> Result<(), ClientError> {
        let stamp = ProducerStamp { id: identity.0, epoch: identity.1, base_sequence };
        if self.stamp == Some(stamp) {
            return Ok(());
        }
        let mut bytes = BytesMut::from(std::mem::take(&mut self.bytes));
        restamp_producer(&mut bytes, stamp)?;
        self.bytes = bytes.freeze();
        self.stamp = Some(stamp);
        self.maybe_stored = false;
        Ok(())
    }

    /// Records that the batch is sent in this request. If the batch is dropped afterwards, its
    /// outcome is unknown.
    pub(super) fn mark_sent(&mut self, request: u64) {
        self.request = Some(request);
        self.completer.is_sent = true;
    }

    /// Whether the batch may follow `first` in the same request.
    pub(super) fn may_follow(&self, first: &Self) -> bool {
        self.request == first.request && !self.alone && !first.alone
    }

    /// The sequence number after the batch's last record.
    pub(super) fn next_sequence(&self) -> Option<Sequence> {
        self.stamp.map(|stamp| stamp.base_sequence.advance(self.records))
    }

    /// Completes the deliveries successfully. `records_before` is the number of preceding records
    /// in the request.
    pub(super) fn succeed(self, ack: &v1::ProduceAck, records_before: u64) {
        self.completer.complete(Ok(BatchAck {
            base_offset: Offset::new(ack.base_offset).saturating_add(records_before),
            append_time: Timestamp::from_millis(ack.append_time),
            leader_epoch: Term::new(ack.leader_epoch),
        }));
    }

    /// Fails the deliveries because the producer has ended. The outcome may be unknown.
    pub(super) fn fail_with(self, end: &ClientError) {
        let error = if self.maybe_stored {
            let source = Some(Arc::new(end.clone()));
            ClientError::UnknownOutcome { what: "the delivery", source }
        } else {
            end.clone()
        };
        self.fail(error);
    }

    /// Fails the deliveries.
    pub(super) fn fail(self, error: ClientError) {
        self.completer.complete(Err(error));
    }
}
