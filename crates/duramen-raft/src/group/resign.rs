//! The leaders of a sick node *resign*.
//!
//! That is a transfer which does not wait for Raft: a replica that cannot write or be reached never
//! learns of its successor. For the rest of the term, it reports that it does not lead, and proposes
//! nothing. If no other replica takes over, it campaigns in the next term.

use std::sync::atomic::Ordering;

use duramen_types::{NodeId, ReplicaId, Term};
use futures::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::watch;

use super::RaftGroup;
use super::visit::{Round, Visits};
use crate::condition::Sickness;
use crate::limits;
use crate::types::Vote;

impl RaftGroup {
    /// Resigns if this node is sick and that helps clients. Returns whether to try again later.
    pub(super) fn resign_if_sick(&self, visits: &mut Visits, round: &mut Round<'_>) -> bool {
        let sickness = self.condition.borrow().sickness();
        if sickness.is_some() {
            // It may never learn what became of its entries from earlier terms.
            let earlier = Term::new(self.status().term.get().saturating_sub(1));
            if *self.resigned.borrow() < earlier {
                self.resigned.send_replace(earlier);
            }
        }
        if let Some(sickness) = sickness
            && let status = self.status()
            && status.is_leader
        {
            if *round.resignations == 0 {
                return true;
            }
            let Some(successor) = self.successor_of_sick(sickness) else { return true };
            *round.resignations -= 1;
            self.hand_over(status.term.get());
            self.clock.resigned_term.store(status.term.get(), Ordering::Relaxed);
            self.resigned.send_replace(status.term);
            visits.successor = Some(successor);
        }
        let Some(to) = visits.successor else { return false };
        if self.resigned_vote().is_none()
            || self.raft.trigger().transfer_leader(to.get()).now_or_never().is_some()
        {
            visits.successor = None;
        }
        visits.successor.is_some()
    }

    /// Returns `None` if clients are better off with this leader.
    fn successor_of_sick(&self, sickness: Sickness) -> Option<ReplicaId> {
        let is_cut_off = !self.has_majority(|node| self.links.answers(node))
            || self.lease_age() >= Some(limits::MAJORITY_SILENCE_MAX);
        if is_cut_off {
            // It cannot serve, and the others may have elected a leader.
            return self.successor(|_| true);
        }
        let is_near = |node| self.links.round_trip(node) < limits::ROUND_TRIP_SLOW;
        if sickness == Sickness::Distant && self.has_majority(is_near) {
            // This group's majority is in the same distant site.
            return None;
        }
        let mut responding = Vec::new();
        let mut able = Vec::new();
        for (id, lag) in self.replication()? {
            let Some(node) = self.node_of(id).filter(|_| id != self.replica()) else { continue };
            if lag.silent_for.is_none_or(|time| time >= limits::MAJORITY_SILENCE_MAX) {
                continue;
            }
            responding.push(node);
            if lag.entries <= limits::TRANSFER_LAG_ENTRIES_MAX
                && self.is_better_off(node)
                && self.links.has_room(node)
            {
                able.push(node);
            }
        }
        let can_follow = matches!(sickness, Sickness::DiskSlow | Sickness::NoMetadata);
        if !can_follow && !self.has_majority(|node| responding.contains(&node)) {
            return None;
        }
        self.successor(|node| able.contains(&node))
    }

    /// Whether another node is healthy. A hang of all disks reaches one node before the others.
    fn is_better_off(&self, node: NodeId) -> bool {
        let sync_ms = self.links.health(node).and_then(|health| health.sync_ms).unwrap_or(0);
        self.links.sickness(node).is_none() && u128::from(sync_ms) < limits::SYNC_HUNG.as_millis()
    }

    /// Waits until this replica cannot expect to learn the outcome of its entries of a term.
    pub async fn abandoned(&self, term: Term) {
        abandoned(self.resigned.subscribe(), term).await;
    }

    /// Whether this replica has resigned in a term.
    pub(super) fn has_resigned(&self, term: u64) -> bool {
        term > 0 && self.clock.resigned_term.load(Ordering::Relaxed) == term
    }

    /// The vote of this replica, if it has resigned but still leads according to openraft.
    pub(super) fn resigned_vote(&self) -> Option<Vote> {
        let metrics = self.server().borrow_watched();
        let is_leader = metrics.state == ServerState::Leader;
        (is_leader && self.has_resigned(metrics.vote.leader_id.term)).then_some(metrics.vote)
    }

    /// Ends the term in which this replica has resigned. openraft lets a leader campaign only as the
    /// target of a transfer. A successor has the next term already, so this cannot disturb it.
    pub(super) fn campaign_after_resigning(&self, vote: Vote) -> bool {
        let request = TransferLeaderRequest::new(vote, self.replica().get(), None);
        self.raft.handle_transfer_leader(request).now_or_never().is_some()
    }
}

/// Waits until the entries of a term should no longer be waited for.
pub(super) async fn abandoned(mut resigned: watch::Receiver<Term>, term: Term) {
    drop(resigned.wait_for(|resigned| *resigned >= term).await);
    tokio::time::sleep(limits::RESIGN_GRACE).await;
}
