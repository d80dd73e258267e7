//! What the ticker does for a replica that is awake, and when the replica may hibernate.

use std::sync::atomic::Ordering;

use duramen_env::panics::lock;
use duramen_types::{LogIndex, ReplicaId};
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::{Candidacy, RaftGroup};
use crate::limits;
use crate::liveness::{Beats, Mark};
use crate::types::{GroupId, end_of};

/// What the visits of one tick share.
pub(crate) struct Round<'a> {
    pub(crate) now: Instant,
    pub(crate) beats: &'a Beats,
    /// Bytes of its latest frames that a log in use may keep in memory.
    pub(crate) tail_share: u64,
    /// Rounds of heartbeats that idle groups may still send.
    pub(crate) heartbeats: &'a mut usize,
    /// Leaders that may still resign.
    pub(crate) resignations: &'a mut usize,
}

/// The result of a visit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visited {
    pub(crate) is_leader: bool,
    pub(crate) was_marked: bool,
    pub(crate) next: Next,
    /// Set if no beats cover the replica, and it may campaign.
    pub(crate) candidacy: Option<Candidacy>,
}

/// What a replica needs besides its campaign, unless it is marked before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// A visit for each beat.
    Visit,
    /// Another visit when there is time for it.
    Retry,
    /// A visit at this time, at which it is no longer in use.
    Hibernate(Instant),
    Nothing,
}

/// What the ticker remembers of a replica between visits.
#[derive(Debug, Default)]
pub(super) struct Visits {
    was_leader: bool,
    changed_at: Option<Instant>,
    used_at: Option<Instant>,
    pub(super) asked_at: Option<Instant>,
    /// Whether the log may hold memory and files that it does not need while it is idle.
    is_to_shed: bool,
    /// Since when the leader has had work without sending a request, and how many it had sent.
    pub(super) stalled: Option<(Instant, u64)>,
    /// Since when the leader's disk has been behind without progress, and its last durable entry.
    pub(super) disk_behind: Option<(Instant, Option<LogIndex>)>,
    /// Since when the leader has had work at each visit.
    pub(super) working_since: Option<Instant>,
    /// The successor of a leader that has resigned, until openraft has accepted the transfer.
    pub(super) successor: Option<ReplicaId>,
}

impl Visits {
    fn note(&mut self, mark: Option<Mark>, now: Instant) {
        if mark >= Some(Mark::Changed) {
            (self.changed_at, self.is_to_shed) = (Some(now), true);
        }
        if mark == Some(Mark::Used) {
            self.used_at = Some(now);
        }
    }

    pub(super) fn is_in_use(&self, now: Instant) -> bool {
        self.in_use_until(now).is_some()
    }

    fn in_use_until(&self, now: Instant) -> Option<Instant> {
        self.used_at.map(|at| at + limits::HIBERNATE_AFTER).filter(|until| now < *until)
    }

    pub(super) fn has_just_changed(&self, now: Instant) -> bool {
        self.changed_at.is_some_and(|at| now < at + limits::HEARTBEAT_INTERVAL)
    }
}

impl RaftGroup {
    /// Whether this replica has had no work for a while, and needs no timer.
    #[must_use]
    pub fn hibernates(&self) -> bool {
        self.replica.liveness.attention.hibernates()
    }

    /// When this replica last had work for a client.
    pub(crate) fn used_at(&self) -> Option<Instant> {
        lock(&self.visits).used_at
    }

    /// When a client last asked for this group while it had no leader.
    pub(crate) fn asked_at(&self) -> Option<Instant> {
        lock(&self.visits).asked_at
    }

    /// Called by the ticker. Never waits.
    pub(crate) fn visit(&self, round: &mut Round<'_>) -> Visited {
        let (liveness, now) = (&self.replica.liveness, round.now);
        let mut visits = lock(&self.visits);
        let mark = liveness.attention.take();
        visits.note(mark, now);
        let is_to_resign = self.resign_if_sick(&mut visits, round);
        let status = self.status();
        if std::mem::replace(&mut visits.was_leader, status.is_leader) && !status.is_leader {
            liveness.covers.retain(|_| false);
            if self.leader_silent_for() > limits::HEARTBEAT_INTERVAL {
                self.restart_election_timeout();
            }
        }
        let mut candidacy = None;
        let mut next = Next::Nothing;
        if status.stopped {
            liveness.end();
            liveness.attention.take();
        } else if status.is_leader {
            next = self.lead(&mut visits, round);
        } else if !liveness.following.is_covered() {
            candidacy = self.candidacy();
        }
        if is_to_resign && next == Next::Nothing {
            next = Next::Retry;
        }
        let is_metadata = self.id() == GroupId::Metadata && !status.stopped;
        let is_urgent = is_metadata || (self.is_shard() && candidacy.is_some());
        let is_idle = self.fit_memory(&mut visits, round) && !is_urgent && next != Next::Visit;
        let is_calm = next == Next::Nothing && candidacy.is_none();
        let is_paused = is_calm && !is_urgent && !visits.has_just_changed(now);
        if let Some(until) = visits.in_use_until(now).filter(|_| is_paused)
            && liveness.attention.rest(false)
        {
            next = Next::Hibernate(until);
        } else if !(is_idle && liveness.attention.rest(is_calm)) {
            next = Next::Visit;
        }
        Visited { is_leader: status.is_leader, was_marked: mark.is_some(), next, candidacy }
    }

    /// The end of the entries that are applied, and that all followers of a leader have.
    fn unneeded_end(&self) -> LogIndex {
        let applied_end = self.replica.progress.borrow().applied_end;
        let metrics = self.data().borrow_watched();
        let members = metrics.replication.iter().flat_map(|members| members.values());
        members.map(|matched| matched.map_or(LogIndex::ZERO, end_of)).fold(applied_end, Ord::min)
    }

    /// Gives a log in use its share of the node's memory, and takes it from an idle one. Returns
    /// whether the log is idle.
    fn fit_memory(&self, visits: &mut Visits, round: &Round<'_>) -> bool {
        let log = &self.replica.log;
        if visits.is_in_use(round.now)
            || visits.has_just_changed(round.now)
            || (visits.is_to_shed && log.durable_index() < log.end_index().prev())
        {
            log.age_tail();
            log.share_tail(round.tail_share);
            log.release_tail(self.unneeded_end());
            return false;
        }
        if std::mem::take(&mut visits.is_to_shed) {
            self.replica.is_to_shed.store(true, Ordering::Relaxed);
            self.replica.wake.notify_one();
        }
        true
    }
}
