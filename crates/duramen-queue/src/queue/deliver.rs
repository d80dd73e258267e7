//! Leases deliverable messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_record::PlainRecord;
use duramen_types::{Offset, Timestamp};

use super::messages::Messages;
use crate::call::{Delivery, DeliveryId, Reply, Series, Take, Taken};
use crate::error::ReadError;
use crate::format::{DeadCause, End, LedgerChange, Message, State, StoredRecord};
use crate::records::Found;
use crate::round::{Phase, Round};

impl Messages {
    /// Number of further messages that may be leased.
    pub(super) fn lease_room(&self) -> usize {
        self.policy.in_flight_max.saturating_sub(self.index.leases.len())
    }

    /// Returns the suspect that a worker may take.
    pub(super) fn suspect_for(&self, worker: &str) -> Option<Offset> {
        self.index.suspects.first().filter(|_| !self.index.suspect_holders.contains(worker))
    }

    /// Returns when the next waiting message is due.
    pub(super) fn promotion_due(&self, round: &Round<'_>) -> Option<Duration> {
        let (due, _) = self.index.waiting.first().filter(|_| !is_planted(Planted::LoseWakeup))?;
        Some(round.now.check_at(*due))
    }

    /// Marks due messages as ready.
    pub(super) fn promote_due(&mut self, round: &mut Round<'_>) {
        while round.has_budget(Phase::Prepare)
            && let Some(&(due, offset)) = self.index.waiting.first()
            && due < round.now.reached
            && let Some(message) = self.message(offset)
        {
            self.set(round, offset, Message { state: State::Ready, ..message });
        }
    }

    /// Leases messages for one call. A suspect is delivered alone, and a worker holds only one.
    /// `count` is the worker's share of the deliverable messages. Series can add to it.
    pub(super) fn take(
        &mut self,
        round: &mut Round<'_>,
        take: &Take,
        series: Series,
        mut count: usize,
        since: Duration,
    ) -> Result<Option<Taken>, ReadError> {
        let worker = (!take.worker.is_empty()).then(|| Arc::<str>::from(take.worker.as_str()));
        let lease = take.lease.unwrap_or(self.policy.lease);
        let lease = self.policy.worker_timeout.map_or(lease, |timeout| lease.min(timeout));
        let (mut bytes, mut is_suspect) = (0, false);
        let mut deliveries = Vec::with_capacity(count.min(self.index.ready.len()));
        // The next message of each series.
        let mut followers = BTreeSet::new();
        let most = take.messages_max.min(self.lease_room());
        while !is_suspect && deliveries.len() < most && round.has_budget(Phase::Deliver) {
            let suspect = self.suspect_for(&take.worker).filter(|_| deliveries.is_empty());
            let head = self.index.ready.first().filter(|_| count > 0);
            let follower = followers.first().copied().filter(|place| {
                series == Series::ByKey
                    || head.is_none_or(|head| *place < self.index.ready.place(head))
            });
            let follower =
                follower.and_then(|place| followers.take(&place)).map(|(_, offset)| offset);
            let Some(offset) = suspect.or(follower).or(head) else { break };
            let Some(message) = self.message(offset) else { break };
            if !self.load_or_wait(round, offset) {
                break;
            }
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
            deliveries.push(self.deliver(round, message, record, lease, worker.clone()));
            is_suspect = suspect.is_some();
            count -= usize::from(follower.is_none());
            if series == Series::Off || message.key.is_none() {
                self.series.remove(offset);
            } else {
                self.series.insert(offset, deliveries[0].id);
                followers.extend(
                    self.next_in_series(offset, &message).map(|it| self.index.ready.place(it)),
                );
            }
        }
        // A message that expired may have unblocked an earlier one of its key.
        deliveries.sort_unstable_by_key(|delivery| self.index.ready.place(delivery.id.offset));
        let waited = round.now.monotonic.saturating_sub(since);
        Ok((!deliveries.is_empty()).then_some(Taken { deliveries, lease, waited, is_suspect }))
    }

    /// Starts a new delivery of a record's message.
    pub(super) fn deliver(
        &mut self,
        round: &mut Round<'_>,
        mut message: Message,
        record: PlainRecord,
        lease: Duration,
        worker: Option<Arc<str>>,
    ) -> Delivery {
        if record.offset < round.cold_end && !self.has_copy(round, record.offset) {
            self.tier_waits.clear();
        }
        debug_assert!(
            message.state == State::Ready || self.ledger.deferred.get(record.offset).is_some(),
            "only a ready or a deferred message may be delivered"
        );
        debug_assert!(self.lease_room() > 0, "a delivery must not exceed max.in.flight");
        debug_assert!(
            message.failures < self.policy.failures_max,
            "a delivery must not exceed max.deliveries"
        );
        round.spend(record.memory_bytes() >> 10);
        message.deliveries = message.deliveries.saturating_add(1);
        self.lease(round, record.offset, message, lease, worker);
        let id = DeliveryId {
            resets: self.ledger.origin.resets,
            offset: record.offset,
            number: message.deliveries,
        };
        Delivery { id, attempt: message.failures.saturating_add(1), record }
    }

    /// Adds the time of each message's first delivery.
    pub(super) fn with_first_times(&mut self, taken: Taken, now: Timestamp) -> Reply {
        let times = taken
            .deliveries
            .iter()
            .map(|delivery| {
                let first = self.first_times.get(delivery.id.offset).copied().unwrap_or(now);
                self.first_times.insert(delivery.id.offset, first);
                first
            })
            .collect();
        Reply::TakenWithTimes(taken, times)
    }

    /// Like [`Self::living`], with the results of the rules.
    pub(super) fn deliverable(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
    ) -> Result<Option<StoredRecord>, ReadError> {
        Ok(self.living(round, offset, message)?.and_then(|it| self.adopt_late(round, it, message)))
    }

    /// Reads the record of a ready message. If it must not be delivered, the message ends or dies.
    pub(super) fn living(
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
            Found::Record(stored) if self.is_expired(&stored, &message, round.now) => {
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
        let now = round.now.monotonic;
        let (since, is_done) =
            self.index.leases.get(offset).map_or((now, false), |it| (it.since, it.is_done));
        let left = self.policy.worker_timeout.map(|timeout| (since + timeout).saturating_sub(now));
        let length = left.map_or(length, |left| length.min(left));
        let lease_ms = u32::try_from(length.as_millis()).unwrap_or(u32::MAX);
        self.set(round, offset, Message { state: State::Leased { lease_ms }, ..message });
        if self.policy.is_suspect(&message) {
            self.index.suspect_holders.extend(worker.clone());
        }
        if let Some(lease) = self.index.leases.get_mut(offset) {
            lease.worker = worker;
            lease.since = since;
            lease.is_done = is_done;
        }
    }
}
