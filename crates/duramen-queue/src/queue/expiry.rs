//! Ends messages whose time to live is over, from the oldest one on.
//!
//! A message behind one that lives longer expires when it is the oldest, or when a worker reaches it.

use std::time::Duration;

use duramen_record::PlainRecord;
use duramen_types::{Offset, Timestamp};

use super::messages::Messages;
use crate::error::ReadError;
use crate::format::{DeadCause, End, Message, StoredRecord};
use crate::partition::Now;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::{headers, limits};

/// How long the message of a record may wait.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lifetime {
    end: Option<Timestamp>,
    is_immediate: bool,
    is_postponed: bool,
}

impl Messages {
    fn lifetime(&self, stored: &StoredRecord) -> Lifetime {
        Lifetime {
            end: self.policy.expiry(stored),
            is_immediate: stored.record.header(headers::IMMEDIATE).is_some(),
            is_postponed: headers::postponement(&stored.record).is_some(),
        }
    }

    fn is_over(&self, offset: Offset, lifetime: Lifetime, now: Now) -> bool {
        lifetime.end.is_some_and(|end| end < now.reached)
            || (lifetime.is_immediate && self.roster.credit_for(offset) == 0)
    }

    /// Whether a message must not be delivered. A redrive overrides the time to live.
    pub(super) fn is_expired(&self, stored: &StoredRecord, message: &Message, now: Now) -> bool {
        message.redrives == 0 && self.is_over(stored.record.offset, self.lifetime(stored), now)
    }

    /// Returns the further copies of a record that are to be stored. Their time to live would begin
    /// again there, so one that has expired is left out, or only gets the time to become a dead letter.
    pub(super) fn expire_copies(
        &self,
        copies: Vec<PlainRecord>,
        append_time: Timestamp,
        now: Now,
    ) -> Vec<PlainRecord> {
        let mut kept = Vec::new();
        for record in copies {
            let mut copy = StoredRecord { record, append_time, is_private: true };
            if self.policy.expiry(&copy).is_some_and(|end| end < now.reached) {
                if !self.policy.keeps_expired {
                    continue;
                }
                headers::limit_ttl(&mut copy.record, Some(1));
            }
            kept.push(copy.record);
        }
        kept
    }

    /// Handles a message whose time to live has ended.
    pub(super) fn expire(&mut self, round: &mut Round<'_>, offset: Offset, message: Message) {
        if self.policy.keeps_expired {
            self.dead_letter(round, offset, message, DeadCause::Expired);
        } else {
            self.end(round, offset, End::Expired);
        }
    }

    pub(super) fn expire_front(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        while round.has_budget(Phase::Prepare) {
            let unexamined = (self.has_backlog(round) && self.index.outgoing.is_empty())
                .then_some(self.ledger.frontier);
            let Some(offset) = self.index.oldest().or(unexamined) else { break };
            let is_known = self.index.front.is_some_and(|(front, _)| front == offset);
            if unexamined == Some(offset) && !is_known && !round.load_or_wait(offset) {
                break;
            }
            if !is_known && !self.can_read(round, offset) {
                break;
            }
            let lifetime = self.read_front(round, offset)?;
            let is_over = self.is_over(offset, lifetime, round.now);
            match self.message(offset) {
                Some(message) if is_over && message.redrives == 0 => {
                    self.expire(round, offset, message)
                }
                None if is_over || lifetime.is_postponed || self.policy.is_eager() => {
                    self.examine(round, |it, _| {
                        it.index.ready.is_empty() && it.index.outgoing.is_empty()
                    })?;
                }
                _ => break,
            }
        }
        Ok(())
    }

    /// Reads a record only once, however long it is the oldest.
    fn read_front(&mut self, round: &mut Round<'_>, offset: Offset) -> Result<Lifetime, ReadError> {
        if let Some((_, known)) = self.index.front.filter(|(front, _)| *front == offset) {
            return Ok(known);
        }
        let lifetime = match self.record(round, offset)? {
            Found::Record(stored) => self.lifetime(&stored),
            Found::TooLarge | Found::Trimmed | Found::Skipped => Lifetime::default(),
        };
        self.index.front = Some((offset, lifetime));
        Ok(lifetime)
    }

    /// Returns when the queue must look at its oldest message again. Others do so at their next call.
    pub(super) fn expiry_due(&self, round: &Round<'_>) -> Option<Duration> {
        if !self.policy.is_eager() {
            return None;
        }
        if let Some(oldest) = self.index.oldest()
            && self.index.front.is_none_or(|(front, _)| front != oldest)
        {
            if oldest < round.cold_end {
                return Some(round.now.monotonic + limits::COLD_INTERVAL);
            }
            // An overflow or a session has taken the message whose lifetime the queue knows.
            if self.policy.keeps_expired {
                return Some(round.now.monotonic);
            }
        }
        let end =
            self.index.front.and_then(|(_, it)| it.end).filter(|end| *end >= round.now.reached);
        end.map(|end| round.now.check_at(end)).into_iter().chain(self.promotion_due(round)).min()
    }
}
