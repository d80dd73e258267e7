//! Decides what happens to failed batches: they are retried, renumbered or fail permanently. It has
//! no I/O.
//!
//! The rules apply to the failed batches of one partition, in order, when no other batches are in
//! flight:
//! - A batch with a transient failure is sent again, unchanged and in the same order.
//! - A batch that fails permanently and was certainly not stored leaves a gap in the sequence. The
//!   server must have rejected the later batches because of it, so they are renumbered.
//! - If a batch that fails permanently may have been stored, the sequence is unknown. Later batches
//!   get a new producer id, except for those that may have been stored as well, which fail.
//! - If a request with several batches is rejected permanently, none of them was stored. Each batch
//!   is sent in its own request, and only the batches that caused the error fail.
//! - A producer that another process may continue stops at the first batch that fails permanently.
//!   So the stored records of a partition are always the first ones that were sent to it.
//! - If an earlier batch has failed, a rejected sequence number is only a consequence of that. For
//!   the first batch, it means that the server has forgotten the producer. Then the producer gets a
//!   new id, unless a batch may be stored twice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1::ErrorCode;
use duramen_types::{PartitionId, Sequence};

use super::sealed::Sealed;
use crate::ClientError;
use crate::cluster::PinnedTopic;
use crate::failure::Failure;

/// A failed batch with its failure.
#[derive(Debug)]
pub(super) struct Failed {
    pub(super) batch: Sealed,
    pub(super) failure: Failure,
}

/// Information that the rules depend on.
pub(super) struct Terms<'a> {
    pub(super) topic: &'a PinnedTopic,
    pub(super) partition: PartitionId,
    pub(super) delivery_timeout: Duration,
    /// The last error, to be reported for expired batches.
    pub(super) last: Option<Arc<ClientError>>,
    /// Whether the first batch that fails permanently stops the producer.
    pub(super) ends_at_failure: bool,
}

/// The decision.
#[derive(Debug, Default)]
pub(super) struct Settled {
    /// Batches to send again, in this order.
    pub(super) retry: VecDeque<Sealed>,
    /// Whether a new producer id is needed first.
    pub(super) renew: bool,
    /// The next sequence number, if it has changed.
    pub(super) next_sequence: Option<Sequence>,
    /// The error that has ended the producer, if any.
    pub(super) dead: Option<ClientError>,
}

/// Applies the rules.
pub(super) fn settle(failed: Vec<Failed>, terms: &Terms<'_>) -> Settled {
    let mut settled = Settled::default();
    let mut explained = false;
    for Failed { mut batch, failure } in failed {
        batch.maybe_stored |= failure.maybe_done();
        if let Some(dead) = &settled.dead {
            batch.fail_with(dead);
            continue;
        }
        match verdict(&batch, &failure, explained) {
            Verdict::WithNewId | Verdict::Never if terms.ends_at_failure => {
                let error = reason(failure, batch.maybe_stored, terms);
                batch.fail(error.clone());
                settled.dead = Some(error);
            }
            Verdict::Again => settled.keep(batch),
            Verdict::Alone => {
                batch.alone = true;
                settled.keep(batch);
            }
            Verdict::WithNewId => {
                settled.renew = true;
                settled.keep(batch);
            }
            Verdict::Never => settled.discard(batch, failure, terms),
            Verdict::Dead => {
                let error = terms.topic.error(terms.partition, failure);
                batch.fail_with(&error);
                settled.dead = Some(error);
            }
        }
        explained = true;
    }
    settled.finish()
}

enum Verdict {
    /// Send the batch again.
    Again,
    /// Send the batch again in its own request.
    Alone,
    /// Send the batch again with a new producer id.
    WithNewId,
    /// Fail the batch.
    Never,
    /// Fail this batch and all others.
    Dead,
}

fn verdict(batch: &Sealed, failure: &Failure, explained: bool) -> Verdict {
    match failure.code() {
        Some(ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence) if explained => {
            Verdict::Again
        }
        Some(ErrorCode::UnknownProducer) if !batch.maybe_stored => Verdict::WithNewId,
        Some(ErrorCode::ProducerFenced | ErrorCode::UnknownTopicId) => Verdict::Dead,
        Some(_) if !failure.is_transient() && !batch.alone => Verdict::Alone,
        _ if !failure.is_transient() => Verdict::Never,
        // Without a sequence number, the batch could be stored twice.
        _ if batch.maybe_stored && batch.stamp.is_none() => Verdict::Never,
        _ => Verdict::Again,
    }
}

impl Settled {
    fn keep(&mut self, mut batch: Sealed) {
        let moved = match (self.next_sequence, batch.stamp) {
            (Some(next), Some(stamp)) if !self.renew => {
                batch.restamp((stamp.id, stamp.epoch), next)
            }
            _ => Ok(()),
        };
        if let Err(error) = moved {
            batch.fail(error);
            return;
        }
        if self.next_sequence.is_some() {
            self.next_sequence = batch.next_sequence();
        }
        self.retry.push_back(batch);
    }

    fn discard(&mut self, batch: Sealed, failure: Failure, terms: &Terms<'_>) {
        let maybe_stored = batch.maybe_stored;
        if let Some(stamp) = batch.stamp {
            // If the first sequence number is rejected, the client and the server disagree about
            // the sequence.
            self.renew |= maybe_stored || is_about_sequence(&failure);
            self.next_sequence = self.next_sequence.or(Some(stamp.base_sequence));
        }
        batch.fail(reason(failure, maybe_stored, terms));
    }

    /// With a new producer id, the server cannot detect batches that were stored with the old one.
    fn finish(mut self) -> Self {
        if self.renew {
            self.next_sequence = None;
            for batch in std::mem::take(&mut self.retry) {
                if batch.maybe_stored {
                    batch.fail(ClientError::UnknownOutcome { what: "the delivery", source: None });
                } else {
                    self.retry.push_back(batch);
                }
            }
        }
        if let Some(dead) = &self.dead {
            for batch in std::mem::take(&mut self.retry) {
                batch.fail_with(dead);
            }
        }
        self
    }
}

fn is_about_sequence(failure: &Failure) -> bool {
    matches!(failure.code(), Some(ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence))
}

/// Returns the error for records that failed permanently.
fn reason(failure: Failure, maybe_stored: bool, terms: &Terms<'_>) -> ClientError {
    let is_lost = is_about_sequence(&failure) && (maybe_stored || terms.ends_at_failure);
    match failure {
        Failure::Expired => ClientError::Timeout {
            what: "deliver",
            after: terms.delivery_timeout,
            maybe_done: maybe_stored,
            last: terms.last.clone(),
        },
        Failure::Refused(error) if is_lost => ClientError::SequenceLost {
            topic: Arc::clone(&terms.topic.name),
            partition: terms.partition,
            code: error.code(),
        },
        failure if maybe_stored => {
            let source = terms.topic.error(terms.partition, failure);
            ClientError::UnknownOutcome { what: "the delivery", source: Some(Arc::new(source)) }
        }
        failure => terms.topic.error(terms.partition, failure),
    }
}

#[cfg(test)]
mod tests;
