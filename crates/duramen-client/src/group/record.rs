//! The records that a group consumer returns, and how to mark them as processed.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_types::{Offset, Term, TopicPartition};

use super::shared::Shared;
use crate::ConsumerRecord;

/// A record returned by a [`GroupConsumer`](super::GroupConsumer).
#[derive(Debug)]
pub struct GroupRecord {
    record: ConsumerRecord,
    leader_epoch: Term,
    ticket: Ticket,
}

impl GroupRecord {
    pub(super) const fn new(record: ConsumerRecord, leader_epoch: Term, ticket: Ticket) -> Self {
        Self { record, leader_epoch, ticket }
    }

    /// The epoch of the leader that appended the record.
    #[must_use]
    pub const fn leader_epoch(&self) -> Term {
        self.leader_epoch
    }

    /// Marks the record as processed, so that it may be committed. Further calls, or calls after
    /// the partition was lost, have no effect.
    pub fn done(&self) {
        self.ticket.done();
    }

    /// Whether the consumer certainly still owns the partition. Check this before an action that
    /// must not happen twice: once the session has expired, another member may read the record.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.ticket.is_current()
    }

    /// Splits this into the record and the ticket that marks it as processed.
    #[must_use]
    pub fn into_parts(self) -> (ConsumerRecord, Ticket) {
        (self.record, self.ticket)
    }
}

impl Deref for GroupRecord {
    type Target = ConsumerRecord;

    fn deref(&self) -> &ConsumerRecord {
        &self.record
    }
}

/// Marks a record as processed. With [`Processing::Explicit`](super::Processing::Explicit),
/// dropping the ticket without calling [`done`](Self::done) abandons the record.
#[derive(Debug)]
pub struct Ticket {
    shared: Arc<Shared>,
    key: TopicPartition,
    life: u64,
    offset: Offset,
    /// Whether dropping the ticket abandons the record.
    explicit: bool,
    settled: AtomicBool,
}

impl Ticket {
    pub(super) fn new(
        shared: &Arc<Shared>,
        (key, life, offset): (TopicPartition, u64, Offset),
        explicit: bool,
    ) -> Self {
        let (shared, settled) = (Arc::clone(shared), AtomicBool::new(false));
        Self { shared, key, life, offset, explicit, settled }
    }

    /// Marks the record as processed.
    pub fn done(&self) {
        if !self.settled.swap(true, Ordering::Relaxed) {
            self.shared.done(self.key, self.life, self.offset);
        }
    }

    /// Returns the partition and the number of its grant. The caller must settle the record.
    pub(super) fn into_grant(mut self) -> (TopicPartition, u64) {
        self.explicit = false;
        (self.key, self.life)
    }

    /// The same as [`GroupRecord::is_current`].
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.shared.is_current(self.key, self.life)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.explicit && !self.settled.swap(true, Ordering::Relaxed) {
            self.shared.give_up(self.key, self.life, self.offset);
        }
    }
}
