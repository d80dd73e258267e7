//! Keeps a queue within its maximum length, and purges it.
//!
//! The length counts the ready messages, except those that idle workers are about to take.

use duramen_types::Offset;

use super::messages::Messages;
use crate::call::Reply;
use crate::error::ReadError;
use crate::format::{DeadCause, End};
use crate::keys::Overflow;
use crate::limits;
use crate::report::Length;
use crate::round::{Phase, Round};

impl Messages {
    /// Removes the messages that would be delivered next, until the others fit.
    pub(super) fn shorten(&mut self, round: &mut Round<'_>) {
        if self.policy.overflow == Overflow::Reject || self.index.unread.is_some() {
            return;
        }
        let (mut length, most) = (self.index.ready.length(), self.policy.length_max);

        let excess = self.index.ready.iter().take_while(|(_, bytes)| {
            (length.messages > most.messages || length.bytes > most.bytes)
                && length.try_subtract(*bytes)
        });
        let spared = self.roster.credit_for(round.offsets.end.saturating_sub(1));
        // If more remain, this uses up the round's budget, so that another round follows.
        let excess: Vec<_> = excess.skip(spared).take(2 * limits::PHASE_WORK).collect();
        for (offset, _) in excess {
            match self.message(offset).filter(|_| self.policy.overflow == Overflow::Bury) {
                Some(message) => self.dead_letter(round, offset, message, DeadCause::Overflow),
                None => self.end(round, offset, End::Dropped),
            }
        }
    }

    /// Returns what producers may add.
    pub(super) fn room(&self, round: &Round<'_>) -> Length {
        let (length, most) = (self.index.ready.length(), self.policy.length_max);
        if self.policy.overflow != Overflow::Reject || most == Length::UNLIMITED {
            return Length::UNLIMITED;
        }
        let messages = length.messages
            + self.index.outgoing.len() as u64
            + round.offsets.end.distance_from(self.ledger.frontier);
        Length {
            messages: most
                .messages
                .saturating_add(self.roster.credit() as u64)
                .saturating_sub(messages),
            bytes: most.bytes.saturating_sub(length.bytes),
        }
    }

    pub(crate) fn is_full(&self, round: &Round<'_>) -> bool {
        !self.room(round).fits(1)
    }

    /// Removes ready messages. The caller first learns the offset, so that a retry spares later ones.
    pub(super) fn purge(
        &mut self,
        round: &mut Round<'_>,
        before: Option<Offset>,
    ) -> Result<Reply, ReadError> {
        let Some(before) = before.map(|before| before.min(round.offsets.end)) else {
            return Ok(Reply::Purged { removed: 0, next: Some(round.offsets.end) });
        };
        // Each record is examined, because a delayed message stays.
        let mut removed = 0;
        while round.has_budget(Phase::Prepare) {
            let first = [
                self.index.ready.oldest(),
                self.index.suspects.first(),
                self.index.outgoing.first(),
            ];
            if let Some(offset) = first.into_iter().flatten().find(|offset| *offset < before) {
                self.end(round, offset, End::Canceled);
                removed += 1;
            } else if self.ledger.frontier < before && self.has_room(round) {
                if round.awaits_tier {
                    break;
                }
                // Below level 14, a cold message is copied unless it ends in the round that opens it.
                let cold_end = round.cold_end;
                self.purged_before = before;
                let examined = self.examine(round, |it, next| {
                    next < before && (next >= cold_end || it.index.ready.is_empty())
                });
                self.purged_before = Offset::ZERO;
                examined?;
            } else {
                return Ok(Reply::Purged { removed, next: None });
            }
        }
        Ok(Reply::Purged { removed, next: Some(before) })
    }
}
