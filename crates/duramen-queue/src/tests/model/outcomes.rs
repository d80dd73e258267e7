//! Predicts what the outcomes of deliveries and the ends of leases do.

use super::rules::whole_millis;
use super::*;

impl Model {
    pub(super) fn settle(&mut self, Settlement { id, outcome }: &Settlement, found: Settled) {
        let offset = id.offset.get();
        let expected = match self.open.get(&offset) {
            _ if id.resets != self.resets => Settled::LeaseLost,
            None => Settled::AlreadyEnded,
            Some(it) if it.deliveries != id.number => Settled::LeaseLost,
            Some(it) if it.is_leased() => self.settle_leased(offset, outcome),
            Some(it) if it.is_unanswered => self.settle_late(offset, outcome),
            Some(it) if looks_repeated(it, outcome) => Settled::Accepted,
            Some(_) => Settled::LeaseLost,
        };
        assert_eq!(found, expected, "{id:?} is settled with {outcome:?}");
        self.reach_variant("result", &found);
        self.finish_in_turn();
    }

    fn settle_leased(&mut self, offset: u64, outcome: &Answer) -> Settled {
        self.reach_variant("outcome", outcome);
        match outcome {
            Outcome::DoneInTurn if !self.ahead(offset).is_empty() => {
                let lease = self.open[&offset].lease().unwrap().clone();
                self.message(offset).state = State::Leased(Lease { is_done: true, ..lease });
                return Settled::Early;
            }
            Outcome::DoneInTurn => self.end(offset, End::Done),
            Outcome::Done { .. } if *outcome != Outcome::DONE && self.overtakes(offset, false) => {
                self.take_back(offset);
                self.take_back_later(offset);
                return Settled::LeaseLost;
            }
            Outcome::Done { outputs, reply } => {
                let outputs = outputs.iter().map(|it| it.record.clone()).collect();
                return self.finish(offset, outputs, reply.as_deref());
            }
            Outcome::Retry { delay, error } => self.retry(offset, *delay, error),
            Outcome::Reject { error } => self.reject(offset, error),
            Outcome::Release => {
                self.put_back(offset, State::Ready);
                self.take_back_later(offset);
            }
            Outcome::Extend(length) => self.extend(offset, *length),
            Outcome::Step(step) => return self.step(offset, step),
            Outcome::Resume(length) => {
                let old = self.open[&offset].lease().unwrap().clone();
                self.extend(offset, Some(*length));
                if let State::Leased(new) = &mut self.message(offset).state {
                    new.is_shortened = old.is_shortened || new.end < old.end;
                }
            }
            Outcome::Return(changes, fate) => {
                let headers = &mut self.message(offset).stored.record.headers;
                for change in changes {
                    headers.retain(|(name, _)| *name != change.0);
                    headers.extend(change.1.is_some().then(|| change.clone()));
                }
                self.reach_variant("fate", fate);
                match fate {
                    Fate::Retry => self.retry(offset, None, ""),
                    Fate::Reject(error) => self.reject(offset, error),
                    Fate::Defer => self.defer(offset),
                }
            }
        }
        Settled::Accepted
    }

    /// Settles a message whose lease has expired.
    fn settle_late(&mut self, offset: u64, outcome: &Answer) -> Settled {
        let message = &self.open[&offset];
        let is_possible = match outcome {
            Outcome::Done { .. } => {
                message.is_dead()
                    || !(self.overtakes(offset, true) || self.overtakes(offset, false))
            }
            Outcome::DoneInTurn => self.ahead(offset).is_empty(),
            Outcome::Resume(_) => self.can_resume(message),
            Outcome::Return(_, fate) => *fate == Fate::Defer && message.is_deferred,
            Outcome::Retry { .. }
            | Outcome::Reject { .. }
            | Outcome::Release
            | Outcome::Step(_)
            | Outcome::Extend(_) => false,
        };
        if is_possible && !self.rules.has_sessions() {
            self.effect("leases");
        }
        if !is_possible || self.rules.is_strict() {
            return Settled::LeaseLost;
        }
        match outcome {
            Outcome::Resume(length) => {
                self.reach("resumed");
                // The ledger does not tell whether the expiry has cost this message an attempt.
                let message = self.message(offset);
                message.failures = message.failures.saturating_sub(1);
                message.is_unanswered = false;
                self.start_lease(offset, whole_millis(*length), "");
            }
            Outcome::Return(..) => self.defer(offset),
            Outcome::Done { outputs, reply } => {
                self.reach("late done");
                let outputs = outputs.iter().map(|it| it.record.clone()).collect();
                return self.finish(offset, outputs, reply.as_deref());
            }
            _ => self.end(offset, End::Done),
        }
        Settled::Accepted
    }

    fn can_resume(&self, message: &Message) -> bool {
        let first =
            self.line(message.key).iter().map(|it| &self.open[it]).find(|it| it.is_leased());
        let is_own = |it: &Message| it.series.is_some() && it.series == message.series;
        matches!(message.state, State::Ready | State::Waiting(_))
            && self.rules.is("worker.timeout", "none")
            && self.lease_room() > 0
            && first.is_none_or(is_own)
    }

    pub(super) fn finish(
        &mut self,
        offset: u64,
        mut outputs: Vec<PlainRecord>,
        reply: Option<&PlainRecord>,
    ) -> Settled {
        if (!outputs.is_empty() || reply.is_some()) && self.is_behind_lease(offset) {
            return Settled::OutboxFull;
        }
        match reply.and(self.open[&offset].stored.header("reply-to")) {
            Some("out") => {
                self.reach("reply");
                outputs.extend(reply.cloned());
            }
            Some("secret") => {
                if self.open[&offset].is_leased() {
                    self.reach("reply refused");
                    self.reject(offset, "reply not sent: denied");
                }
                return Settled::LeaseLost;
            }
            _ => {}
        }
        self.outputs.extend(outputs);
        self.end(offset, End::Done);
        Settled::Accepted
    }

    fn retry(&mut self, offset: u64, delay: Option<Duration>, error: &str) {
        self.judge(offset, error);
        self.fail(offset, delay, DeadCause::Failed);
        self.take_back_later(offset);
    }

    fn reject(&mut self, offset: u64, error: &str) {
        self.judge(offset, error);
        self.message(offset).failures += 1;
        self.bury(offset, DeadCause::Rejected);
        self.take_back_later(offset);
    }

    fn defer(&mut self, offset: u64) {
        self.judge(offset, "");
        self.message(offset).is_deferred = true;
        self.message(offset).state = State::Deferred;
    }

    fn judge(&mut self, offset: u64, error: &str) {
        self.message(offset).is_unanswered = false;
        if !error.is_empty() {
            self.message(offset).error = error.to_owned();
        }
    }

    fn fail(&mut self, offset: u64, chosen: Option<Duration>, cause: DeadCause) {
        self.message(offset).failures += 1;
        if self.is_exhausted(offset) {
            self.effect("max.deliveries");
            return self.bury(offset, cause);
        }
        let failures = self.open[&offset].failures;
        let delay = chosen.map_or(self.rules.retry_delay(failures), whole_millis);
        let mut spread = 0;
        if chosen.is_none() {
            self.effect("retry");
            spread = delay / 5;
        }
        let state = if delay > 0 {
            State::Waiting(self.now + delay..=self.now + delay + spread)
        } else if failures >= 3 && self.rules.is("max.deliveries", "unlimited") && self.has_others()
        {
            self.effect("max.deliveries");
            State::Waiting(self.now + 1..=self.now + 60_000)
        } else {
            State::Ready
        };
        self.put_back(offset, state);
    }

    /// Whether a message that keeps failing has others to let pass.
    fn has_others(&self) -> bool {
        self.frontier < self.log_end()
            || self.upcoming().iter().any(|it| self.open[it].failures < 3)
    }

    fn put_back(&mut self, offset: u64, state: State) {
        let message = self.message(offset);
        message.passes = false;
        message.state = if message.is_deferred { State::Deferred } else { state };
    }

    pub(super) fn start_lease(&mut self, offset: u64, length: u64, worker: &str) {
        let lease = Lease { since: self.now, worker: worker.to_owned(), ..Lease::default() };
        self.message(offset).state = State::Leased(lease);
        self.message(offset).passes = false;
        self.extend(offset, Some(ms(length)));
    }

    fn extend(&mut self, offset: u64, length: Option<Duration>) {
        let mut lease = self.open[&offset].lease().unwrap().clone();
        lease.is_shortened = false;
        lease.length = length.map_or(lease.length, whole_millis);
        if self.rules.has_sessions() {
            // It ends with the lock.
            lease.length = u32::MAX.into();
        }
        if let Some(timeout) = self.rules.millis("worker.timeout")
            && lease.since + timeout < self.now + lease.length
        {
            self.effect("worker.timeout");
            lease.length = (lease.since + timeout).saturating_sub(self.now);
        }
        lease.end = self.now + lease.length;
        self.message(offset).state = State::Leased(lease);
    }

    pub(super) fn expire_leases(&mut self) {
        let expired = self.find(|it| it.lease().is_some_and(|lease| lease.end <= self.now));
        let (later, first): (Vec<_>, Vec<_>) =
            expired.into_iter().partition(|it| self.is_behind_lease(*it));
        for offset in later {
            self.reach("expired behind another");
            self.abandon(offset, false);
        }
        for offset in first {
            if self.open[&offset].lease().unwrap().length == self.rules.lease(None) {
                self.effect("lease");
            }
            let is_shortened = self.open[&offset].lease().unwrap().is_shortened;
            self.abandon(offset, true);
            self.finish_in_turn();
            if is_shortened && self.open.contains_key(&offset) {
                self.return_ahead(offset);
            }
        }
    }

    fn return_ahead(&mut self, offset: u64) {
        let (leased, returned): (Vec<_>, Vec<_>) =
            self.series_of(offset).into_iter().partition(|it| self.open[it].is_leased());
        if !leased.is_empty() && returned.first() == Some(&offset) {
            self.message(offset).passes = self.open[&offset].state == State::Ready;
            self.reach("returned ahead");
        }
    }

    /// Ends a lease without an answer of its worker.
    pub(super) fn abandon(&mut self, offset: u64, is_failure: bool) {
        self.message(offset).is_unanswered = true;
        if is_failure {
            self.fail(offset, None, DeadCause::LeaseExpired);
        } else {
            self.put_back(offset, State::Ready);
        }
    }

    /// Returns the messages of a key that were delivered. Those of a session are no series.
    fn series_of(&self, offset: u64) -> Vec<u64> {
        let mut line = self.line(self.open[&offset].key.filter(|_| !self.rules.has_sessions()));
        line.retain(|it| self.open[it].deliveries > 0);
        line
    }

    fn ahead(&self, offset: u64) -> Vec<&Message> {
        self.series_of(offset).iter().filter(|it| **it < offset).map(|it| &self.open[it]).collect()
    }

    fn is_behind_lease(&self, offset: u64) -> bool {
        self.ahead(offset).into_iter().any(Message::is_leased)
    }

    /// Whether a message is behind a leased or a returned one. Nothing waits behind a redriven one.
    fn overtakes(&self, offset: u64, is_leased: bool) -> bool {
        let first = self.ahead(offset).into_iter().find(|it| it.is_leased() == is_leased);
        first.is_some_and(|it| it.redrives == 0)
    }

    fn take_back(&mut self, offset: u64) {
        self.reach("series taken back");
        self.judge(offset, "");
        self.put_back(offset, State::Ready);
    }

    pub(super) fn revoke_all(&mut self) {
        for offset in self.find(|it| !it.is_dead() && it.state != State::Deferred) {
            self.judge(offset, "");
            if self.open[&offset].is_leased() {
                self.put_back(offset, State::Ready);
            }
        }
    }

    fn take_back_later(&mut self, returned: u64) {
        if !self.open.get(&returned).is_some_and(|it| self.is_in_line(it)) {
            return;
        }
        let mut later = self.series_of(returned);
        later.retain(|it| *it > returned && self.open[it].is_leased());
        let series = later.first().and_then(|it| self.open[it].series);
        if series.is_some() && series != self.open[&returned].series {
            return self.return_ahead(returned);
        }
        for offset in later {
            self.take_back(offset);
        }
    }

    /// Ends the messages that were finished early, once the earlier ones have ended.
    pub(super) fn finish_in_turn(&mut self) {
        for offset in self.find(|it| it.lease().is_some_and(|lease| lease.is_done)) {
            if self.ahead(offset).is_empty() {
                self.reach("finished in turn");
                self.end(offset, End::Done);
            } else if !self.is_behind_lease(offset) {
                self.take_back(offset);
            }
        }
    }
}

/// Whether an earlier attempt of the call could have left a message in its state.
fn looks_repeated(message: &Message, outcome: &Answer) -> bool {
    match outcome {
        Outcome::Retry { .. } | Outcome::Return(_, Fate::Retry) => true,
        Outcome::Reject { .. } | Outcome::Return(_, Fate::Reject(_)) => message.is_dead(),
        Outcome::Return(_, Fate::Defer) => message.is_deferred,
        Outcome::Release => message.state == State::Ready,
        Outcome::Done { .. }
        | Outcome::Step(_)
        | Outcome::DoneInTurn
        | Outcome::Extend(_)
        | Outcome::Resume(_) => false,
    }
}
