//! Predicts what calls, new settings and new leaders do.

use super::*;

impl Model {
    /// Begins a round, before the queue's own moves.
    pub(super) fn begin_call(&mut self, ticket: Ticket, call: &Call) {
        let reply = self.round.replies.get(&ticket).cloned();
        match call {
            Call::Take(take) => self.wait(ticket, take.clone(), Series::Off, None),
            Call::DemandWith(it, extras) => self.wait(ticket, it.take.clone(), extras.series, None),
            Call::Watch(wait) => {
                self.wait(
                    ticket,
                    Take { wait: *wait, ..request("watcher", 0, 0) },
                    Series::Off,
                    None,
                );
            }
            Call::Leave(worker) => self.leave(worker),
            Call::Settle(settlements) => {
                let results = reply!(Settled, reply.unwrap());
                assert_eq!(results.len(), settlements.len());
                for (settlement, result) in settlements.iter().zip(results) {
                    self.settle(settlement, result);
                }
            }
            Call::Session(SessionCall::Held(lock, action)) => {
                if let Some(expected) = self.use_session(ticket, lock, action) {
                    assert_eq!(reply, Some(expected));
                }
            }
            Call::Recall(offsets, lock) => {
                self.check_recall(offsets[0], lock.as_ref(), &reply.unwrap())
            }
            Call::StartJob(job) if !matches!(job.action, JobAction::Resend(_)) => self.select(job),
            Call::Peek(_) => self.compare_page(&reply!(Page, reply.unwrap())),
            Call::Carry(carry) => self.trim(carry.start_offset.get()),
            Call::Skip(Start::Offset(to)) => {
                self.round.canceled = self.pass(to.get().max(self.log_start), End::Canceled);
            }
            Call::Revoke(_) => self.revoke_all(),
            Call::Reset { to: Start::Offset(to), .. } => {
                self.open.clear();
                self.resets += 1;
                self.forward_from = self.forward_from.and(Some(0));
                self.origin = to.get().max(self.log_start);
                self.frontier = self.origin;
            }
            _ => {}
        }
    }

    /// Ends a round, after the queue's own moves.
    pub(super) fn end_call(&mut self, ticket: Ticket, call: &Call) {
        let Some(reply) = self.round.replies.get(&ticket).cloned() else {
            return assert!(self.waiters.contains_key(&ticket), "{call:?} has no reply");
        };
        let removed = self.round.canceled;
        match call {
            Call::Session(SessionCall::Accept(accept)) => assert_eq!(reply, self.accept(accept)),
            Call::Cancel(offset) | Call::Unschedule(offset) => {
                assert!(offset.get() < self.frontier || offset.get() == self.log_end());
                assert_eq!(reply, Ok(Reply::Removed(removed == 1)));
            }
            Call::Purge(Some(end)) | Call::Skip(Start::Offset(end)) => {
                assert!(end.get() <= self.frontier);
                assert_eq!(reply, Ok(Reply::Purged { removed, next: None }));
            }
            Call::StartJob(job)
                if matches!(job.action, JobAction::Resend(_)) && self.round.resent < job.total =>
            {
                self.assert_examined();
                self.assert_none_due();
                assert_eq!(self.deliverable(), NONE, "the job has ended early");
            }
            // The queue can make further moves after it has counted.
            Call::Describe | Call::Survey if !self.round.has_changes => {
                self.compare_summary(reply!(Summary, reply).as_ref());
            }
            Call::Room if !self.round.has_changes => assert_eq!(reply!(Room, reply), self.room()),
            _ => {}
        }
        assert!(self.round.has_removed || self.cancelable().is_empty(), "{call:?} is incomplete");
        let is_left = |offset| self.open.contains_key(offset);
        assert!(!self.round.selected.iter().any(is_left), "{call:?} is incomplete");
    }

    /// Returns the messages that the current call removes.
    pub(super) fn cancelable(&self) -> Vec<u64> {
        let is_scheduled = |it: &Message| {
            it.deliveries == 0 && matches!(it.state, State::Waiting(_)) && !self.is_due(it)
        };
        let (mut found, range) = match self.round.call {
            Some(Call::Cancel(it)) => (self.find(|_| true), it..it.next()),
            Some(Call::Unschedule(it)) => (self.find(is_scheduled), it..it.next()),
            Some(Call::Purge(Some(end))) => {
                ([self.deliverable(), self.outgoing()].concat(), at(0)..end)
            }
            Some(Call::Skip(Start::Offset(end))) => {
                (self.find(|_| true), at(0)..end.max(at(self.log_start)))
            }
            _ => return Vec::new(),
        };
        found.retain(|offset| range.contains(&at(*offset)));
        found
    }

    fn leave(&mut self, worker: &str) {
        for (ticket, _) in self.waiters.extract_if(.., |_, it| it.take.worker == worker) {
            assert_eq!(self.round.replies[&ticket], Ok(Reply::Taken(Taken::default())));
        }
        if self.admits(worker) {
            self.active.safe_until = 0;
        }
    }

    fn check_recall(&self, offset: Offset, lock: Option<&SessionLock>, reply: &Response) {
        let is_available = |it: &Message| match lock {
            Some(lock) => it.is_deferred && it.key == Some(lock.name[0]),
            None => it.state == State::Deferred,
        };
        let number = offset.get();
        if lock.is_some_and(|lock| !self.holds(lock)) {
            assert_eq!(*reply, Err(QueueError::SessionLost));
        } else if self.lease_room() == 0 {
            assert!(matches!(reply, Err(QueueError::Invalid { .. })), "{reply:?}");
        } else if !self.open.get(&number).is_some_and(is_available)
            || self.is_expired(number)
            || self.is_exhausted(number)
            || (self.is_immediate(number) && self.idle_before(number).next().is_none())
        {
            assert_eq!(*reply, Err(QueueError::NotDeferred(offset)));
        } else {
            assert!(reply!(Taken, reply).deliveries.iter().map(|it| it.id.offset).eq([offset]));
        }
    }

    fn select(&mut self, Job { action, selection, .. }: &Job) {
        let selected = self.find(|it| {
            it.is_dead()
                && (selection.force || it.redrives < 3)
                && !(matches!(action, JobAction::MoveTo(_)) && it.stored.is_too_large())
        });
        self.round.selected =
            selected.into_iter().filter(|it| selection.offsets.contains(&at(*it))).collect();
    }

    /// Skips the backlog before an offset. Returns its length.
    fn pass(&mut self, offset: u64, end: End) -> u64 {
        let count = offset.saturating_sub(self.frontier);
        self.frontier += count;
        self.ended[end as usize] += count;
        count
    }

    fn trim(&mut self, start: u64) {
        self.log_start = self.log_start.max(start);
        self.pass(start, End::Trimmed);
    }

    /// Unlike retention, a user's deletion also ends open messages.
    pub(super) fn delete_records(&mut self, start: u64) {
        self.trim(start);
        while let Some((&offset, _)) = self.open.range(..start).next() {
            self.end(offset, End::Trimmed);
            self.finish_in_turn();
        }
    }

    pub(super) fn create_queue(&mut self) {
        self.origin = match self.rules.text("start") {
            "earliest" => 0,
            rules::START_TIME => self.log.partition_point(|it| it.at < 1_000) as u64,
            _ => self.log_end(),
        };
        self.frontier = self.origin;
        self.forward_from = self.forward_from.and(Some(0));
        if self.origin < self.log_end() {
            self.effect("start");
        }
    }

    pub(super) fn restart_leases(&mut self) {
        for message in self.open.values_mut() {
            message.passes = false;
            if let State::Leased(Lease { length, .. }) = message.state {
                let lease =
                    Lease { since: self.now, length, end: self.now + length, ..Lease::default() };
                message.state = State::Leased(lease);
            }
        }
        self.active.vacant_from = self.now + workers::GRACE_MS;
    }

    pub(super) fn change_leader(&mut self) {
        self.restart_leases();
        self.waiters.clear();
        for message in self.open.values_mut() {
            message.series = None;
        }
        for lock in self.sessions.locks.values_mut() {
            lock.end = self.now + lock.length;
        }
    }
}
