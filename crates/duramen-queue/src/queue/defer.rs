//! Messages that a worker returns with new headers, or sets aside until it asks for them.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::Offset;

use super::CallError;
use super::locks::{Locks, WITH_THE_LOCK};
use super::messages::Messages;
use super::ready::Facts;
use crate::call::{DeliveryId, Fate, Outcome, Reply, Settled, Taken, Ticket};
use crate::error::{QueueError, ReadError};
use crate::format::{Attachment, LedgerChange, Message, State};
use crate::limits;
use crate::records::Found;
use crate::report::Counted;
use crate::round::{Phase, Round};
use crate::session_call::SessionLock;

impl Messages {
    /// Applies [`Outcome::Return`] to the latest delivery of a message.
    pub(super) fn give_back(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        (id, message): (DeliveryId, Message),
        headers: Vec<(String, Option<Bytes>)>,
        fate: Fate,
    ) -> Result<Settled, ReadError> {
        // The entry gets a copy of the whole record.
        let needs_record = matches!(message.state, State::Leased { .. }) && !headers.is_empty();
        if needs_record && !(round.has_budget(Phase::Prepare) && self.can_read(round, id.offset)) {
            return Ok(Settled::OutboxFull);
        }
        self.return_now(round, ticket, (id, message), headers, fate)
    }

    /// Like [`Self::give_back`]. The caller has checked that the record can be read.
    pub(super) fn return_now(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        (id, message): (DeliveryId, Message),
        headers: Vec<(String, Option<Bytes>)>,
        mut fate: Fate,
    ) -> Result<Settled, ReadError> {
        let is_leased = matches!(message.state, State::Leased { .. });
        if is_leased
            && !headers.is_empty()
            && !self.change_headers(round, id.offset, headers.into_iter().collect())?
        {
            fate = Fate::Reject("the message would be too large with its new headers".to_owned());
        }
        let outcome = match fate {
            Fate::Retry => Outcome::Retry { delay: None, error: String::new() },
            Fate::Reject(error) => Outcome::Reject { error },
            Fate::Defer if is_leased || message.state == State::Deferred => {
                self.set(
                    round,
                    id.offset,
                    Message { state: State::Deferred, is_unanswered: false, ..message },
                );
                return Ok(Settled::Accepted);
            }
            Fate::Defer => return Ok(Settled::LeaseLost),
        };
        self.apply(round, ticket, id, message, outcome)
    }

    /// Returns `false` if the record could no longer be delivered.
    fn change_headers(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        headers: BTreeMap<String, Option<Bytes>>,
    ) -> Result<bool, ReadError> {
        let Found::Record(mut stored) = self.record(round, offset)? else { return Ok(true) };
        stored.record.headers.retain(|(name, _)| !headers.contains_key(name));
        stored.record.headers.extend(headers.into_iter().filter(|(_, value)| value.is_some()));
        let fits = stored.record.memory_bytes() <= limits::MESSAGE_BYTES_MAX;
        if fits {
            // The headers include the priority and the time to live.
            if self.policy.looks_ahead() {
                self.index.ready.learn(offset, Facts::of(&stored.record, &self.policy));
            }
            self.index.front.take_if(|(front, _)| *front == offset);
            round.attach(self.id, offset, Attachment::Record(stored));
        }
        Ok(fits)
    }

    pub(super) fn recall(
        &mut self,
        round: &mut Round<'_>,
        mut offsets: Vec<Offset>,
        lock: Option<SessionLock>,
        locks: &Locks,
    ) -> Result<Taken, CallError> {
        self.check_sessions(lock.is_some())?;
        let session = lock.map(|lock| locks.held(round, &lock)).transpose()?;
        offsets.sort_unstable();
        offsets.dedup();
        if offsets.len() > self.lease_room() {
            return Err(QueueError::invalid("offsets", "would exceed max.in.flight").into());
        }
        let (mut found, mut bytes) = (Vec::new(), 0);
        for offset in offsets {
            let message = self.message(offset).filter(|it| {
                match session {
                    // Only the holder can have leased it, and may not have got the reply.
                    Some(_) => it.key == session && self.ledger.deferred.get(offset).is_some(),
                    None => it.state == State::Deferred,
                }
            });
            let message = message.ok_or(QueueError::NotDeferred(offset))?;
            if !self.can_read(round, offset) {
                return Err(QueueError::Examining(round.cold_end).into());
            }
            let mut record = self
                .deliverable(round, offset, message)?
                .ok_or(QueueError::NotDeferred(offset))?
                .record;
            // Each record may come from another batch.
            record.copy_out();
            bytes += record.memory_bytes();
            if !found.is_empty()
                && (bytes > limits::REPLY_BYTES_MAX || !round.has_budget(Phase::Deliver))
            {
                return Err(QueueError::invalid(
                    "offsets",
                    format!("name too much for one call: ask for {} messages", found.len()),
                )
                .into());
            }
            found.push((message, record));
        }
        self.write(round, LedgerChange::Worker(String::new()));
        let lease = if session.is_some() { WITH_THE_LOCK } else { self.policy.lease };
        let deliveries = found
            .into_iter()
            .map(|(message, record)| self.deliver(round, message, record, lease, None))
            .collect();
        let lease = session.map_or(lease, |key| locks.left(key, round.now.monotonic));
        Ok(Taken { deliveries, lease, ..Taken::default() })
    }

    pub(super) fn count_deferred(&self) -> Reply {
        Reply::Counted(Counted { selected: self.index.deferred as u64, ..Counted::default() })
    }
}
