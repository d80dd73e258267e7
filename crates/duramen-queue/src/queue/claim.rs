//! Hands dead letters to the node that routes them through an exchange. One caller has them at a time,
//! so they keep their order. They stay in the ledger until that caller passes them on or discards them.

use std::ops::Bound;
use std::time::Duration;

use duramen_types::{Offset, Timestamp};

use super::messages::Messages;
use crate::call::{Reply, Ticket};
use crate::error::ReadError;
use crate::format::{End, State};
use crate::limits;
use crate::report::Page;
use crate::round::{Phase, Round};

/// The dead letters that a caller wants.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    /// Below feature level 14: those that have expired or overflowed.
    Expired,
    After(Option<(Timestamp, Offset)>),
}

#[derive(Debug)]
struct Claim {
    scope: Scope,
    ticket: Ticket,
    claimant: u64,
    deadline: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    waiting: Vec<Claim>,
    /// The caller that has the oldest dead letters, and until when.
    granted: Option<(u64, Duration)>,
}

impl Claims {
    pub(super) fn add(&mut self, ticket: Ticket, claimant: u64, deadline: Duration, scope: Scope) {
        self.release(claimant);
        self.waiting.push(Claim { scope, ticket, claimant, deadline });
    }

    fn release(&mut self, claimant: u64) {
        self.granted.take_if(|(holder, _)| *holder == claimant);
    }

    pub(super) fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.waiting.extract_if(.., |claim| claim.ticket == ticket).count() > 0
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.waiting.iter().map(|claim| claim.ticket)
    }

    pub(super) fn due(&self) -> Option<Duration> {
        self.waiting
            .iter()
            .map(|claim| claim.deadline)
            .chain(self.granted.map(|(_, end)| end))
            .min()
    }

    pub(super) fn serve(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<(), ReadError> {
        let now = round.now.monotonic;
        self.granted.take_if(|(_, end)| *end <= now);
        for index in 0..self.waiting.len() {
            if self.granted.is_some() {
                break;
            }
            let page = messages.oldest_dead_letters(round, self.waiting[index].scope)?;
            if !page.messages.is_empty() {
                let claim = self.waiting.remove(index);
                self.granted = Some((claim.claimant, now + limits::CLAIM_TIME));
                round.reply(claim.ticket, Reply::Page(page));
            }
        }
        for claim in self.waiting.extract_if(.., |claim| claim.deadline <= now) {
            round.reply(claim.ticket, Reply::Page(Page::default()));
        }
        Ok(())
    }

    pub(super) fn discard(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        claimant: u64,
        offsets: &[Offset],
    ) -> Reply {
        for &offset in offsets {
            if messages.message(offset).is_some_and(|it| matches!(it.state, State::Dead { .. })) {
                messages.end(round, offset, End::Moved);
            }
        }
        self.release(claimant);
        Reply::Done
    }
}

impl Messages {
    fn oldest_dead_letters(&self, round: &mut Round<'_>, scope: Scope) -> Result<Page, ReadError> {
        let (mut page, mut bytes) = (Page::default(), 0);
        let wanted = match scope {
            Scope::Expired => self.index.claimable.range(..),
            Scope::After(last) => self
                .index
                .dead
                .range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)),
        };
        for &(_, offset) in wanted.take(limits::CLAIM_MESSAGES) {
            let Some(message) = self.message(offset) else { continue };
            if self.index.uncopied.contains(&offset) || !self.load_or_wait(round, offset) {
                break;
            }
            let peeked = self.peeked(round, offset, message)?;
            bytes += peeked.record.memory_bytes();
            let is_full = bytes > limits::REPLY_BYTES_MAX || !round.has_budget(Phase::Deliver);
            if is_full && !page.messages.is_empty() {
                break;
            }
            page.messages.push(peeked);
        }
        Ok(page)
    }
}
