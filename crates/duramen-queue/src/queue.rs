//! The leader's state of one queue in one partition: passes calls and due work to its parts.

#[cfg(test)]
mod audit;
mod carry;
mod claim;
mod cold;
mod commit;
mod dead;
mod defer;
mod deliver;
mod duplicates;
mod examine;
mod expiry;
mod explain;
mod forward;
mod free;
mod index;
mod inspect;
mod keys;
mod length;
mod locks;
mod messages;
mod mover;
mod ready;
mod roster;
mod rules;
mod series;
mod session_waiters;
mod settle;
mod skip;
mod states;
mod steps;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use duramen_types::{LedgerId, Offset};

use self::claim::{Claims, Scope};
use self::forward::Forwarder;
use self::locks::Locks;
use self::messages::Messages;
use self::mover::Mover;
use self::session_waiters::Sessions;
use self::waiters::{Request, Waiters};
use crate::call::{Call, Extras, Reply, Ticket};
use crate::error::{QueueError, ReadError};
use crate::format::{LedgerChange, Origin};
use crate::ledger::Ledger;
use crate::limits;
use crate::partition::Now;
use crate::policy::{Policy, Start};
use crate::round::{Phase, Round};

#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) messages: Messages,
    /// When the queue has work to do next.
    pub(crate) timer: Option<Duration>,
    waiters: Waiters,
    sessions: Sessions,
    claims: Claims,
    mover: Mover,
    forwarder: Forwarder,
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error(transparent)]
    Rejected(#[from] QueueError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl Queue {
    pub(crate) fn new(id: LedgerId, ledger: Ledger, policy: &Arc<Policy>, now: Now) -> Self {
        Self {
            sessions: Sessions::new(Locks::of(&ledger, now.monotonic)),
            mover: Mover::new(ledger.sponsor.clone(), now.monotonic),
            messages: Messages::new(id, ledger, policy, now),
            timer: None,
            waiters: Waiters::default(),
            claims: Claims::default(),
            forwarder: Forwarder::default(),
        }
    }

    /// Creates the ledger of a new queue.
    pub(crate) fn begin(
        round: &mut Round<'_>,
        id: LedgerId,
        policy: &Arc<Policy>,
        start: Start,
    ) -> Result<Self, ReadError> {
        let origin = Origin { offset: round.resolve(start)?, ..Origin::default() };
        let mut queue = Self::new(id, Ledger::default(), policy, round.now);
        queue.messages.write(round, LedgerChange::Begin(origin));
        Ok(queue)
    }

    /// Rejects the waiting calls of a deleted queue.
    pub(crate) fn close(mut self, round: &mut Round<'_>) -> Ledger {
        self.waiters.reject_all(round, &QueueError::UnknownLedger);
        let tickets = self.claims.tickets().chain(self.sessions.tickets());
        let rejected = tickets.map(|ticket| (ticket, Err(QueueError::UnknownLedger)));
        round.draft.replies.extend(rejected);
        self.messages.ledger
    }

    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.waiters.withdraw(ticket)
            || self.claims.withdraw(ticket)
            || self.sessions.withdraw(ticket)
    }

    pub(crate) fn execute(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        call: Call,
    ) -> Result<(), ReadError> {
        self.messages.skip_trimmed(round);
        round.awaits_tier = false;
        match self
            .messages
            .prepare_cold(round, call)
            .and_then(|call| self.answer(round, ticket, call))
        {
            Ok(Some(reply)) => round.reply(ticket, reply),
            Ok(None) => {}
            Err(CallError::Rejected(error)) => round.draft.replies.push((ticket, Err(error))),
            Err(CallError::Read(error)) => return Err(error),
        }
        Ok(())
    }

    /// Executes a call. Returns `None` if the call waits for messages.
    fn answer(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        call: Call,
    ) -> Result<Option<Reply>, CallError> {
        Ok(Some(match call {
            Call::Take(take) => return self.request(round, ticket, Request::take(take)),
            Call::Watch(wait) => return self.request(round, ticket, Request::watch(wait)),
            Call::Demand(it) => {
                return self.request(round, ticket, Request::new(it, Extras::default()));
            }
            Call::DemandWith(it, extras) => {
                return self.request(round, ticket, Request::new(it, extras));
            }
            Call::Claim { claimant, wait } => {
                return self.claim(round, ticket, claimant, wait, Scope::Expired);
            }
            Call::Collect { claimant, wait, after } => {
                return self.claim(round, ticket, claimant, wait, Scope::After(after));
            }
            Call::PassOn(all) => Reply::Available(mover::pass_on(&mut self.messages, round, all)),
            Call::Discard { claimant, offsets } => {
                self.claims.discard(&mut self.messages, round, claimant, &offsets)
            }
            Call::Leave(worker) => self.waiters.leave(&mut self.messages, round, &worker),
            Call::Purge(before) => self.purge(round, before)?,
            Call::Room => {
                self.enforce_limits(round)?;
                Reply::Room(self.messages.room(round))
            }
            Call::Settle(settlements) => {
                let results =
                    settlements.into_iter().map(|it| self.messages.settle(round, ticket, it));
                Reply::Settled(results.collect::<Result<_, _>>()?)
            }
            Call::Commit(commit) => {
                let settled = self.messages.commit(round, ticket, &self.sessions.locks, *commit)?;
                Reply::Settled(vec![settled])
            }
            Call::Session(call) => {
                return self.sessions.answer(&mut self.messages, round, ticket, call);
            }
            Call::Recall(offsets, lock) => {
                Reply::Taken(self.messages.recall(round, offsets, lock, &self.sessions.locks)?)
            }
            Call::Unschedule(offset) => Reply::Removed(self.messages.unschedule(round, offset)?),
            Call::CountDeferred => self.messages.count_deferred(),
            Call::Skip(to) => self.messages.skip(round, to)?,
            Call::Revoke(first) => self.messages.revoke_from(round, first),
            Call::Survey => {
                self.messages.survey(round)?;
                return self.answer(round, ticket, Call::Describe);
            }
            Call::Describe => {
                self.enforce_limits(round)?;
                Reply::Summary(self.summary(round)?)
            }
            Call::Peek(peek) => Reply::Page(self.messages.peek(round, &peek)?),
            Call::Explain(offset) => Reply::Explanation(Box::new(self.explain(round, offset)?)),
            Call::Cancel(offset) => Reply::Removed(self.messages.cancel(round, offset)?),
            Call::Reset { to, request } => self.messages.reset(round, to, request)?,
            Call::Count(selection) => Reply::Counted(self.messages.count(round, selection)?),
            Call::StartJob(job) => {
                self.mover.start_job(&mut self.messages, round, ticket, job)?;
                Reply::Summary(self.summary(round)?)
            }
            Call::StopJob => {
                self.messages.stop_job(round);
                Reply::Summary(self.summary(round)?)
            }
            Call::Carry(carry) => Reply::Carried(self.messages.carry(round, carry)?),
            Call::Offload(carry, first) => {
                Reply::Carried(self.messages.offload(round, carry, first)?)
            }
        }))
    }

    fn request(
        &mut self,
        round: &Round<'_>,
        ticket: Ticket,
        request: Request,
    ) -> Result<Option<Reply>, CallError> {
        self.waiters.add(&mut self.messages, round, ticket, request)?;
        Ok(None)
    }

    fn claim(
        &mut self,
        round: &Round<'_>,
        ticket: Ticket,
        claimant: u64,
        wait: Duration,
        scope: Scope,
    ) -> Result<Option<Reply>, CallError> {
        self.claims.add(ticket, claimant, round.now.monotonic.saturating_add(wait), scope);
        Ok(None)
    }

    fn purge(&mut self, round: &mut Round<'_>, before: Option<Offset>) -> Result<Reply, CallError> {
        self.messages.promote_due(round);
        self.enforce_limits(round)?;
        match self.messages.purge(round, before)? {
            Reply::Purged { removed: 0, next: Some(end) }
                if before.is_some() && round.awaits_tier =>
            {
                Err(QueueError::Examining(end).into())
            }
            reply => Ok(reply),
        }
    }

    /// Does the work that is due. Returns the time of the next work.
    pub(crate) fn step(&mut self, round: &mut Round<'_>) -> Result<Option<Duration>, ReadError> {
        self.messages.skip_trimmed(round);
        self.messages.end_deleted(round);
        round.awaits_tier = false;
        round.missed = None;
        self.messages.expire_leases(round);
        self.sessions.locks.expire(&mut self.messages, round);
        self.mover.copy_dead_letters(&mut self.messages, round)?;
        self.messages.expire_dead_letters(round);
        self.mover.run_job(&mut self.messages, round)?;
        self.forwarder.run(&mut self.messages, round)?;
        self.messages.follow_rules(round)?;
        self.enforce_limits(round)?;
        if let Err(needs_session) = self.messages.check_sessions(false) {
            self.waiters.reject_all(round, &needs_session);
            self.sessions.serve(&mut self.messages, round)?;
        }
        while self.waiters.serve(&mut self.messages, round)? {
            // The workers have taken messages, or no longer wait for them.
            self.enforce_limits(round)?;
        }
        self.claims.serve(&mut self.messages, round)?;
        debug_assert_eq!(
            self.messages.index.len(),
            self.messages.ledger.messages.len(),
            "the index must have each open message once"
        );
        if !round.has_budget(Phase::Prepare) {
            return Ok(Some(round.now.monotonic));
        }
        let times = [
            self.messages.index.lease_check,
            self.mover.due(&self.messages, round),
            self.waiters.due(&self.messages, round),
            self.messages.expiry_due(round),
            self.claims.due(),
            self.messages.copies_due(round),
            self.forwarder.due(&self.messages, round),
            self.sessions.due(&self.messages, round),
            round.awaits_tier.then(|| round.now.monotonic + limits::COLD_INTERVAL),
        ];
        Ok(times.into_iter().flatten().min())
    }

    /// Removes the messages that have expired or that exceed the maximum length.
    fn enforce_limits(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        self.messages.end_deleted(round);
        self.waiters.update_roster(&mut self.messages, round);
        if self.messages.policy.is_eager() || !self.waiters.is_empty() {
            self.messages.promote_due(round);
        }
        self.messages.read_facts(round)?;
        self.messages.expire_front(round)?;
        if self.messages.policy.looks_ahead() {
            self.messages.read_ahead(round)?;
            self.messages.shorten(round);
        }
        Ok(())
    }

    /// Whether a new record needs a round.
    pub(crate) fn awaits_records(&self) -> bool {
        !self.waiters.is_empty()
            || self.messages.policy.looks_ahead()
            || self.sessions.has_calls()
            || self.messages.policy.forward.is_some()
            || self.messages.awaits_copies()
            || (self.messages.policy.keeps_expired && self.messages.index.ready.is_empty())
    }
}
