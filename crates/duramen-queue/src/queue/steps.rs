//! A step is the work on one message of a session: a worker gets the message with the state, and its
//! settlement, the new state and its outputs share one entry.
//!
//! Invariant: a key has a lock or the lease of a step, but never both. So the state cannot change
//! between the delivery and the settlement of a step.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_types::{Offset, TopicPartition};

use super::keys::Rank;
use super::locks::Locks;
use super::messages::Messages;
use crate::call::{DeliveryId, Outcome, Settled, Take, Taken, Ticket};
use crate::error::ReadError;
use crate::format::{LedgerChange, Message, State};
use crate::limits;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::session_call::{SessionReply, Step};

impl Messages {
    /// Leases the first messages of free sessions. Returns `None` if there is none.
    pub(super) fn take_steps(
        &mut self,
        round: &mut Round<'_>,
        locks: &Locks,
        take: &Take,
        waited: Duration,
    ) -> Result<Option<SessionReply>, ReadError> {
        let worker = (!take.worker.is_empty()).then(|| Arc::<str>::from(take.worker.as_str()));
        let lease = take.lease.unwrap_or(self.policy.lease);
        let most = take.messages_max.clamp(1, limits::CALL_MESSAGES_MAX).min(self.lease_room());
        let mut deliveries = Vec::new();
        let mut states = Vec::new();
        let mut bytes = 0;
        while deliveries.len() < most
            && let Some(free) = self.next_free(round, locks)?
        {
            let state = self.state(round, free.key)?;
            let state_bytes = state.as_ref().map_or(0, Bytes::len);
            bytes += free.record.memory_bytes() + state_bytes;
            if deliveries.is_empty() {
                self.write(round, LedgerChange::Worker(take.worker.clone()));
            } else if bytes > take.bytes_max.min(limits::REPLY_BYTES_MAX) {
                break;
            }
            round.spend(state_bytes >> 10);
            deliveries.push(self.deliver(round, free.message, free.record, lease, worker.clone()));
            // A slice would keep the whole entry of each state in memory.
            states.push(state.map(|it| Bytes::copy_from_slice(&it)));
        }
        if deliveries.is_empty() {
            return Ok(None);
        }
        Ok(Some(SessionReply::Steps(
            Taken { deliveries, lease, waited, is_suspect: false },
            states,
        )))
    }

    /// Finishes a leased message and stores the state of its session: both or neither.
    pub(super) fn apply_step(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        (id, message): (DeliveryId, Message),
        step: Step<TopicPartition>,
    ) -> Result<Settled, ReadError> {
        let is_held = self.policy.has_sessions && matches!(message.state, State::Leased { .. });
        let Some(key) = message.key.filter(|_| is_held) else { return Ok(Settled::LeaseLost) };
        // The holder of a lock has several messages, and an earlier step may have to be repeated.
        if self.index.keys.first_of(key, Rank::Leased, Offset::ZERO) != Some(id.offset) {
            return Ok(Settled::OutboxFull);
        }
        let mut session = self.session(key);
        if session.lock.is_none() && session.state_at.is_none() && step.state.is_some() {
            // Only the record has the name of a new session.
            if !round.has_budget(Phase::Deliver) || !self.can_read(round, id.offset) {
                return Ok(Settled::OutboxFull);
            }
            let Found::Record(stored) = self.record(round, id.offset)? else {
                let error = "the record was deleted before its step".to_owned();
                return self.fail_step(round, ticket, (id, message), error);
            };
            session.name = stored.record.key.unwrap_or_default().to_vec();
        }
        if let Err(error) = self.check_room_for_state(round, key, step.state.as_ref()) {
            // The holder's next step may build on this one, so it must not pass it.
            if session.lock.is_some() {
                return Ok(Settled::OutboxFull);
            }
            return self.fail_step(round, ticket, (id, message), error.to_string());
        }
        let done = Outcome::Done { outputs: step.outputs, reply: step.reply };
        let settled = self.apply(round, ticket, id, message, done)?;
        let written = session.lock.as_ref().map_or(0, |lock| lock.written);
        let is_outdated = step.number > 0 && step.number <= written;
        if settled == Settled::Accepted && !is_outdated {
            if let Some(lock) = &mut session.lock {
                lock.written = lock.written.max(step.number);
            }
            self.store_state(round, key, session, step.state);
        }
        Ok(settled)
    }

    /// Counts a failure, so that the cause shows in the message's history and in its dead letter.
    fn fail_step(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        (id, message): (DeliveryId, Message),
        error: String,
    ) -> Result<Settled, ReadError> {
        self.apply(round, ticket, id, message, Outcome::Retry { delay: None, error })?;
        Ok(Settled::LeaseLost)
    }

    /// Stores the state of a step before its lease is checked, if the process has this deliberate bug.
    pub(super) fn plant_early_state(
        &mut self,
        round: &mut Round<'_>,
        message: &Message,
        outcome: &Outcome<TopicPartition>,
    ) {
        if is_planted(Planted::StateWithoutLease)
            && let (Outcome::Step(step), Some(key)) = (outcome, message.key)
            && self.session(key).state_at.is_some()
        {
            self.store_state(round, key, self.session(key), step.state.clone());
        }
    }
}
