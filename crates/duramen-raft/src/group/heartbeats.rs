//! When a leader asks for covers, and when it still needs heartbeats of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{LogIndex, ReplicaId};
use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::RaftGroup;
use super::visit::{Next, Round, Visits};
use crate::limits;
use crate::liveness::{Ask, Beats, Cover, Mark, Session};
use crate::types::{GroupId, LogId, RaftNodeId, end_of};
use crate::waiters::Waiter;

/// Another member whose node answers beats.
struct Member<'a> {
    id: ReplicaId,
    session: &'a Arc<Session>,
    matched: Option<LogId>,
}

impl RaftGroup {
    /// Asks for covers and sends heartbeats. Returns what is left to do.
    pub(super) fn lead(&self, visits: &mut Visits, round: &mut Round<'_>) -> Next {
        let (covers, vote, now) = (&self.replica.liveness.covers, self.vote(), round.now);
        let is_other = |node| node != self.replica.node && self.links.answers(node);
        if self.is_disk_hung(visits, now) && self.has_majority(is_other) {
            covers.retain(|_| false);
            return Next::Visit;
        }
        let (last, matched) = {
            let metrics = self.data().borrow_watched();
            (metrics.last_log, metrics.replication.clone().unwrap_or_default())
        };
        let reachable = self.reachable_members(&matched, round.beats);
        let (working_for, stalled_for) = self.note_work(visits, now, !reachable.is_empty());
        let patience = self.links.patience();
        // Everything depends on the metadata, so its heartbeats never stop.
        let may_cover = self.id() != GroupId::Metadata
            && !self.is_handed_over(vote.leader_id.term)
            && stalled_for < limits::LEADER_STALL_MAX + patience;
        covers.retain(|id| {
            may_cover && matched.contains_key(&id.get()) && self.acknowledged.is_trusted(id)
        });

        let is_in_use = visits.is_in_use(now);
        let late = limits::HEARTBEAT_INTERVAL + patience / 4;
        let is_slow = working_for >= late && self.answered_ago().is_none_or(|ago| ago >= late);
        let is_changing = !self.is_membership_settled() || !self.is_voter();
        let is_urgent = is_slow || is_changing || !may_cover;
        let may_send = is_urgent || is_in_use || *round.heartbeats > 0;
        let is_held = visits.has_just_changed(now) || (is_in_use && self.links.is_crowded());
        let (mut is_needed, mut is_calm, mut asks_next) = (is_urgent, true, false);
        for Member { id, session, matched } in reachable {
            let cover = self.cover_of(id, session);
            // An earlier version would also agree during a campaign, which a heartbeat ends.
            let is_idle = !is_in_use && matched == last && self.acknowledged.informed(id).is_some();
            if !may_cover || (session.is_idle_only && !is_idle) || !self.acknowledged.is_trusted(id)
            {
                covers.retain(|other| other != id);
                is_needed = true;
                // Its timeout runs from this heartbeat, so the request must not wait for its turn.
                asks_next |= session.is_idle_only && may_send;
                continue;
            }
            is_calm &= cover == Cover::Agreed;
            is_needed |= match cover {
                Cover::None | Cover::Asked => false,
                Cover::Void | Cover::Refused => true,
                Cover::Agreed => self.lacks_commit(id, matched, is_held),
            };
            if matches!(cover, Cover::None | Cover::Void) || (cover == Cover::Refused && may_send) {
                let last = last.filter(|_| session.is_idle_only);
                covers.ask(session, &Ask { vote, member: id, last });
            }
        }
        if is_needed && may_send {
            *round.heartbeats = round.heartbeats.saturating_sub(usize::from(!is_in_use));
            drop(self.raft.trigger().heartbeat().now_or_never());
        }
        if is_urgent || asks_next || visits.working_since.is_some() {
            Next::Visit
        } else if is_needed || !is_calm {
            Next::Retry
        } else {
            Next::Nothing
        }
    }

    fn reachable_members<'a>(
        &self,
        matched: &BTreeMap<RaftNodeId, Option<LogId>>,
        beats: &'a Beats,
    ) -> Vec<Member<'a>> {
        let mut reachable = Vec::new();
        for (id, matched) in matched.iter().filter(|(id, _)| **id != self.replica().get()) {
            let id = ReplicaId::new(*id);
            match self.node_of(id).and_then(|node| beats.session(node)) {
                Some(session) => reachable.push(Member { id, session, matched: *matched }),
                None => self.acknowledged.forget_informed(id),
            }
        }
        reachable
    }

    /// Returns a member's cover, and forgets what the member knew if it may have restarted.
    fn cover_of(&self, id: ReplicaId, session: &Arc<Session>) -> Cover {
        let cover = self.replica.liveness.covers.of(id, session);
        let may_have_restarted = match cover {
            Cover::None => self.acknowledged.answered_at(id) < Some(session.started),
            Cover::Void | Cover::Refused => true,
            Cover::Asked | Cover::Agreed => false,
        };
        if may_have_restarted {
            self.acknowledged.forget_informed(id);
        }
        cover
    }

    /// Whether the leader takes no more records, and its syncs do not end. The followers can commit
    /// all its entries meanwhile, so it seems to have no work.
    fn is_disk_hung(&self, visits: &mut Visits, now: Instant) -> bool {
        let durable = self.is_disk_behind().then(|| self.replica.log.durable_index());
        let unchanged = visits.disk_behind.filter(|(_, before)| Some(*before) == durable);
        visits.disk_behind = unchanged.or(durable.map(|durable| (now, durable)));
        unchanged.is_some_and(|(since, _)| now >= since + limits::LEADER_DISK_PATIENCE)
    }

    /// Returns for how long the leader has had work, and for how long it has sent nothing meanwhile.
    /// A leader that is stuck on its disk sends nothing, although its node still beats.
    fn note_work(
        &self,
        visits: &mut Visits,
        now: Instant,
        reaches_any: bool,
    ) -> (Duration, Duration) {
        if !reaches_any || (!self.demand.any() && self.has_applied_all()) {
            (visits.working_since, visits.stalled) = (None, None);
            return (Duration::ZERO, Duration::ZERO);
        }
        let sent = self.requests_sent();
        let stalled = visits.stalled.filter(|(_, before)| *before == sent).unwrap_or((now, sent));
        visits.stalled = Some(stalled);
        (now - *visits.working_since.get_or_insert(now), now - stalled.0)
    }

    /// Whether a member needs a heartbeat to learn that its entries are committed. While the stream
    /// of appends holds that back, it needs none.
    fn lacks_commit(&self, id: ReplicaId, matched: Option<LogId>, is_held: bool) -> bool {
        let has = matched.map_or(LogIndex::ZERO, end_of);
        let committed = has.min(self.replica.progress.borrow().applied_end);
        self.acknowledged.informed(id).is_none_or(|informed| informed < committed && !is_held)
    }

    fn is_voter(&self) -> bool {
        let metrics = self.server().borrow_watched();
        metrics.membership_config.membership().voter_ids().any(|id| id == self.replica().get())
    }

    pub(super) fn has_applied_all(&self) -> bool {
        let end = self.replica.log.end_index();
        self.replica.progress.borrow().applied_end >= end
    }

    /// Whether an entry is the last one of the log, and everything is applied.
    pub(crate) fn ends_with(&self, last: &LogId) -> bool {
        self.replica.log.end_index() == end_of(*last)
            && self.has_applied_all()
            && self.replica.has(last)
    }

    /// Like [`Self::prepare_proposal`], but members that have just answered a beat need no heartbeat.
    pub(super) async fn prepare_write(&self) -> Waiter {
        let _renewal = self.replica.liveness.renewals.enter();
        self.prepare_proposal().await
    }

    /// Prepares a proposal. openraft does not see beats, and rejects proposals if a majority has
    /// not responded recently. So after a pause, this waits for one round of heartbeats.
    pub(crate) async fn prepare_proposal(&self) -> Waiter {
        let demand = self.demand.enter();
        self.replica.liveness.attention.mark(Mark::Check);
        let is_stale = || self.answered_ago().is_some_and(|ago| ago >= limits::LEASE_RENEWAL);
        // On a busy node, the answers to entries in flight may be too late to renew it.
        let needs_round = || self.has_applied_all() || !self.links.patience().is_zero();
        if is_stale() && needs_round() && self.has_majority(|it| self.links.answers(it)) {
            let renewed = async {
                let mut metrics = self.raft.metrics();
                let asked = Instant::now();
                // The answer of a distant majority is already stale when it arrives. A busy node needs
                // the margin of a fresh one.
                let is_answered = || {
                    self.links.patience().is_zero()
                        && self
                            .answered_ago()
                            .is_some_and(|ago| ago <= asked.elapsed() && ago < limits::WRITE_LEASE)
                };
                let triggered = self.raft.trigger().heartbeat().await;
                while triggered.is_ok()
                    && is_stale()
                    && !is_answered()
                    && metrics.changed().await.is_ok()
                {}
            };
            // Without a response, openraft rejects the proposal.
            drop(tokio::time::timeout(limits::ELECTION_TIMEOUT_MAX, Box::pin(renewed)).await);
        }
        demand
    }
}
