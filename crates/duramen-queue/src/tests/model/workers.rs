//! Checks which worker gets which messages.

use super::rules::whole_millis;
use super::*;
use crate::format::WorkerId;

/// How long the active worker may be absent.
pub(super) const GRACE_MS: u64 = 5_000;

/// A call that waits for messages. One that asks for none only watches.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    pub(super) take: Take,
    pub(super) lock: Option<SessionLock>,
    pub(super) deadline: u64,
    series: Series,
    /// The end of the log when the call arrived.
    from: u64,
    got: Vec<u64>,
}

/// The turn of the only active worker.
#[derive(Default)]
pub(super) struct Active {
    pub(super) worker: Option<String>,
    /// No other worker takes over before this time.
    pub(super) safe_until: u64,
    /// From this time on, a waiting worker takes over.
    pub(super) vacant_from: u64,
}

impl Model {
    pub(super) fn wait(
        &mut self,
        ticket: Ticket,
        take: Take,
        series: Series,
        lock: Option<SessionLock>,
    ) {
        let deadline = self.now + whole_millis(take.wait);
        let waiter = Waiter { take, lock, deadline, series, from: self.log_end(), got: Vec::new() };
        self.waiters.insert(ticket, waiter);
    }

    pub(super) fn admits(&self, worker: &str) -> bool {
        self.rules.is("active.workers", "all") || self.active.worker.as_deref() == Some(worker)
    }

    /// Returns the calls that have waited since before a record was stored.
    pub(super) fn idle_before(&self, offset: u64) -> impl Iterator<Item = Ticket> {
        let idle =
            self.waiters.iter().filter(move |(_, it)| it.from <= offset && self.credit_of(it) > 0);
        idle.map(|(ticket, _)| *ticket)
    }

    fn credit_of(&self, Waiter { take, lock, .. }: &Waiter) -> usize {
        if lock.is_none() && self.admits(&take.worker) { take.messages_max } else { 0 }
    }

    pub(super) fn credit(&self) -> usize {
        self.waiters.values().map(|it| self.credit_of(it)).sum()
    }

    /// Prolongs the turn of the active worker while it has a call or a lease.
    pub(super) fn prolong_turn(&mut self) {
        let Some(active) = &self.active.worker else { return };
        let has_call = self.waiters.values().any(|it| it.take.worker == *active);
        let leases: Vec<_> = self.open.values().filter_map(Message::lease).collect();
        if has_call || !leases.is_empty() {
            self.active.vacant_from = self.now + GRACE_MS;
        }
        let has_left = self.active.safe_until == 0;
        if self.rules.is("active.workers", "all") {
            self.active.safe_until = 0;
        } else if has_call || (!has_left && leases.iter().any(|it| it.worker == *active)) {
            self.active.safe_until = self.now + GRACE_MS;
        }
    }

    pub(super) fn elect(&mut self, id: WorkerId) {
        assert!(self.now >= self.active.safe_until, "the active worker is replaced early");
        let has_leases = self.open.values().any(Message::is_leased);
        assert!(self.active.worker.is_none() || !has_leases, "the active worker has leases");
        let first = self.waiters.values().find(|it| it.take.messages_max > 0).unwrap();
        assert_eq!(id, WorkerId::of(&first.take.worker), "the longest wait wins");
        self.active.worker = Some(first.take.worker.clone());
        self.prolong_turn();
    }

    /// Returns the message with which a reply starts, or continues apart from its series.
    fn next_for(&self, waiter: &Waiter) -> Option<u64> {
        if let Some(lock) = &waiter.lock {
            return self.next_of(Some(lock.name[0]));
        }
        let worker = &waiter.take.worker;
        let held = self.find(|it| it.lease().is_some_and(|lease| lease.worker == *worker));
        let takes_suspect = waiter.got.is_empty() && !held.iter().any(|it| self.is_suspect(*it));
        let suspect =
            self.deliverable().into_iter().find(|it| takes_suspect && self.is_suspect(*it));
        suspect.or_else(|| self.upcoming().first().copied())
    }

    /// Returns the messages that can continue the series of a reply without changing its order.
    fn followers(&self, waiter: &Waiter) -> Vec<u64> {
        let follower = |last: &u64| {
            let key = self.open[last].key;
            let is_elsewhere = |it: &u64| self.open[it].is_leased() && !waiter.got.contains(it);
            let next = self.next_of(key).filter(|_| !self.line(key).iter().any(is_elsewhere))?;
            let mut same = waiter.got.iter().filter(|it| self.open[it].key == key);
            same.all(|it| *it < next && self.place(*it) < self.place(next)).then_some(next)
        };
        waiter.got.iter().filter(|_| waiter.series != Series::Off).filter_map(follower).collect()
    }

    pub(super) fn deliver(&mut self, offset: u64) {
        let found = self.round.replies.iter().find_map(|(ticket, reply)| {
            let deliveries = &reply.as_ref().ok()?.taken()?.deliveries;
            Some((*ticket, deliveries.iter().find(|it| it.id.offset == at(offset))?))
        });
        let (ticket, delivery) = found.expect("a lease has no worker");
        let message = &self.open[&offset];
        let id =
            DeliveryId { resets: self.resets, offset: at(offset), number: message.deliveries + 1 };
        assert_eq!((delivery.id, delivery.attempt), (id, message.failures + 1));
        compare::assert_same(&delivery.record, &message.stored.record);
        assert!(self.lease_room() > 0, "{offset} exceeds max.in.flight");
        assert!(!self.is_expired(offset), "{offset} has expired");
        assert!(!self.is_exhausted(offset), "{offset} has no attempt left");
        assert!(!self.is_immediate(offset) || self.idle_before(offset).next().is_some());
        if let Some(waiter) = self.waiters.get(&ticket).cloned() {
            self.check_choice(&waiter, offset);
            self.waiters.get_mut(&ticket).unwrap().got.push(offset);
            self.message(offset).series = (waiter.series != Series::Off).then_some(ticket);
            self.start_lease(offset, self.rules.lease(waiter.take.lease), &waiter.take.worker);
        } else {
            self.reach("recalled");
            self.start_lease(offset, self.rules.lease(None), "");
        }
        self.message(offset).deliveries += 1;
    }

    fn check_choice(&self, waiter: &Waiter, offset: u64) {
        assert!(self.admits(&waiter.take.worker), "{waiter:?} must stand by");
        self.assert_none_due();
        let followers = self.followers(waiter);
        if followers.contains(&offset) {
            return self.reach_variant("series", &waiter.series);
        }
        assert_eq!(Some(offset), self.next_for(waiter), "the next message for {waiter:?}");
        let is_later =
            |it: &u64| waiter.series == Series::ByAge && self.place(*it) > self.place(offset);
        assert!(
            self.round.has_removed || followers.iter().all(is_later),
            "{followers:?} come first"
        );
        if !self.rules.is("max.priority", "0") {
            self.assert_examined();
            if self.upcoming().iter().any(|it| *it < offset) && !self.is_suspect(offset) {
                self.effect("max.priority");
            }
        }
        let key = self.open[&offset].key;
        let same = self.find(|it| key.is_some() && it.key == key);
        let is_rejected =
            |it| matches!(self.open[it].state, State::Dead { cause: DeadCause::Rejected, .. });
        if same.iter().any(|it| *it < offset && is_rejected(it)) {
            self.effect("poison");
        }
    }

    /// Checks that the queue has nothing more for a call.
    pub(super) fn assert_served(&self, waiter: &Waiter) {
        let next = self.next_for(waiter);
        let stands_by = waiter.take.messages_max > 0 && !self.admits(&waiter.take.worker);
        if stands_by {
            assert!(self.now < self.active.vacant_from, "{waiter:?} must take over");
        }
        if stands_by || self.lease_room() == 0 {
            if next.is_some() {
                self.effect(if stands_by { "active.workers" } else { "max.in.flight" });
            }
            return;
        }
        assert_eq!(next, None, "a message is kept from {waiter:?}");
        assert_eq!(self.followers(waiter), NONE, "the series of {waiter:?} is too short");
        self.assert_examined();
        self.assert_none_due();
        let is_held_back = |it: &u64| self.next_of(self.open[it].key).is_some();
        if waiter.lock.is_none() && waiter.got.iter().any(is_held_back) {
            self.effect("order");
            if waiter.series == Series::Off {
                self.reach_variant("series", &waiter.series);
            }
        }
    }

    /// Checks the replies to the waiting calls, and forgets those calls.
    pub(super) fn check_answered(&mut self) {
        for (ticket, reply) in &self.round.replies {
            let Some(waiter) = self.waiters.get(ticket) else { continue };
            match reply {
                _ if waiter.lock.as_ref().is_some_and(|lock| !self.holds(lock)) => {
                    assert_eq!(*reply, Err(QueueError::SessionLost));
                }
                Ok(Reply::Available(true)) => {
                    assert!(self.round.has_removed || self.next_for(waiter).is_some());
                    // Another session can use up the room later in the round.
                    assert!(self.lease_room() > 0 || self.round.replies.len() > 1);
                }
                Ok(Reply::Taken(taken)) if !taken.deliveries.is_empty() => {
                    self.check_taken(waiter, taken)
                }
                Ok(Reply::Taken(_) | Reply::Available(false)) => {
                    assert_eq!(self.now, waiter.deadline, "{waiter:?} gets nothing");
                    self.assert_served(waiter);
                }
                _ => panic!("{waiter:?} gets {reply:?}"),
            }
        }
        self.waiters.retain(|ticket, _| !self.round.replies.contains_key(ticket));
    }

    fn check_taken(&self, waiter: &Waiter, taken: &Taken) {
        let mut got = waiter.got.clone();
        let mut lease_end = self.open[&got[0]].lease().unwrap().end;
        if let Some(lock) = &waiter.lock {
            self.effect("sessions");
            lease_end = self.sessions.locks[&lock.name[0]].end;
        } else {
            got.sort_by_key(|it| self.place(*it));
        }
        assert_eq!(taken.deliveries.iter().map(|it| it.id.offset.get()).collect::<Vec<_>>(), got);
        assert_eq!(taken.lease, ms(lease_end - self.now));
        assert_eq!(taken.is_suspect, self.is_suspect(got[0]));
        assert!(got.len() <= waiter.take.messages_max);
        if got.iter().any(|it| self.is_suspect(*it)) {
            self.reach("suspect");
            assert_eq!(got.len(), 1, "a suspect is delivered alone");
        } else if got.len() < waiter.take.messages_max
            && self.round.replies.len() == 1
            && !self.round.has_removed
        {
            self.assert_served(waiter);
        }
    }
}
