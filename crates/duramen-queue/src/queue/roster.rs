//! Decides which worker gets how many of the ready messages.
//!
//! A worker is a member while it has a call, and for the time in which it has promised the next one.
//! Messages are dealt in turn to the members with the highest priority that have credit left.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use duramen_types::Offset;

use crate::call::Demand;
use crate::format::WorkerId;
use crate::limits;

#[derive(Debug, Default)]
struct Member {
    priority: i32,
    /// The messages that its calls ask for, or that its last call did not get.
    asked: usize,
    /// The messages that it has settled since. A worker that returns can take as many more.
    settled: usize,
    /// The ready messages that are kept for it.
    share: usize,
    joined: u64,
    /// The member with the lowest number is next.
    turn: u64,
    /// It has had credit since before this record was stored.
    idle_from: Option<Offset>,
    has_call: bool,
    returns_within: Duration,
    answered_at: Duration,
}

impl Member {
    const fn credit(&self) -> usize {
        self.asked + self.settled
    }

    /// When it stops being a member.
    fn ends_at(&self) -> Option<Duration> {
        (!self.has_call).then(|| self.answered_at.saturating_add(self.returns_within))
    }
}

#[derive(Debug, Default)]
pub(super) struct Roster {
    members: BTreeMap<WorkerId, Member>,
    turns: u64,
    /// The active worker, if the others stand by.
    pub(super) only: Option<WorkerId>,
    /// When another worker may replace the active one, which is absent.
    vacant_at: Option<Duration>,
}

impl Roster {
    /// Notes a new call.
    pub(super) fn join(&mut self, id: WorkerId, demand: &Demand) {
        self.turns += 1;
        let new = || Member { joined: self.turns, turn: self.turns, ..Member::default() };
        let member = self.members.entry(id).or_insert_with(new);
        member.priority = demand.standing.priority;
        member.returns_within = demand.standing.returns_within;
        member.settled = 0;
    }

    pub(super) fn leave(&mut self, id: WorkerId) {
        self.members.remove(&id);
        if self.only == Some(id) {
            self.vacant_at = Some(Duration::ZERO);
        }
    }

    /// Notes the reply to a call, with its number of messages.
    pub(super) fn answered(&mut self, id: WorkerId, messages: usize, now: Duration) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.asked = member.asked.saturating_sub(messages);
        member.share = member.share.saturating_sub(messages);
        member.answered_at = now;
    }

    /// Notes the end of a lease.
    pub(super) fn settled(&mut self, id: WorkerId) {
        if let Some(member) = self.members.get_mut(&id).filter(|it| !it.returns_within.is_zero()) {
            member.settled += 1;
        }
    }

    /// Brings the members up to date, given the waiting calls and the end of the log.
    pub(super) fn update(
        &mut self,
        calls: impl Iterator<Item = (WorkerId, usize)>,
        now: Duration,
        end: Offset,
    ) {
        self.members.values_mut().for_each(|member| member.has_call = false);
        for (id, messages) in calls {
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.asked = messages + if member.has_call { member.asked } else { 0 };
            member.has_call = true;
        }
        self.members.retain(|_, member| {
            member.share = member.share.min(member.credit());
            member.idle_from = (member.credit() > 0).then(|| member.idle_from.unwrap_or(end));
            member.ends_at().is_none_or(|end| now < end)
        });
    }

    /// Returns the worker that replaces the active one. No message of that one may still be leased.
    pub(super) fn elect(&mut self, has_leases: bool, now: Duration) -> Option<WorkerId> {
        if let Some(active) = self.only {
            if self.members.contains_key(&active) {
                self.vacant_at = None;
                return None;
            }
            if has_leases || now < *self.vacant_at.get_or_insert(now + limits::ACTIVE_WORKER_GRACE)
            {
                return None;
            }
        }
        let (&id, _) =
            self.members.iter().min_by_key(|(_, it)| (Reverse(it.priority), it.joined))?;
        self.only = Some(id);
        self.vacant_at = None;
        self.only
    }

    /// Whether a worker may receive messages.
    pub(super) fn admits(&self, id: WorkerId) -> bool {
        self.only.is_none_or(|only| only == id)
    }

    fn admitted(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|(id, _)| self.admits(**id)).map(|(_, member)| member)
    }

    /// The messages that the workers can take.
    pub(super) fn credit(&self) -> usize {
        self.admitted().map(Member::credit).sum()
    }

    /// The same for the workers that were idle when a record was stored.
    pub(super) fn credit_for(&self, offset: Offset) -> usize {
        let idle = self.admitted().filter(|it| it.idle_from.is_some_and(|from| from <= offset));
        idle.map(Member::credit).sum()
    }

    pub(super) fn share(&self, id: WorkerId) -> usize {
        self.members.get(&id).map_or(0, |it| it.share)
    }

    /// Deals the ready messages that are in no share yet. Returns how many remain.
    pub(super) fn deal(&mut self, ready: usize) -> usize {
        let mut members: Vec<_> = self.members.iter_mut().collect();
        members.retain(|(id, _)| self.only.is_none_or(|only| only == **id));
        members.sort_unstable_by_key(|(_, it)| (Reverse(it.priority), it.turn));
        let mut left = ready;
        for (_, member) in &mut members {
            member.share = member.share.min(left);
            left -= member.share;
        }
        for equals in members.chunk_by_mut(|one, next| one.1.priority == next.1.priority) {
            let mut line: VecDeque<_> = equals.iter_mut().map(|(_, member)| member).collect();
            while left > 0
                && let Some(member) = line.pop_front()
            {
                if member.share < member.credit() {
                    left -= 1;
                    self.turns += 1;
                    member.share += 1;
                    member.turn = self.turns;
                    line.push_back(member);
                }
            }
        }
        left
    }

    /// When a worker that does not return loses its share or its place.
    pub(super) fn due(&self, now: Duration) -> Option<Duration> {
        let ends = self.members.values().filter_map(Member::ends_at);
        ends.chain(self.vacant_at.filter(|time| *time > now)).min()
    }
}
