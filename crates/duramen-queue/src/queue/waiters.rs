//! Answers the calls that wait for messages.

use std::time::Duration;

use super::Queue;
use crate::call::{Demand, Extras, Reply, Taken, Ticket};
use crate::error::ReadError;
use crate::format::{LedgerChange, WorkerId};
use crate::limits;
use crate::round::{Phase, Round};

/// If a watching worker does not take its message within this time, the next one is notified.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(10);

/// How often waiting calls check whether other queues have made room in a full partition.
pub(super) const ROOM_INTERVAL: Duration = Duration::from_millis(250);

/// A call that waits for messages.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) ticket: Ticket,
    /// `None` if an unknown worker watches for messages.
    pub(super) demand: Option<(WorkerId, Demand)>,
    extras: Extras,
    since: Duration,
    deadline: Duration,
}

impl Waiter {
    fn empty_reply(&self) -> Reply {
        let is_watch = self.demand.as_ref().is_none_or(|(_, demand)| demand.is_watch);
        if is_watch { Reply::Available(false) } else { Reply::Taken(Taken::default()) }
    }
}

impl Queue {
    pub(super) fn add_waiter(
        &mut self,
        round: &Round<'_>,
        ticket: Ticket,
        wait: Duration,
        demand: Option<Demand>,
        extras: Extras,
    ) {
        let demand = demand.map(|mut demand| {
            let take = &mut demand.take;
            take.messages_max = take.messages_max.clamp(1, limits::CALL_MESSAGES_MAX);
            take.bytes_max = take.bytes_max.min(limits::REPLY_BYTES_MAX);
            let id = WorkerId::of(&take.worker);
            self.roster.join(id, &demand);
            (id, demand)
        });
        let since = round.now.monotonic;
        self.waiters.push_back(Waiter {
            ticket,
            demand,
            since,
            extras,
            deadline: since.saturating_add(wait),
        });
    }

    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        let place = self.waiters.iter().position(|waiter| waiter.ticket == ticket);
        place.and_then(|place| self.waiters.remove(place)).is_some()
            || self.claims.withdraw(ticket)
            || self.session_waiters.extract_if(.., |it| it.ticket == ticket).count() > 0
    }

    pub(super) fn leave(&mut self, round: &mut Round<'_>, worker: &str) -> Reply {
        let id = WorkerId::of(worker);
        self.waiters.retain(|waiter| {
            let stays = waiter.demand.as_ref().is_none_or(|(own, _)| *own != id);
            if !stays {
                round.reply(waiter.ticket, waiter.empty_reply());
            }
            stays
        });
        self.roster.leave(id);
        Reply::Done
    }

    pub(super) fn update_roster(&mut self, round: &mut Round<'_>) {
        let now = round.now.monotonic;
        let demands = self.waiters.iter().filter_map(|waiter| waiter.demand.as_ref());
        self.roster.update(
            demands.map(|(id, it)| (*id, it.take.messages_max)),
            now,
            round.offsets.end,
        );
        self.roster.active = self.ledger.active.filter(|_| self.policy.has_one_worker);
        if self.policy.has_one_worker
            && let Some(new) = self.roster.elect(!self.index.leases.is_empty(), now)
        {
            self.write(round, LedgerChange::Active(new));
        }
    }

    /// Returns whether the call of a known worker was answered. The others then need another pass.
    pub(super) fn serve_waiters(&mut self, round: &mut Round<'_>) -> Result<bool, ReadError> {
        let count = self.waiters.len();
        if count == 0 {
            return Ok(false);
        }
        let watchers = self.waiters.iter().filter(|waiter| waiter.demand.is_none()).count();
        let wanted = (self.roster.credit() + watchers).max(1).min(self.lease_room());
        self.examine(round, |queue, _| queue.index.ready.len() < wanted)?;
        let mut unclaimed =
            if self.is_reading_ahead(round.now) { 0 } else { self.serve_demands(round)? };
        if self.waiters.len() < count {
            return Ok(true);
        }
        let grace = if self.is_behind(round) || self.grants_tier_grace(round) {
            limits::EXAMINE_GRACE
        } else {
            Duration::ZERO
        };
        for waiter in std::mem::take(&mut self.waiters) {
            if waiter.demand.is_none() && unclaimed > 0 {
                unclaimed -= 1;
                self.finish(round, &waiter, Reply::Available(true));
            } else if round.now.monotonic >= waiter.deadline.saturating_add(grace) {
                self.finish(round, &waiter, waiter.empty_reply());
            } else {
                self.waiters.push_back(waiter);
            }
        }
        Ok(self.waiters.iter().filter(|waiter| waiter.demand.is_some()).count() < count - watchers)
    }

    /// Serves the workers that have a share. Returns the number of messages that remain for others.
    fn serve_demands(&mut self, round: &mut Round<'_>) -> Result<usize, ReadError> {
        let left = self.roster.deal(self.index.ready.len().min(self.lease_room()));
        for waiter in std::mem::take(&mut self.waiters) {
            match self.serve(round, &waiter)? {
                Some(reply) => self.finish(round, &waiter, reply),
                None => self.waiters.push_back(waiter),
            }
        }
        Ok((left.min(self.index.ready.len()) + self.index.suspects.len()).min(self.lease_room()))
    }

    fn serve(
        &mut self,
        round: &mut Round<'_>,
        waiter: &Waiter,
    ) -> Result<Option<Reply>, ReadError> {
        let Some((id, Demand { take, is_watch, .. })) = &waiter.demand else { return Ok(None) };
        let has_suspect = self.suspect_for(&take.worker).is_some();
        let count = self
            .roster
            .share(*id)
            .max(has_suspect.into())
            .min(take.messages_max)
            .min(self.lease_room());
        if count == 0 || !self.roster.admits(*id) {
            return Ok(None);
        }
        if *is_watch {
            return Ok(Some(Reply::Available(true)));
        }
        let taken = self.take(round, take, waiter.extras.series, count, waiter.since)?;
        Ok(taken.map(|it| {
            if waiter.extras.wants_first_times {
                self.with_first_times(it, round.now.time)
            } else {
                Reply::Taken(it)
            }
        }))
    }

    fn finish(&mut self, round: &mut Round<'_>, waiter: &Waiter, reply: Reply) {
        if let Some((id, _)) = waiter.demand {
            let count = reply.taken().map_or(0, |it| it.deliveries.len());
            self.roster.answered(id, count, round.now.monotonic);
        }
        round.reply(waiter.ticket, reply);
    }

    /// Whether the next round may find messages although nothing else changes.
    fn is_behind(&self, round: &Round<'_>) -> bool {
        let may_examine =
            self.has_backlog(round) && self.index.ready.is_empty() && self.lease_room() > 0;
        may_examine || !round.has_budget(Phase::Prepare)
    }

    /// Returns the time at which the workers need the next round.
    pub(super) fn waiters_due(&self, round: &Round<'_>) -> Option<Duration> {
        let now = round.now.monotonic;
        let Some(deadline) = self.waiters.iter().map(|waiter| waiter.deadline).min() else {
            return self.roster.due(now);
        };
        let deliverable =
            (self.index.ready.len() + self.index.suspects.len()).min(self.lease_room());
        let has_watcher = self.waiters.iter().any(|waiter| waiter.demand.is_none());
        let is_full = round.open_messages >= limits::PARTITION_OPEN_MESSAGES_MAX;
        let times = [
            // The queue checks the tier in short intervals, and the deadline may have passed.
            Some(deadline).filter(|_| !round.awaits_tier),
            self.is_behind(round).then_some(now),
            (deliverable > 0 && has_watcher).then_some(now + NOTIFY_INTERVAL),
            is_full.then_some(now + ROOM_INTERVAL),
            self.promotion_due(round),
            self.roster.due(now),
        ];
        times.into_iter().flatten().min()
    }
}
