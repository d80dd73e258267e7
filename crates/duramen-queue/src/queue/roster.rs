//! Decides which worker gets how many of the ready messages.
//!
//! A worker is listed while it has a call, and for the time in which it has promised the next one.
//! Messages are dealt in turn to the workers with the highest priority that have credit left.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use duramen_types::Offset;

use crate::call::Demand;
use crate::format::WorkerId;
use crate::limits;

#[derive(Debug, Default)]
struct Worker {
    priority: i32,
    /// The messages that its calls ask for, or that its last call did not get.
    asked: usize,
    /// The messages that it has settled since. A worker that returns can take as many more.
    settled: usize,
    /// The ready messages that are kept for it.
    share: usize,
    joined: u64,
    /// The worker with the lowest number is next.
    turn: u64,
    /// It has had credit since before this record was stored.
    idle_from: Option<Offset>,
    has_call: bool,
    returns_within: Duration,
    answered_at: Duration,
}

impl Worker {
    const fn credit(&self) -> usize {
        self.asked + self.settled
    }

    /// When it leaves the roster.
    fn ends_at(&self) -> Option<Duration> {
        (!self.has_call).then(|| self.answered_at.saturating_add(self.returns_within))
    }
}

#[derive(Debug, Default)]
pub(super) struct Roster {
    workers: BTreeMap<WorkerId, Worker>,
    turns: u64,
    /// The active worker, if the others stand by.
    pub(super) active: Option<WorkerId>,
    /// When another worker may replace the active one, which is absent.
    vacant_at: Option<Duration>,
}

impl Roster {
    /// Notes a new call.
    pub(super) fn join(&mut self, id: WorkerId, demand: &Demand) {
        self.turns += 1;
        let new = || Worker { joined: self.turns, turn: self.turns, ..Worker::default() };
        let worker = self.workers.entry(id).or_insert_with(new);
        worker.priority = demand.standing.priority;
        worker.returns_within = demand.standing.returns_within;
        worker.settled = 0;
    }

    pub(super) fn leave(&mut self, id: WorkerId) {
        self.workers.remove(&id);
        if self.active == Some(id) {
            self.vacant_at = Some(Duration::ZERO);
        }
    }

    /// Notes the reply to a call, with its number of messages.
    pub(super) fn answered(&mut self, id: WorkerId, messages: usize, now: Duration) {
        let Some(worker) = self.workers.get_mut(&id) else { return };
        worker.asked = worker.asked.saturating_sub(messages);
        worker.share = worker.share.saturating_sub(messages);
        worker.answered_at = now;
    }

    /// Notes the end of a lease.
    pub(super) fn settled(&mut self, id: WorkerId) {
        if let Some(worker) = self.workers.get_mut(&id).filter(|it| !it.returns_within.is_zero()) {
            worker.settled += 1;
        }
    }

    /// Brings the workers up to date, given the waiting calls and the end of the log.
    pub(super) fn update(
        &mut self,
        calls: impl Iterator<Item = (WorkerId, usize)>,
        now: Duration,
        end: Offset,
    ) {
        self.workers.values_mut().for_each(|worker| worker.has_call = false);
        for (id, messages) in calls {
            let Some(worker) = self.workers.get_mut(&id) else { continue };
            worker.asked = messages + if worker.has_call { worker.asked } else { 0 };
            worker.has_call = true;
        }
        self.workers.retain(|_, worker| {
            worker.share = worker.share.min(worker.credit());
            worker.idle_from = (worker.credit() > 0).then(|| worker.idle_from.unwrap_or(end));
            worker.ends_at().is_none_or(|end| now < end)
        });
    }

    /// Returns the worker that replaces the active one. No message of that one may still be leased.
    pub(super) fn elect(&mut self, has_leases: bool, now: Duration) -> Option<WorkerId> {
        if let Some(active) = self.active {
            if self.workers.contains_key(&active) {
                self.vacant_at = None;
                return None;
            }
            if has_leases || now < *self.vacant_at.get_or_insert(now + limits::ACTIVE_WORKER_GRACE)
            {
                return None;
            }
        }
        let (&id, _) =
            self.workers.iter().min_by_key(|(_, it)| (Reverse(it.priority), it.joined))?;
        self.active = Some(id);
        self.vacant_at = None;
        self.active
    }

    /// Whether a worker may receive messages.
    pub(super) fn admits(&self, id: WorkerId) -> bool {
        self.active.is_none_or(|active| active == id)
    }

    fn admitted(&self) -> impl Iterator<Item = &Worker> {
        self.workers.iter().filter(|(id, _)| self.admits(**id)).map(|(_, worker)| worker)
    }

    /// The messages that the workers can take.
    pub(super) fn credit(&self) -> usize {
        self.admitted().map(Worker::credit).sum()
    }

    /// The same for the workers that were idle when a record was stored.
    pub(super) fn credit_for(&self, offset: Offset) -> usize {
        let idle = self.admitted().filter(|it| it.idle_from.is_some_and(|from| from <= offset));
        idle.map(Worker::credit).sum()
    }

    pub(super) fn share(&self, id: WorkerId) -> usize {
        self.workers.get(&id).map_or(0, |it| it.share)
    }

    /// Deals the ready messages that are in no share yet. Returns how many remain.
    pub(super) fn deal(&mut self, ready: usize) -> usize {
        let mut workers: Vec<_> = self.workers.iter_mut().collect();
        workers.retain(|(id, _)| self.active.is_none_or(|active| active == **id));
        workers.sort_unstable_by_key(|(_, it)| (Reverse(it.priority), it.turn));
        let mut left = ready;
        for (_, worker) in &mut workers {
            worker.share = worker.share.min(left);
            left -= worker.share;
        }
        for equals in workers.chunk_by_mut(|one, next| one.1.priority == next.1.priority) {
            let mut line: VecDeque<_> = equals.iter_mut().map(|(_, worker)| worker).collect();
            while left > 0
                && let Some(worker) = line.pop_front()
            {
                if worker.share < worker.credit() {
                    left -= 1;
                    self.turns += 1;
                    worker.share += 1;
                    worker.turn = self.turns;
                    line.push_back(worker);
                }
            }
        }
        left
    }

    /// When a worker that does not return loses its share or its place.
    pub(super) fn due(&self, now: Duration) -> Option<Duration> {
        let ends = self.workers.values().filter_map(Worker::ends_at);
        ends.chain(self.vacant_at.filter(|time| *time > now)).min()
    }
}
