//! The leader's state of one queue in one partition: its ledger, indexes and waiting calls.

#[cfg(test)]
mod audit;
mod carry;
mod claim;
mod cold;
mod dead;
mod defer;
mod deliver;
mod duplicates;
mod examine;
mod expiry;
mod explain;
mod index;
mod inspect;
mod keys;
mod length;
mod locks;
mod ready;
mod roster;
mod series;
mod session_waiters;
mod settle;
mod skip;
mod states;
mod waiters;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_types::{LedgerId, Offset, Timestamp};

use self::claim::Claims;
use self::cold::TierWaits;
use self::duplicates::Duplicates;
use self::expiry::Lifetime;
use self::index::Index;
use self::locks::Locks;
use self::roster::Roster;
use self::session_waiters::SessionWaiter;
use self::waiters::Waiter;
use crate::call::{Call, DeliveryId, Demand, Extras, Reply, Standing, Ticket};
use crate::error::{QueueError, ReadError};
use crate::format::{
    Attachment, AttachmentKind, Change, End, LedgerChange, Message, Origin, Run, State,
};
use crate::ledger::Ledger;
use crate::limits;
use crate::offset_map::OffsetMap;
use crate::partition::Now;
use crate::policy::{Policy, Start};
use crate::records::Found;
use crate::round::{Phase, Round};

#[derive(Debug)]
pub(crate) struct Queue {
    id: LedgerId,
    pub(crate) ledger: Ledger,
    /// When the queue has work to do next.
    pub(crate) timer: Option<Duration>,
    policy: Arc<Policy>,
    index: Index,
    /// The calls that wait for messages, oldest first.
    waiters: VecDeque<Waiter>,
    roster: Roster,
    claims: Claims,
    locks: Locks,
    session_waiters: Vec<SessionWaiter>,
    tier_waits: TierWaits,
    /// When this leader first delivered the open messages to a worker that asks for that time.
    first_times: OffsetMap<Timestamp>,
    /// For the messages that this leader last delivered in a series: the first delivery of that reply.
    series: OffsetMap<DeliveryId>,
    /// The message that expires next, as far as the queue has read it.
    front: Option<(Offset, Lifetime)>,
    /// Since when a priority queue has unread records.
    behind_since: Option<Duration>,
    /// The recent message ids, once the queue has examined a record.
    duplicates: Option<Duplicates>,
    /// When the job may process its next message.
    job_due: Duration,
    /// When the next dead letter may be copied.
    copy_due: Duration,
    /// A client has deleted the records before this offset.
    first_offset: Offset,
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
    pub(crate) fn new(id: LedgerId, mut ledger: Ledger, policy: &Arc<Policy>, now: Now) -> Self {
        plant_takeover_bugs(&mut ledger);
        Self {
            id,
            index: Index::of(&ledger, policy, now.monotonic),
            locks: Locks::of(&ledger, now.monotonic),
            session_waiters: Vec::new(),
            tier_waits: TierWaits::default(),
            ledger,
            timer: None,
            policy: Arc::clone(policy),
            waiters: VecDeque::new(),
            roster: Roster::default(),
            claims: Claims::default(),
            first_times: OffsetMap::default(),
            series: OffsetMap::default(),
            front: None,
            behind_since: None,
            duplicates: None,
            job_due: now.monotonic,
            copy_due: now.monotonic,
            first_offset: Offset::ZERO,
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
        queue.write(round, LedgerChange::Begin(origin));
        Ok(queue)
    }

    /// Applies new metadata. Returns whether it differs. A new policy restarts the leases.
    pub(crate) fn define(&mut self, policy: Arc<Policy>, first_offset: Offset, now: Now) -> bool {
        let is_new_policy = self.policy != policy;
        if is_new_policy {
            self.index = Index::of(&self.ledger, &policy, now.monotonic);
            self.duplicates = None;
            self.behind_since = None;
            self.front = None;
        }
        self.policy = policy;
        std::mem::replace(&mut self.first_offset, first_offset) != first_offset || is_new_policy
    }

    /// Rejects the waiting calls of a deleted queue.
    pub(crate) fn close(self, round: &mut Round<'_>) -> Ledger {
        let tickets = self.waiters.iter().map(|it| it.ticket).chain(self.claims.tickets());
        let tickets = tickets.chain(self.session_waiters.iter().map(|it| it.ticket));
        let rejected = tickets.map(|ticket| (ticket, Err(QueueError::UnknownLedger)));
        round.draft.replies.extend(rejected);
        self.ledger
    }

    pub(crate) fn execute(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        call: Call,
    ) -> Result<(), ReadError> {
        self.skip_trimmed(round);
        round.awaits_tier = false;
        match self.prepare_cold(round, call).and_then(|call| self.answer(round, ticket, call)) {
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
            Call::Take(take) => {
                let demand = Demand { take, standing: Standing::default(), is_watch: false };
                return self.demand(round, ticket, demand, Extras::default());
            }
            Call::Demand(demand) => return self.demand(round, ticket, demand, Extras::default()),
            Call::DemandWith(demand, extras) => return self.demand(round, ticket, demand, extras),
            Call::Watch(wait) => {
                self.add_waiter(round, ticket, wait, None, Extras::default());
                return Ok(None);
            }
            Call::Claim { claimant, wait } => {
                self.claims.add(ticket, claimant, round.now.monotonic.saturating_add(wait));
                return Ok(None);
            }
            Call::Discard { claimant, offsets } => self.discard(round, claimant, &offsets),
            Call::Leave(worker) => self.leave(round, &worker),
            Call::Purge(before) => match self.purge(round, before)? {
                Reply::Purged { removed: 0, next: Some(end) }
                    if before.is_some() && round.awaits_tier =>
                {
                    return Err(QueueError::Examining(end).into());
                }
                reply => reply,
            },
            Call::Room => {
                self.enforce_limits(round)?;
                Reply::Room(self.room(round))
            }
            Call::Settle(settlements) => {
                let results = settlements.into_iter().map(|it| self.settle(round, ticket, it));
                Reply::Settled(results.collect::<Result<_, _>>()?)
            }
            Call::Session(call) => return self.answer_session(round, ticket, call),
            Call::Recall(offsets, lock) => Reply::Taken(self.recall(round, offsets, lock)?),
            Call::Unschedule(offset) => Reply::Removed(self.unschedule(round, offset)?),
            Call::CountDeferred => self.count_deferred(),
            Call::Skip(to) => self.skip(round, to)?,
            Call::Survey => {
                self.survey(round)?;
                return self.answer(round, ticket, Call::Describe);
            }
            Call::Describe => {
                self.enforce_limits(round)?;
                Reply::Summary(self.summary(round)?)
            }
            Call::Peek(peek) => Reply::Page(self.peek(round, &peek)?),
            Call::Explain(offset) => Reply::Explanation(Box::new(self.explain(round, offset)?)),
            Call::Cancel(offset) => Reply::Removed(self.cancel(round, offset)?),
            Call::Reset { to, request } => self.reset(round, to, request)?,
            Call::Count(selection) => Reply::Counted(self.count(round, selection)?),
            Call::StartJob(job) => {
                self.start_job(round, ticket, job)?;
                Reply::Summary(self.summary(round)?)
            }
            Call::StopJob => {
                self.stop_job(round);
                Reply::Summary(self.summary(round)?)
            }
            Call::Carry(carry) => Reply::Carried(self.carry(round, carry)?),
            Call::Offload(carry, first) => Reply::Carried(self.offload(round, carry, first)?),
        }))
    }

    fn demand(
        &mut self,
        round: &Round<'_>,
        ticket: Ticket,
        demand: Demand,
        extras: Extras,
    ) -> Result<Option<Reply>, CallError> {
        if self.policy.has_one_worker && demand.take.worker.is_empty() {
            let rule = "needs a name, because the queue has active.workers=one";
            return Err(QueueError::invalid("worker", rule).into());
        }
        self.add_waiter(round, ticket, demand.take.wait, Some(demand), extras);
        Ok(None)
    }

    /// Examines the start of the backlog, so that a summary counts it exactly.
    fn survey(&mut self, round: &mut Round<'_>) -> Result<(), CallError> {
        let most = if self.policy.ttl_ms.is_some() {
            limits::SURVEYED_EXPIRING_MESSAGES
        } else {
            limits::SURVEYED_MESSAGES
        };
        self.examine(round, |queue, _| queue.index.ready.len() + queue.index.keys.blocked < most)?;
        Ok(())
    }

    /// Does the work that is due. Returns the time of the next work.
    pub(crate) fn step(&mut self, round: &mut Round<'_>) -> Result<Option<Duration>, ReadError> {
        self.skip_trimmed(round);
        self.end_deleted(round);
        round.awaits_tier = false;
        round.missed = None;
        self.expire_leases(round);
        self.expire_locks(round);
        self.copy_dead_letters(round)?;
        self.expire_dead_letters(round);
        self.run_job(round)?;
        self.enforce_limits(round)?;
        self.serve_sessions(round)?;
        while self.serve_waiters(round)? {
            // The workers have taken messages, or no longer wait for them.
            self.enforce_limits(round)?;
        }
        self.serve_claims(round)?;
        debug_assert_eq!(
            self.index.len(),
            self.ledger.messages.len(),
            "the index must have each open message once"
        );
        if !round.has_budget(Phase::Prepare) {
            return Ok(Some(round.now.monotonic));
        }
        let times = [
            self.index.lease_check,
            self.dead_letters_due(round),
            self.waiters_due(round),
            self.expiry_due(round),
            self.claims.due(),
            self.sessions_due(round),
            round.awaits_tier.then(|| round.now.monotonic + limits::COLD_INTERVAL),
        ];
        Ok(times.into_iter().flatten().min())
    }

    /// Removes the messages that have expired or that exceed the maximum length.
    fn enforce_limits(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        self.end_deleted(round);
        self.update_roster(round);
        if self.policy.is_eager() || !self.waiters.is_empty() {
            self.promote_due(round);
        }
        self.read_facts(round)?;
        self.expire_front(round)?;
        if self.policy.looks_ahead() {
            self.read_ahead(round)?;
            self.shorten(round);
        }
        Ok(())
    }

    /// Whether a new record needs a round.
    pub(crate) fn awaits_records(&self) -> bool {
        !self.waiters.is_empty()
            || self.policy.looks_ahead()
            || !self.session_waiters.is_empty()
            || (self.policy.keeps_expired && self.index.ready.is_empty())
    }

    fn reset(
        &mut self,
        round: &mut Round<'_>,
        to: Start,
        request: Option<u64>,
    ) -> Result<Reply, ReadError> {
        let last = self.ledger.origin;
        if last.resets > 0 && request == Some(last.request) {
            return Ok(Reply::Reset { offset: last.offset, removed: last.removed });
        }
        let offset = round.resolve(to)?;
        let open =
            self.ledger.messages.iter().take_while(|(open, _)| *open < offset).count() as u64;
        let removed = open + offset.distance_from(self.ledger.frontier);
        if let Some(request) = request {
            let resets = last.resets.wrapping_add(1);
            self.write(round, LedgerChange::Begin(Origin { offset, resets, request, removed }));
            (self.index, self.duplicates) = (Index::default(), None);
            self.first_times = OffsetMap::default();
            self.series = OffsetMap::default();
            self.front = None;
            round
                .draft
                .contents
                .attachments
                .retain(|(id, _, kind), _| *id != self.id || *kind == AttachmentKind::State);
        }
        Ok(Reply::Reset { offset, removed })
    }

    /// Applies a change to the ledger and adds it to the round's entry.
    fn write(&mut self, round: &mut Round<'_>, change: LedgerChange) {
        debug_assert!(
            !matches!(change, LedgerChange::Frontier(new) if new <= self.ledger.frontier),
            "only a reset may move the frontier back"
        );
        round.open_messages -= self.ledger.load();
        self.ledger.apply(&change);
        round.open_messages += self.ledger.load();
        round.write(Change::Ledger(self.id, change));
    }

    fn message(&self, offset: Offset) -> Option<Message> {
        self.ledger.messages.get(offset).copied()
    }

    /// Opens or changes a message.
    fn set(&mut self, round: &mut Round<'_>, offset: Offset, mut message: Message) {
        if matches!(message.state, State::Ready | State::Waiting { .. })
            && self.ledger.deferred.get(offset).is_some()
        {
            message.state = State::Deferred;
        }
        if let Some(old) = self.message(offset) {
            // A damaged ledger can have messages beyond its frontier, which are opened again.
            debug_assert!(
                message.deliveries >= old.deliveries || offset >= self.ledger.frontier,
                "the number of a delivery must not be used twice"
            );
            self.index.remove(offset, &old, &self.policy);
        }
        self.index.insert(offset, &message, &self.policy, round.now.monotonic);
        self.write(round, LedgerChange::Set(Run::one(offset), message));
    }

    fn end(&mut self, round: &mut Round<'_>, offset: Offset, end: End) {
        if let Some(old) = self.message(offset) {
            self.index.remove(offset, &old, &self.policy);
        }
        self.index.ready.forget(offset);
        self.first_times.remove(offset);
        self.series.remove(offset);
        if offset < round.cold_end {
            round.draft.contents.attachments.remove(&(self.id, offset, AttachmentKind::Record));
        }
        self.write(round, LedgerChange::End(Run::one(offset), end));
    }

    /// Reads the record of a message from its copy, or from its place in the log. The caller has
    /// checked [`Self::can_read`].
    fn record(&self, round: &mut Round<'_>, offset: Offset) -> Result<Found, ReadError> {
        match self.attachment(round, offset, AttachmentKind::Record)? {
            Some(Attachment::Record(stored)) => Ok(Found::Record(stored)),
            _ if offset < round.cold_end && self.is_too_large(offset) => Ok(Found::TooLarge),
            _ => round.records.record(round.partition, offset),
        }
    }

    /// Reads the last error of a message; empty if there is none.
    fn error_text(&self, round: &mut Round<'_>, offset: Offset) -> Result<String, ReadError> {
        match self.attachment(round, offset, AttachmentKind::Error)? {
            Some(Attachment::Error(text)) => Ok(text),
            _ => Ok(String::new()),
        }
    }

    fn attachment(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
        kind: AttachmentKind,
    ) -> Result<Option<Attachment>, ReadError> {
        let key = (self.id, offset, kind);
        if let Some(new) = round.draft.contents.attachments.get(&key) {
            return Ok(Some(new.clone()));
        }
        let places = match kind {
            AttachmentKind::State => &self.ledger.sessions.states,
            _ => &self.ledger.attachments,
        };
        let Some(entry) = places.entry(offset, kind) else { return Ok(None) };
        Ok(round.records.entry(round.partition, entry)?.attachments.get(&key).cloned())
    }
}

/// Damages the ledger of a new leader if the process has one of these deliberate bugs.
fn plant_takeover_bugs(ledger: &mut Ledger) {
    let bugs = [Planted::ForgetDeliveries, Planted::ExpireAtTakeover, Planted::ForgetDue];
    let Some(bug) = bugs.into_iter().find(|bug| is_planted(*bug)) else { return };
    for (offset, &(mut message)) in ledger.messages.clone().iter() {
        match (bug, &mut message.state) {
            (Planted::ForgetDeliveries, _) => message.failures = 0,
            (Planted::ExpireAtTakeover, State::Leased { lease_ms }) => *lease_ms = 0,
            (Planted::ForgetDue, State::Waiting { .. }) => message.state = State::Ready,
            _ => {}
        }
        ledger.messages.insert(offset, message);
    }
}
