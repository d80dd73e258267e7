//! Answers the calls that wait for messages.

use std::collections::VecDeque;
use std::time::Duration;

use super::messages::Messages;
use crate::call::{Demand, Extras, Reply, Standing, Take, Taken, Ticket};
use crate::error::{QueueError, ReadError};
use crate::format::{LedgerChange, WorkerId};
use crate::limits;
use crate::round::{Phase, Round};

/// If a watching worker does not take its message within this time, the next one is notified.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(10);

/// How often waiting calls check whether other queues have made room in a full partition.
pub(super) const ROOM_INTERVAL: Duration = Duration::from_millis(250);

/// A request for messages. Nodes send it as one of four calls, depending on their versions.
#[derive(Debug)]
pub(super) struct Request {
    wait: Duration,
    demand: Option<Demand>,
    extras: Extras,
}

impl Request {
    pub(super) const fn new(demand: Demand, extras: Extras) -> Self {
        Self { wait: demand.take.wait, demand: Some(demand), extras }
    }

    pub(super) fn take(take: Take) -> Self {
        Self::new(
            Demand { take, standing: Standing::default(), is_watch: false },
            Extras::default(),
        )
    }

    /// An unknown worker watches for messages.
    pub(super) fn watch(wait: Duration) -> Self {
        Self { wait, demand: None, extras: Extras::default() }
    }
}

/// A call that waits for messages.
#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    /// `None` if an unknown worker watches for messages.
    demand: Option<(WorkerId, Demand)>,
    extras: Extras,
    since: Duration,
    deadline: Duration,
}

impl Waiter {
    fn serve(
        &self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<Option<Reply>, ReadError> {
        let Some((id, Demand { take, is_watch, .. })) = &self.demand else { return Ok(None) };
        let has_suspect = messages.suspect_for(&take.worker).is_some();
        let count = messages
            .roster
            .share(*id)
            .max(has_suspect.into())
            .min(take.messages_max)
            .min(messages.lease_room());
        if count == 0 || !messages.roster.admits(*id) {
            return Ok(None);
        }
        if *is_watch {
            return Ok(Some(Reply::Available(true)));
        }
        let taken = messages.take(round, take, self.extras.series, count, self.since)?;
        Ok(taken.map(|it| {
            if self.extras.wants_first_times {
                messages.with_first_times(it, round.now.time)
            } else {
                Reply::Taken(it)
            }
        }))
    }

    fn finish(&self, messages: &mut Messages, round: &mut Round<'_>, reply: Reply) {
        if let Some((id, _)) = self.demand {
            let count = reply.taken().map_or(0, |it| it.deliveries.len());
            messages.roster.answered(id, count, round.now.monotonic);
        }
        round.reply(self.ticket, reply);
    }

    fn empty_reply(&self) -> Reply {
        let is_watch = self.demand.as_ref().is_none_or(|(_, demand)| demand.is_watch);
        if is_watch { Reply::Available(false) } else { Reply::Taken(Taken::default()) }
    }
}

/// The calls that wait for messages, oldest first.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    calls: VecDeque<Waiter>,
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the names of the waiting workers.
    pub(super) fn workers(&self) -> impl Iterator<Item = &str> {
        self.calls.iter().filter_map(|it| Some(it.demand.as_ref()?.1.take.worker.as_str()))
    }

    pub(super) fn withdraw(&mut self, ticket: Ticket) -> bool {
        let place = self.calls.iter().position(|waiter| waiter.ticket == ticket);
        place.and_then(|place| self.calls.remove(place)).is_some()
    }

    pub(super) fn reject_all(&mut self, round: &mut Round<'_>, error: &QueueError) {
        round.draft.replies.extend(self.calls.drain(..).map(|it| (it.ticket, Err(error.clone()))));
    }

    pub(super) fn add(
        &mut self,
        messages: &mut Messages,
        round: &Round<'_>,
        ticket: Ticket,
        Request { wait, demand, extras }: Request,
    ) -> Result<(), QueueError> {
        if messages.policy.has_one_worker
            && demand.as_ref().is_some_and(|it| it.take.worker.is_empty())
        {
            let rule = "needs a name, because the queue has active.workers=one";
            return Err(QueueError::invalid("worker", rule));
        }
        let demand = demand.map(|mut demand| {
            let take = &mut demand.take;
            take.messages_max = take.messages_max.clamp(1, limits::CALL_MESSAGES_MAX);
            take.bytes_max = take.bytes_max.min(limits::REPLY_BYTES_MAX);
            let id = WorkerId::of(&take.worker);
            messages.roster.join(id, &demand);
            (id, demand)
        });
        let since = round.now.monotonic;
        self.calls.push_back(Waiter {
            ticket,
            demand,
            since,
            extras,
            deadline: since.saturating_add(wait),
        });
        Ok(())
    }

    pub(super) fn leave(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        worker: &str,
    ) -> Reply {
        let id = WorkerId::of(worker);
        self.calls.retain(|waiter| {
            let stays = waiter.demand.as_ref().is_none_or(|(own, _)| *own != id);
            if !stays {
                round.reply(waiter.ticket, waiter.empty_reply());
            }
            stays
        });
        messages.roster.leave(id);
        Reply::Done
    }

    pub(super) fn update_roster(&self, messages: &mut Messages, round: &mut Round<'_>) {
        let now = round.now.monotonic;
        let demands = self.calls.iter().filter_map(|waiter| waiter.demand.as_ref());
        messages.roster.update(
            demands.map(|(id, it)| (*id, it.take.messages_max)),
            now,
            round.offsets.end,
        );
        messages.roster.active = messages.ledger.active.filter(|_| messages.policy.has_one_worker);
        if messages.policy.has_one_worker
            && let Some(new) = messages.roster.elect(!messages.index.leases.is_empty(), now)
        {
            messages.write(round, LedgerChange::Active(new));
        }
    }

    /// Returns whether the call of a known worker was answered. The others then need another pass.
    pub(super) fn serve(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<bool, ReadError> {
        let count = self.calls.len();
        if count == 0 {
            return Ok(false);
        }
        let watchers = self.calls.iter().filter(|waiter| waiter.demand.is_none()).count();
        let wanted = (messages.roster.credit() + watchers).max(1).min(messages.lease_room());
        messages.examine(round, |it, _| {
            it.index.ready.len() < wanted && it.index.outgoing.is_empty()
        })?;
        let mut unclaimed = if messages.is_reading_ahead(round.now) {
            0
        } else {
            self.serve_demands(messages, round)?
        };
        if self.calls.len() < count {
            return Ok(true);
        }
        let grace = if messages.is_behind(round) || messages.grants_tier_grace(round) {
            limits::EXAMINE_GRACE
        } else {
            Duration::ZERO
        };
        for waiter in std::mem::take(&mut self.calls) {
            if waiter.demand.is_none() && unclaimed > 0 {
                unclaimed -= 1;
                waiter.finish(messages, round, Reply::Available(true));
            } else if round.now.monotonic >= waiter.deadline.saturating_add(grace) {
                waiter.finish(messages, round, waiter.empty_reply());
            } else {
                self.calls.push_back(waiter);
            }
        }
        Ok(self.calls.iter().filter(|waiter| waiter.demand.is_some()).count() < count - watchers)
    }

    /// Serves the workers that have a share. Returns the number of messages that remain for others.
    fn serve_demands(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<usize, ReadError> {
        let left = messages.roster.deal(messages.index.ready.len().min(messages.lease_room()));
        for waiter in std::mem::take(&mut self.calls) {
            match waiter.serve(messages, round)? {
                Some(reply) => waiter.finish(messages, round, reply),
                None => self.calls.push_back(waiter),
            }
        }
        Ok((left.min(messages.index.ready.len()) + messages.index.suspects.len())
            .min(messages.lease_room()))
    }

    /// Returns the time at which the workers need the next round.
    pub(super) fn due(&self, messages: &Messages, round: &Round<'_>) -> Option<Duration> {
        let now = round.now.monotonic;
        let Some(deadline) = self.calls.iter().map(|waiter| waiter.deadline).min() else {
            return messages.roster.due(now);
        };
        let deliverable =
            (messages.index.ready.len() + messages.index.suspects.len()).min(messages.lease_room());
        let has_watcher = self.calls.iter().any(|waiter| waiter.demand.is_none());
        let is_full = round.open_messages >= limits::PARTITION_OPEN_MESSAGES_MAX;
        let times = [
            // The queue checks the tier in short intervals, and the deadline may have passed.
            (!round.awaits_tier).then_some(deadline),
            messages.is_behind(round).then_some(now),
            (deliverable > 0 && has_watcher).then_some(now + NOTIFY_INTERVAL),
            is_full.then_some(now + ROOM_INTERVAL),
            messages.promotion_due(round),
            messages.roster.due(now),
        ];
        times.into_iter().flatten().min()
    }
}

impl Messages {
    /// Whether the next round may find messages although nothing else changes.
    fn is_behind(&self, round: &Round<'_>) -> bool {
        let may_examine = self.has_backlog(round)
            && self.index.ready.is_empty()
            && self.index.outgoing.is_empty()
            && self.lease_room() > 0;
        may_examine || !round.has_budget(Phase::Prepare)
    }
}
