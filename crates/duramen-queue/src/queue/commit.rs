//! Applies a [`Commit`]: all of its parts share one entry, or nothing changes.
//!
//! Invariant: the checks come first, and no part can fail or wait after them.

use super::CallError;
use super::keys::Rank;
use super::locks::Locks;
use super::messages::Messages;
use crate::call::{Commit, Outcome, Settled, Settlement, Ticket};
use crate::error::QueueError;
use crate::format::{Message, State};
use crate::limits;
use crate::records::Found;
use crate::round::Round;

impl Messages {
    pub(super) fn commit(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        locks: &Locks,
        Commit { settlements, state, outputs }: Commit,
    ) -> Result<Settled, CallError> {
        let leased: Option<Vec<_>> = settlements.iter().map(|it| self.leased(it)).collect();
        let Some(messages) = leased else { return Ok(Settled::LeaseLost) };
        if !outputs.is_empty() && !round.has_outbox_room() {
            return Ok(Settled::OutboxFull);
        }
        if !self.can_change_headers(round, &settlements)? {
            return Ok(Settled::OutboxFull);
        }
        if let Some(new) = state {
            let key = locks.held(round, &new.lock)?;
            let written = self.session(key).lock.map_or(0, |lock| lock.written);
            // Without a settlement, only the number keeps a repeated call from sending again.
            if settlements.is_empty() && new.number <= written {
                return Ok(Settled::AlreadyEnded);
            }
            self.set_state(round, key, new.state, new.number)?;
        }
        for (Settlement { id, outcome }, message) in settlements.into_iter().zip(messages) {
            self.credit_worker(id.offset);
            let settled = match outcome {
                Outcome::Return(headers, fate) => {
                    self.return_now(round, ticket, (id, message), headers, fate)?
                }
                outcome => self.apply(round, ticket, id, message, outcome)?,
            };
            debug_assert_eq!(settled, Settled::Accepted, "a commit must be applied whole");
            self.continue_series(round, &message);
        }
        for output in outputs {
            round.output(output.destination, output.record);
        }
        Ok(Settled::Accepted)
    }

    /// Returns the message of a delivery whose lease no other settlement can revoke.
    fn leased(&self, Settlement { id, .. }: &Settlement) -> Option<Message> {
        let message = self.message(id.offset)?;
        let is_current = id.resets == self.ledger.origin.resets
            && id.number == message.deliveries
            && matches!(message.state, State::Leased { .. });
        let is_behind = self.follows(id.offset, &message, Rank::Leased)
            || self.is_overtaking(id.offset, &message);
        (is_current && !is_behind).then_some(message)
    }

    /// Whether the records that get new headers can be read now. The entry gets a copy of each.
    fn can_change_headers(
        &self,
        round: &mut Round<'_>,
        settlements: &[Settlement],
    ) -> Result<bool, CallError> {
        let mut bytes = 0;
        for Settlement { id, outcome } in settlements {
            if !matches!(outcome, Outcome::Return(headers, _) if !headers.is_empty()) {
                continue;
            }
            if !self.can_read(round, id.offset) {
                return Ok(false);
            }
            if let Found::Record(stored) = self.record(round, id.offset)? {
                bytes += stored.record.memory_bytes();
            }
            if bytes > limits::SETTLE_BYTES_MAX {
                let most = limits::SETTLE_BYTES_MAX;
                let rule = format!("may change the headers of at most {most} bytes of messages");
                return Err(QueueError::invalid("settlements", rule).into());
            }
        }
        Ok(true)
    }
}
