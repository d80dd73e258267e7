//! When a replica campaigns, and when it may vote.

use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_types::ReplicaId;
use futures::FutureExt as _;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::VoteRequest;
use tokio::time::Instant;

use super::RaftGroup;
use crate::liveness::Mark;
use crate::types::{GroupId, RaftNodeId, TypeConfig, Vote};
use crate::{limits, metrics};

/// When a replica campaigns unless it hears from a leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidacy {
    pub(crate) due: Instant,
    /// Whether another voter should try first.
    pub(crate) is_reserve: bool,
    /// Whether it has campaigned or voted since it last heard from a leader.
    pub(crate) is_retry: bool,
}

/// Returns the place of a voter among the candidates. All of them compute the same order, and
/// `turn` spreads the first places.
fn place_of(own: RaftNodeId, candidates: &[RaftNodeId], turn: u64) -> u32 {
    let count = candidates.len().max(1) as u64;
    let position = candidates.iter().position(|it| *it == own).unwrap_or(0) as u64;
    u32::try_from((position + turn % count) % count).unwrap_or(u32::MAX)
}

impl RaftGroup {
    /// Returns `None` if this replica leads, does not vote, or cannot reach a majority.
    pub(crate) fn candidacy(&self) -> Option<Candidacy> {
        let own = self.replica.id.get();
        let (voters, vote) = {
            let metrics = self.watched.server.borrow_watched();
            let voters: Vec<_> = metrics.membership_config.membership().voter_ids().collect();
            // Until its removal is committed, a voter may be the only one that has this entry. It
            // then refuses its vote to the others, and must lead again to complete the change.
            let committed = metrics.committed_membership_config.membership();
            let is_leaving = committed.voter_ids().any(|id| id == own)
                && !is_planted(Planted::CampaignOnlyAsEffectiveVoter);
            let is_leader = metrics.state == ServerState::Leader
                && !self.has_resigned(metrics.vote.leader_id.term);
            if is_leader || !(voters.contains(&own) || is_leaving) {
                return None;
            }
            (voters, metrics.vote)
        };
        if voters == [own] {
            return Some(Candidacy { due: self.clock.opened(), is_reserve: false, is_retry: true });
        }
        if !self.has_majority(|node| self.links.answers(node)) {
            return None;
        }
        let heard = self.heard_leader();
        let silent_since = heard.unwrap_or(self.clock.opened());
        let retry = self.clock.retry();
        let place = if retry.is_some() { 0 } else { self.place(voters, &vote, heard.is_some()) };
        let wait = limits::ELECTION_TIMEOUT_MIN + limits::SUCCESSOR_DELAY.saturating_mul(place);
        let mut due = silent_since + wait.min(limits::ELECTION_TIMEOUT_MAX);
        // A node that has ended closes its link, and is replaced as fast as ever.
        let leader = self.node_of(ReplicaId::new(vote.leader_id.voted_for));
        if heard.is_some() && leader.is_some_and(|node| self.links.is_up(node)) {
            due += self.links.patience();
        }
        due = due.max(retry.unwrap_or(due));
        if self.condition.borrow().is_stopping {
            // It must campaign in the end, because it may have the only complete log.
            due += limits::ELECTION_TIMEOUT_MAX;
        }
        if self.condition.borrow().sickness().is_some() {
            due += 2 * limits::ELECTION_TIMEOUT_MAX;
        }
        // A wrong append time would stay in the log, and delay messages or let duplicates pass.
        if self.id() != GroupId::Metadata
            && self.replica.time.awaits_more_clocks(self.links.reachable_count())
        {
            due = due.max(Instant::now() + limits::SUCCESSOR_DELAY);
        }
        Some(Candidacy { due, is_reserve: place > 0, is_retry: retry.is_some() })
    }

    /// Returns how many voters campaign before this one. A silent leader is not counted. After a
    /// start, the last leader comes first, so that leaders stay balanced.
    fn place(&self, mut voters: Vec<RaftNodeId>, vote: &Vote, was_heard: bool) -> u32 {
        let (own, leader) = (self.replica.id.get(), vote.leader_id.voted_for);
        voters.retain(|voter| {
            let node = self.node_of(ReplicaId::new(*voter));
            *voter == own
                || node.is_some_and(|it| {
                    self.links.is_up(it)
                        && !self.links.is_stopping(it)
                        && self.links.sickness(it).is_none()
                })
        });
        let is_leader_first = !was_heard && voters.contains(&leader);
        if is_leader_first && leader == own {
            return 0;
        }
        voters.retain(|voter| *voter != leader || *voter == own);
        let number = match self.id() {
            GroupId::Metadata => 0,
            GroupId::Partition(id) => u64::from(id.partition.get()),
        };
        place_of(own, &voters, vote.leader_id.term.wrapping_add(number))
            + u32::from(is_leader_first)
    }

    /// Starts an election, unless a beat has just arrived. Never waits: a group that cannot take a
    /// message immediately is busy, and therefore alive.
    pub(crate) fn campaign(&self) -> bool {
        let Some(_doubt) = self.replica.liveness.following.doubt(false) else { return false };
        self.restart_election_timeout();
        self.clock.note_campaign();
        metrics::election();
        if let Some(vote) = self.resigned_vote() {
            return self.campaign_after_resigning(vote);
        }
        // With pre-vote, so that a healthy leader is not disturbed.
        self.raft.trigger().elect(true).now_or_never().is_some()
    }

    /// Lets this group pass idle ones in the node's queue of elections, because a client waits.
    /// Does nothing while the group has a leader.
    pub fn hurry_election(&self) {
        if !self.status().is_leader && self.leader_silent_for() >= limits::LEADER_LEASE {
            lock(&self.visits).asked_at = Some(Instant::now());
            self.replica.liveness.attention.mark(Mark::Check);
        }
    }

    /// Whether this replica has just begun a campaign that should win over another one. If both
    /// passed their pre-votes, they would split the vote.
    pub(crate) fn outranks(&self, other: &VoteRequest<TypeConfig>) -> bool {
        let own = (self.data().borrow_watched().last_log, self.replica().get());
        self.clock.campaigned().is_some_and(|at| at.elapsed() < limits::SUCCESSOR_DELAY)
            && own > (other.last_log_id, other.vote.leader_id.voted_for)
    }

    /// Whether an election is under way for which this replica has campaigned or voted.
    pub(crate) fn is_electing(&self) -> bool {
        self.clock.retry().is_some() && self.serving_term().is_none() && !self.is_stopped()
    }

    /// Gives the election that has just begun time to end.
    pub(crate) fn restart_election_timeout(&self) {
        self.clock.note_election(&*self.replica.env.random);
    }

    /// Whether this group has a state machine instead of records.
    pub(crate) fn is_shard(&self) -> bool {
        self.replica.machine.is_some()
    }

    /// Whether this replica must not help to elect another leader yet, because its leader may still
    /// serve reads. openraft does not know this if beats replaced its heartbeats, or if the replica
    /// was opened after the last heartbeat.
    pub(crate) fn is_settled(&self) -> bool {
        let saved = self.replica.hard_state.get(self.id(), self.replica());
        let Some(vote) = saved.filter(|vote| vote.committed) else { return false };
        let silent_for = if vote.leader_id.voted_for == self.replica().get() {
            self.confirmed_ago()
        } else {
            Some(self.leader_silent_for())
        };
        silent_for.is_some_and(|silent_for| silent_for < limits::LEADER_LEASE)
            && !self.is_handed_over(vote.leader_id.term)
    }

    /// Whether the last vote that this replica saved is for this leader.
    pub(crate) fn follows(&self, leader: &Vote) -> bool {
        let saved = self.replica.hard_state.get(self.id(), self.replica());
        !self.is_stopped() && saved.is_some_and(|vote| vote.leader_id == leader.leader_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_candidate_is_first_and_each_has_its_turn() {
        let candidates = [4, 7, 9];
        let places = |turn| candidates.map(|own| place_of(own, &candidates, turn));
        assert_eq!([0, 1, 2, u64::MAX].map(places), [[0, 1, 2], [1, 2, 0], [2, 0, 1], [0, 1, 2]]);
    }
}
