//! Records the outcomes of deliveries: the answers of workers, and expired leases.

use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, Offset, TopicPartition};

use super::keys::Rank;
use super::locks::lasts_with_the_lock;
use super::messages::Messages;
use crate::call::{DeliveryId, Outcome, Output, Settled, Settlement, Ticket, WorkerReply};
use crate::error::ReadError;
use crate::format::{Attachment, DeadCause, End, Message, State, WorkerId};
use crate::policy::UNLIMITED_FAILURES;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::{headers, limits};

/// The longest `correlation-id` that is copied to a reply, as in AMQP.
const CORRELATION_ID_BYTES: usize = 255;

impl Messages {
    pub(super) fn settle(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        Settlement { id, outcome }: Settlement,
    ) -> Result<Settled, ReadError> {
        let offset = id.offset;
        if id.resets != self.ledger.origin.resets || offset >= self.ledger.frontier {
            return Ok(Settled::LeaseLost);
        }
        let Some(message) = self.message(offset) else { return Ok(Settled::AlreadyEnded) };
        self.plant_early_state(round, &message, &outcome);
        let is_old = id.number != message.deliveries && !is_planted(Planted::AcceptOldReceipt);
        if is_old || id.number == 0 {
            return Ok(Settled::LeaseLost);
        }
        if !matches!(outcome, Outcome::Extend(_) | Outcome::Resume(_)) {
            self.credit_worker(offset);
        }
        let is_leased = matches!(message.state, State::Leased { .. });
        let settled = match outcome {
            _ if self.policy.is_strict && message.is_unanswered && !is_leased => Settled::LeaseLost,
            // The lease lasts as long as the lock of its session.
            Outcome::Extend(_) | Outcome::Resume(_) if lasts_with_the_lock(&message) => {
                Settled::Accepted
            }
            Outcome::Step(step) => self.apply_step(round, ticket, (id, message), *step)?,
            Outcome::Return(headers, fate) => {
                self.give_back(round, ticket, (id, message), headers, fate)?
            }
            Outcome::DoneInTurn
                if self.follows(offset, &message, Rank::Leased)
                    || self.follows(offset, &message, Rank::Started) =>
            {
                let Some(lease) = self.index.leases.get_mut(offset) else {
                    return Ok(Settled::LeaseLost);
                };
                lease.is_done = true;
                Settled::Early
            }
            // As in SQS, a worker can still remove a message that it has leased, but its outputs keep the order.
            Outcome::Done { .. }
                if (!is_leased || outcome != Outcome::DONE)
                    && self.is_overtaking(offset, &message) =>
            {
                if is_leased {
                    self.revoke(round, offset, message);
                    self.break_series(round, offset);
                }
                Settled::LeaseLost
            }
            Outcome::DoneInTurn => self.apply(round, ticket, id, message, Outcome::DONE)?,
            Outcome::Resume(length) if is_leased => {
                let old = self.index.leases.get(offset).cloned();
                let settled =
                    self.apply(round, ticket, id, message, Outcome::Extend(Some(length)))?;
                if let Some((old, new)) = old.zip(self.index.leases.get_mut(offset)) {
                    new.is_shortened = old.is_shortened || new.end < old.end;
                }
                settled
            }
            outcome => self.apply(round, ticket, id, message, outcome)?,
        };
        self.continue_series(round, &message);
        Ok(settled)
    }

    /// Counts a settlement for the worker that has a message.
    pub(super) fn credit_worker(&mut self, offset: Offset) {
        if let Some(worker) = self.index.leases.get(offset).and_then(|it| it.worker.as_deref()) {
            self.roster.settled(WorkerId::of(worker));
        }
    }

    /// Applies the outcome of a message's latest delivery.
    pub(super) fn apply(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        id: DeliveryId,
        message: Message,
        outcome: Outcome<TopicPartition>,
    ) -> Result<Settled, ReadError> {
        let offset = id.offset;
        let answered = Message { is_unanswered: false, ..message };
        match (outcome, message.state) {
            // After the lease has expired, this still saves a repeated delivery.
            (Outcome::Done { mut outputs, reply }, state)
                if message.is_unanswered || matches!(state, State::Leased { .. }) =>
            {
                // A reply needs the record of its request, which may take long to read.
                let lacks_request = reply.is_some()
                    && !(round.has_budget(Phase::Deliver) && self.can_read(round, offset));
                // The outputs of a series keep its order.
                let must_wait =
                    || !round.has_outbox_room() || self.follows(offset, &message, Rank::Leased);
                if lacks_request || ((!outputs.is_empty() || reply.is_some()) && must_wait()) {
                    return Ok(Settled::OutboxFull);
                }
                if let Some(reply) = reply
                    && let Found::Record(request) = self.record(round, offset)?
                    && let Err(error) =
                        add_reply(round, ticket, &request.record, *reply, &mut outputs)
                {
                    let outcome = Outcome::Reject { error: format!("reply not sent: {error}") };
                    self.settle(round, ticket, Settlement { id, outcome })?;
                    return Ok(Settled::LeaseLost);
                }
                outputs.into_iter().for_each(|it| round.output(it.destination, it.record));
                self.end(round, offset, End::Done);
            }
            (Outcome::Retry { delay, error }, State::Leased { .. }) => {
                if self.is_last_attempt(&message) {
                    self.fail_request(round, offset, "all attempts at the request have failed");
                }
                self.fail(round, offset, answered, delay);
                self.note_error(round, offset, error);
                self.break_series(round, offset);
            }
            (Outcome::Reject { error }, State::Leased { .. }) => {
                let reason = format!("a worker has rejected the request: {error}");
                self.fail_request(round, offset, &reason);
                let failures = message.failures.saturating_add(1);
                self.dead_letter(
                    round,
                    offset,
                    Message { failures, ..answered },
                    DeadCause::Rejected,
                );
                self.note_error(round, offset, error);
                self.break_series(round, offset);
            }
            (Outcome::Release, State::Leased { .. }) => {
                self.set(round, offset, Message { state: State::Ready, ..message });
                self.break_series(round, offset);
            }
            (Outcome::Extend(length), State::Leased { lease_ms }) => {
                let length = length.unwrap_or(Duration::from_millis(lease_ms.into()));
                let worker = self.index.leases.get(offset).and_then(|lease| lease.worker.clone());
                self.lease(round, offset, message, length, worker);
            }
            (Outcome::Resume(length), State::Ready | State::Waiting { .. })
                if self.can_resume(offset, &message) =>
            {
                // It is still the same attempt.
                let failures = message.failures.saturating_sub(1);
                self.lease(round, offset, Message { failures, ..answered }, length, None);
            }
            _ if message.is_unanswered => return Ok(Settled::LeaseLost),
            // The worker repeats a call whose reply was lost.
            (Outcome::Retry { .. }, _)
            | (Outcome::Reject { .. }, State::Dead { .. })
            | (Outcome::Release, State::Ready) => {}
            _ => return Ok(Settled::LeaseLost),
        }
        Ok(Settled::Accepted)
    }

    fn is_last_attempt(&self, message: &Message) -> bool {
        message.failures.saturating_add(1).min(UNLIMITED_FAILURES - 1) >= self.policy.failures_max
    }

    /// Ends the wait of the call that has sent a message, if there is one. If the record cannot be read
    /// at once, the call times out.
    fn fail_request(&self, round: &mut Round<'_>, offset: Offset, reason: &str) {
        // An older node would take this for a reply.
        let is_understood = round.partition.level() >= FeatureLevel::FOURTEEN;
        if !is_understood || !round.has_budget(Phase::Deliver) || !self.can_read(round, offset) {
            return;
        }
        let Ok(Found::Record(stored)) = self.record(round, offset) else { return };
        let address = headers::text(&stored.record, headers::REPLY_TO);
        if let Some((node, request)) = address.and_then(headers::parse_reply_address) {
            let end = reason.floor_char_boundary(limits::ERROR_TEXT_BYTES_MAX);
            let mut record = PlainRecord::default();
            record.set_header(headers::REJECTED, reason[..end].to_owned());
            round.draft.responses.push(WorkerReply { node, request, record });
        }
    }

    pub(super) fn expire_leases(&mut self, round: &mut Round<'_>) {
        let now = round.now.monotonic;
        if self.index.lease_check.is_none_or(|check| now < check) {
            return;
        }
        let expired = self.index.leases.iter().filter(|(_, lease)| lease.end <= now);
        let expired = expired.filter_map(|(offset, _)| Some((offset, self.message(offset)?)));
        // Only the first message of a series has failed. The worker may not have reached the others.
        let mut expired: Vec<_> = expired
            .map(|(offset, it)| (!self.follows(offset, &it, Rank::Leased), offset, it))
            .collect();
        // Later messages go first, so that none is taken for the first of its series in the next round.
        expired.sort_by_key(|(is_first, ..)| *is_first);
        for (is_first, offset, message) in expired {
            if !round.has_budget(Phase::Prepare) {
                return;
            }
            let message = Message { is_unanswered: true, ..message };
            if is_first {
                let is_shortened = self.index.leases.get(offset).is_some_and(|it| it.is_shortened);
                self.fail(round, offset, message, None);
                self.continue_series(round, &message);
                if is_shortened {
                    self.return_ahead(offset);
                }
            } else {
                self.set(round, offset, Message { state: State::Ready, ..message });
            }
        }
        let next = self.index.leases.values().map(|lease| lease.end).min();
        self.index.lease_check = next.map(|end| end.max(now + limits::LEASE_CHECK_INTERVAL));
    }

    /// Counts a failure, and schedules the next attempt unless this was the last one.
    pub(super) fn fail(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        mut message: Message,
        delay: Option<Duration>,
    ) {
        message.failures = message.failures.saturating_add(1).min(UNLIMITED_FAILURES - 1);
        if message.failures >= self.policy.failures_max {
            let cause =
                if message.is_unanswered { DeadCause::LeaseExpired } else { DeadCause::Failed };
            return self.dead_letter(round, offset, message, cause);
        }
        let chosen_ms = delay.map(|delay| i64::try_from(delay.as_millis()).unwrap_or(i64::MAX));
        let delay_ms =
            chosen_ms.unwrap_or_else(|| self.policy.retry_delay_ms(offset, message.failures));
        let delay_ms =
            if delay_ms == 0 { self.yielding_delay_ms(round, &message) } else { delay_ms };
        let due = round.now.time.saturating_add_millis(delay_ms);
        message.state = if delay_ms == 0 { State::Ready } else { State::Waiting { due } };
        self.set(round, offset, message);
    }

    /// The oldest message is delivered first. One that fails forever and returns at once would therefore keep
    /// all others from their workers, so it steps back while they wait.
    fn yielding_delay_ms(&self, round: &Round<'_>, failed: &Message) -> i64 {
        let is_untried = |(offset, _)| {
            self.message(offset).is_some_and(|it| it.failures < limits::YIELDING_FAILURES)
        };
        let yields = self.policy.failures_max == UNLIMITED_FAILURES
            && failed.failures >= limits::YIELDING_FAILURES
            && (self.has_backlog(round)
                || self.index.ready.len() > limits::YIELDING_SEARCH
                || self.index.ready.iter().any(is_untried));
        if yields {
            limits::YIELDING_BASE_MS << failed.failures.min(limits::YIELDING_DOUBLINGS)
        } else {
            0
        }
    }

    fn note_error(&self, round: &mut Round<'_>, offset: Offset, mut error: String) {
        if !error.is_empty() && self.message(offset).is_some() {
            error.truncate(error.floor_char_boundary(limits::ERROR_TEXT_BYTES_MAX));
            round.attach(self.id, offset, Attachment::Error(error));
        }
    }
}

/// Sends a reply to the node that its request names, or adds it to the outputs. Without a valid
/// address, it is discarded. Fails if the topic does not accept it.
fn add_reply(
    round: &mut Round<'_>,
    ticket: Ticket,
    request: &PlainRecord,
    mut reply: PlainRecord,
    outputs: &mut Vec<Output<TopicPartition>>,
) -> Result<(), String> {
    let address = headers::text(request, headers::REPLY_TO);
    let Some(address) = address.filter(|it| it.len() <= limits::TOPIC_NAME_BYTES_MAX) else {
        return Ok(());
    };
    let correlation_id = request.header(headers::CORRELATION_ID);
    if let Some(id) = correlation_id.filter(|id| id.len() <= CORRELATION_ID_BYTES) {
        // A slice would keep the whole batch of each request in memory.
        reply.set_header(headers::CORRELATION_ID, id.to_vec());
    }
    if let Some((node, request)) = headers::parse_reply_address(address) {
        round.draft.responses.push(WorkerReply { node, request, record: reply });
        return Ok(());
    }
    round.partition.check_reply(ticket, address, reply.memory_bytes())?;
    if let Some(topic) = round.partition.destination(address) {
        let destination = topic.partition_for(&reply, round.partition.name().1);
        outputs.push(Output { destination, record: reply });
    }
    Ok(())
}
