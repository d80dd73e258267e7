//! Leases deliverable messages to the calls that wait for them.

use std::sync::Arc;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_types::Offset;

use super::Queue;
use crate::call::{Call, Delivery, DeliveryId, Reply, Take, Taken, Ticket};
use crate::error::ReadError;
use crate::format::{DeadCause, End, LedgerChange, Message, State, StoredRecord};
use crate::limits;
use crate::records::Found;
use crate::round::{Phase, Round};

/// If a watching worker does not take its message within this time, the next one is notified.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(10);

/// How often waiting calls check whether other queues have made room in a full partition.
const ROOM_INTERVAL: Duration = Duration::from_millis(250);

/// A call that waits for messages.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) ticket: Ticket,
    /// `None` if the call only watches for messages.
    pub(super) take: Option<Take>,
    since: Duration,
    deadline: Duration,
}

impl Waiter {
    pub(super) fn new(ticket: Ticket, call: Call, now: Duration) -> Self {
        let deadline = now.saturating_add(call.wait());
        let take = match call {
            Call::Take(take) => Some(Take {
                messages_max: take.messages_max.clamp(1, limits::CALL_MESSAGES_MAX),
                bytes_max: take.bytes_max.min(limits::REPLY_BYTES_MAX),
                ..take
            }),
            _ => None,
        };
        Self { ticket, take, since: now, deadline }
    }

    fn empty_reply(&self) -> Reply {
        if self.take.is_some() { Reply::Taken(Taken::default()) } else { Reply::Available(false) }
    }
}

impl Queue {
    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        let place = self.waiters.iter().position(|waiter| waiter.ticket == ticket);
        place.and_then(|place| self.waiters.remove(place)).is_some()
    }

    /// Number of further messages that may be leased.
    pub(super) fn lease_room(&self) -> usize {
        self.policy.in_flight_max.saturating_sub(self.index.leases.len())
    }

    fn deliverable_count(&self) -> usize {
        (self.index.ready.len() + self.index.suspects.len()).min(self.lease_room())
    }

    pub(super) fn serve_waiters(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        if self.waiters.is_empty() {
            return Ok(());
        }
        self.promote_due(round);
        let wanted = self.waiters.iter().map(|it| it.take.as_ref().map_or(1, |it| it.messages_max));
        let wanted = wanted.sum::<usize>().min(self.lease_room());
        self.examine(round, |queue, _| queue.index.ready.len() < wanted)?;
        let mut notified = 0;
        for waiter in std::mem::take(&mut self.waiters) {
            let deliverable = self.deliverable_count();
            let reply = match &waiter.take {
                Some(take) if deliverable > 0 => {
                    self.take(round, take, waiter.since)?.map(Reply::Taken)
                }
                None if deliverable > notified => {
                    notified += 1;
                    Some(Reply::Available(true))
                }
                _ => None,
            };
            let grace = if self.is_behind(round) { limits::EXAMINE_GRACE } else { Duration::ZERO };
            let is_over = round.now.monotonic >= waiter.deadline.saturating_add(grace);
            match reply.or_else(|| is_over.then(|| waiter.empty_reply())) {
                Some(reply) => round.reply(waiter.ticket, reply),
                None => self.waiters.push_back(waiter),
            }
        }
        Ok(())
    }

    /// Whether the next round may find messages although nothing else changes.
    fn is_behind(&self, round: &Round<'_>) -> bool {
        let has_backlog = self.ledger.frontier < round.offsets.end && self.has_room(round);
        let may_examine = has_backlog && self.index.ready.is_empty() && self.lease_room() > 0;
        may_examine || !round.has_budget(Phase::Prepare)
    }

    /// Returns the time at which the waiting calls need the next round.
    pub(super) fn waiters_due(&self, round: &Round<'_>) -> Option<Duration> {
        let now = round.now.monotonic;
        let deadline = self.waiters.iter().map(|waiter| waiter.deadline).min()?;
        // A call that takes messages waits beside a suspect only if its worker holds one.
        let may_be_served = |it: &Waiter| it.take.is_none() || !self.index.ready.is_empty();
        let next = if self.is_behind(round) {
            Some(now)
        } else if self.deliverable_count() > 0 && self.waiters.iter().any(may_be_served) {
            Some(now + NOTIFY_INTERVAL)
        } else if is_planted(Planted::LoseWakeup) {
            None
        } else {
            self.index.waiting.first().map(|(due, _)| round.now.check_at(*due))
        };
        let is_full = round.open_messages >= limits::PARTITION_OPEN_MESSAGES_MAX;
        [Some(deadline), next, is_full.then_some(now + ROOM_INTERVAL)].into_iter().flatten().min()
    }

    /// Marks due messages as ready.
    fn promote_due(&mut self, round: &mut Round<'_>) {
        while round.has_budget(Phase::Prepare)
            && let Some(&(due, offset)) = self.index.waiting.first()
            && due < round.now.reached
            && let Some(message) = self.message(offset)
        {
            self.set(round, offset, Message { state: State::Ready, ..message });
        }
    }

    /// Leases messages for one call. A suspect is delivered alone, and a worker holds only one.
    fn take(
        &mut self,
        round: &mut Round<'_>,
        take: &Take,
        since: Duration,
    ) -> Result<Option<Taken>, ReadError> {
        let worker = (!take.worker.is_empty()).then(|| Arc::<str>::from(take.worker.as_str()));
        let takes_suspect = !self.index.suspect_holders.contains(take.worker.as_str());
        let lease = take.lease.unwrap_or(self.policy.lease);
        let count = take.messages_max.min(self.lease_room());
        let (mut bytes, mut is_suspect) = (0, false);
        let mut deliveries = Vec::with_capacity(count.min(self.index.ready.len()));
        while !is_suspect && deliveries.len() < count && round.has_budget(Phase::Deliver) {
            let suspect = self.index.suspects.first();
            let suspect = suspect.filter(|_| takes_suspect && deliveries.is_empty());
            let Some(offset) = suspect.or_else(|| self.index.ready.first()) else { break };
            let Some(mut message) = self.message(offset) else { break };
            let Some(StoredRecord { record, .. }) = self.deliverable(round, offset, message)?
            else {
                continue;
            };
            let record_bytes = record.memory_bytes();
            bytes += record_bytes;
            if deliveries.is_empty() {
                self.write(round, LedgerChange::Worker(take.worker.clone()));
            } else if bytes > take.bytes_max {
                break;
            }
            round.spend(record_bytes >> 10);
            message.deliveries = message.deliveries.saturating_add(1);
            self.lease(round, offset, message, lease, worker.clone());
            let resets = self.ledger.origin.resets;
            let id = DeliveryId { resets, offset, number: message.deliveries };
            deliveries.push(Delivery { id, attempt: message.failures.saturating_add(1), record });
            is_suspect = suspect.is_some();
        }
        // A message that expired may have unblocked an earlier one of its key.
        deliveries.sort_unstable_by_key(|delivery| delivery.id.offset);
        let waited = round.now.monotonic.saturating_sub(since);
        Ok((!deliveries.is_empty()).then_some(Taken { deliveries, lease, waited, is_suspect }))
    }

    /// Reads the record of a ready message. If it must not be delivered, the message ends or dies.
    fn deliverable(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
    ) -> Result<Option<StoredRecord>, ReadError> {
        match self.record(round, offset)? {
            Found::Trimmed | Found::Skipped => self.end(round, offset, End::Trimmed),
            _ if offset < self.first_offset => self.end(round, offset, End::Trimmed),
            Found::TooLarge => self.dead_letter(round, offset, message, DeadCause::TooLarge),
            // `max.deliveries` was lowered.
            _ if message.failures >= self.policy.failures_max => {
                self.dead_letter(round, offset, message, DeadCause::Failed);
            }
            // A redrive overrides the time to live.
            Found::Record(stored)
                if message.redrives == 0 && self.policy.is_expired(&stored, round.now.reached) =>
            {
                self.expire(round, offset, message);
            }
            Found::Record(stored) => return Ok(Some(stored)),
        }
        Ok(None)
    }

    /// Starts or restarts a lease.
    pub(super) fn lease(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
        length: Duration,
        worker: Option<Arc<str>>,
    ) {
        let lease_ms = u32::try_from(length.as_millis()).unwrap_or(u32::MAX);
        self.set(round, offset, Message { state: State::Leased { lease_ms }, ..message });
        if self.policy.is_suspect(&message) {
            self.index.suspect_holders.extend(worker.clone());
        }
        if let Some(lease) = self.index.leases.get_mut(offset) {
            lease.worker = worker;
        }
    }
}
