//! What a replica contributes to the hibernation of its group.

use std::sync::atomic::Ordering;

use duramen_env::panics::poisoned;
use duramen_types::LogIndex;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::{Ask, Follower, Stage};
use crate::group::RaftGroup;
use crate::limits;
use crate::network::Links;
use crate::types::{GroupId, LogId, Vote};

impl RaftGroup {
    /// Whether this replica hibernates, as leader or follower.
    #[must_use]
    pub fn hibernates(&self) -> bool {
        self.hibernation().stage() == Stage::Asleep || self.hibernation().is_vouched()
    }

    /// Whether this replica is the leader in a term.
    pub(crate) fn leads_in(&self, term: u64) -> bool {
        let status = self.status();
        status.is_leader && status.term.get() == term
    }

    /// Whether the last vote that this replica saved is for this leader.
    pub(crate) fn follows(&self, leader: &Vote) -> bool {
        let saved = self.replica.hard_state.get(self.id(), self.replica());
        !self.is_stopped() && saved.is_some_and(|vote| vote.leader_id == leader.leader_id)
    }

    /// Whether an entry is the last one of the log, and everything is applied.
    pub(crate) fn ends_with(&self, last: &LogId) -> bool {
        let end = LogIndex::new(last.index).next();
        self.replica.log.end_index() == end
            && self.replica.progress.borrow().applied_end == end
            && self.replica.has(last)
    }

    /// Whether this replica must not help to elect another leader yet, because its leader may still
    /// serve reads. openraft does not know this if beats replaced its heartbeats, or if the replica
    /// was opened after the last heartbeat.
    pub(crate) fn is_settled(&self) -> bool {
        let saved = self.replica.hard_state.get(self.id(), self.replica());
        let Some(vote) = saved.filter(|vote| vote.committed) else { return false };
        let silent_for = if vote.leader_id.voted_for == self.replica().get() {
            self.hibernation().vouched_ago()
        } else {
            Some(self.leader_silent_for())
        };
        silent_for.is_some_and(|silent_for| silent_for < limits::LEADER_LEASE)
            && !self.is_handed_over(vote.leader_id.term)
    }

    /// Returns the request to hibernate for the other members. Returns `None` if the group has work
    /// or may soon have some, or if this replica is not the leader.
    pub(crate) fn may_hibernate(&self, links: &Links) -> Option<Ask> {
        if self.hibernation().is_vouched() {
            return None;
        }
        // The metadata group is never idle for long, and everything depends on it.
        let term = self.serving_term().filter(|_| self.id() != GroupId::Metadata)?;
        let end = self.replica.log.end_index();
        if !self.hibernation().is_idle(end)
            || !self.is_membership_settled()
            || self.is_handed_over(term.get())
            || !self.losses().is_empty()
        {
            return None;
        }
        let vote = self.vote();
        let (last, matched) = {
            let metrics = self.data().borrow_watched();
            (metrics.last_log?, metrics.replication.clone()?)
        };
        if vote.leader_id.term != term.get() || !self.ends_with(&last) {
            return None;
        }
        let membership = self.membership();
        if !membership.voters.contains(&self.replica()) {
            return None;
        }
        let members = membership.voters.union(&membership.learners).copied();
        let nodes = self.members().read().unwrap_or_else(poisoned);
        let ready = members.filter(|member| *member != self.replica()).map(|member| {
            let is_equal = matched.get(&member.get()).is_some_and(|have| *have == Some(last));
            let node = nodes.get(&member).copied().filter(|node| is_equal && links.is_up(*node))?;
            let is_voter = membership.voters.contains(&member);
            Some(Follower { replica: member, node, is_voter })
        });
        let members = ready.collect::<Option<_>>()?;
        Some(Ask { vote, last, members })
    }

    /// Sets the memory for the latest frames of the log. An awake log gets a share of the node's
    /// memory for this, and a hibernating log gets none.
    pub(crate) fn fit_memory(&self, share: u64) {
        let share = if self.hibernates() { 0 } else { share };
        if share > 0 {
            self.replica.log.age_tail();
        }
        if !self.hibernation().share_tail(share) {
            return;
        }
        if share == 0 {
            self.replica.is_to_shed.store(true, Ordering::Relaxed);
            self.replica.wake.notify_one();
        } else {
            self.replica.log.share_tail(share);
        }
    }

    /// Wakes the group. This is necessary before each proposal, because openraft rejects proposals
    /// if the leader has had no response from a majority recently.
    pub(crate) async fn awaken(&self) {
        if self.hibernation().stage() == Stage::Awake || !self.hibernation().wake() {
            return;
        }
        let answered = async {
            let mut metrics = self.raft().metrics();
            let beat = self.raft().trigger().heartbeat().await;
            while beat.is_ok() && self.status().is_leader && !self.is_answered() {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        // Without a response, openraft rejects the proposal.
        drop(tokio::time::timeout(limits::ELECTION_TIMEOUT_MAX, answered).await);
        self.hibernation().awoke();
    }

    /// Whether a majority has responded to heartbeats or appends recently.
    pub(crate) fn is_answered(&self) -> bool {
        self.answered_ago().is_some_and(|ago| ago < limits::ELECTION_TIMEOUT_MIN)
    }
}
