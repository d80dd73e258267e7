//! Whether this replica leads, or knows a leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_types::{LogIndex, NodeId, Term, Timestamp};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::RaftGroup;
use crate::limits;
use crate::liveness::Mark;
use crate::types::LogId;

impl RaftGroup {
    /// Time since this replica, as the leader, sent the last request that a majority answered.
    /// There was no other leader when it sent the request. `None` if this replica does not lead or
    /// has had no answer yet. Beats only count while no entry waits, because a node with a hung disk
    /// still answers them.
    #[must_use]
    pub fn led_ago(&self) -> Option<Duration> {
        if self.has_applied_all() { self.lease_age() } else { self.request_age() }
    }

    /// Whether a majority has not answered this leader for so long that it has probably elected
    /// another one. Busy nodes get more time, as they do before an election.
    #[must_use]
    pub fn has_lost_majority(&self) -> bool {
        self.lease_age() > Some(limits::MAJORITY_SILENCE_MAX + self.links.patience())
    }

    /// Time since the last request or beats were sent that a majority has answered.
    pub(super) fn lease_age(&self) -> Option<Duration> {
        let answered = self.request_age()?;
        let confirmed = (answered > limits::TICK).then(|| self.confirmed_ago()).flatten();
        Some(confirmed.map_or(answered, |confirmed| confirmed.min(answered)))
    }

    /// Time since the last request was sent that a majority has answered.
    fn request_age(&self) -> Option<Duration> {
        let believed = self.answered_ago()?;
        // openraft also counts heartbeats that were never sent.
        let members = Arc::clone(&self.watched.server.borrow_watched().membership_config);
        let voters = members.membership().get_joint_config();
        let now = Instant::now();
        let sent = self.acknowledged.answered_by_majority(voters, self.replica.id)?;
        Some(believed.max(now.saturating_duration_since(sent)))
    }

    /// Time since the last beats were sent that a majority has answered for this leader.
    pub(super) fn confirmed_ago(&self) -> Option<Duration> {
        let members = Arc::clone(&self.watched.server.borrow_watched().membership_config);
        let voters = members.membership().get_joint_config();
        Some(self.replica.liveness.covers.confirmed_by_majority(voters)?.elapsed())
    }

    /// Time since a majority last responded according to openraft. It sees beats only as the
    /// heartbeats that this leader answers itself, which makes them seem younger.
    pub(crate) fn answered_ago(&self) -> Option<Duration> {
        let metrics = self.watched.all.borrow_watched();
        let mut voters = metrics.membership_config.membership().voter_ids();
        let me = self.replica.id.get();
        if metrics.running_state.is_err() || metrics.state != ServerState::Leader {
            return None;
        }
        if voters.all(|voter| voter == me) {
            return Some(Duration::ZERO);
        }
        let last = metrics.last_quorum_acked?.into_inner();
        Some(openraft::Instant::elapsed(&last))
    }

    /// Whether this replica leads and has applied everything that earlier leaders committed: only
    /// then may it check sequences, serve reads and report the log end.
    #[must_use]
    pub fn serving_term(&self) -> Option<Term> {
        let status = self.status();
        let applied = self.replica.progress.borrow().leader_term;
        (status.is_leader && applied == status.term).then_some(status.term)
    }

    /// Sets leader and append time of the group's first entry, before the group is created. If two
    /// replicas create it at the same time, their logs must be equal.
    pub fn set_first_entry(&self, leader: NodeId, append_time: Timestamp) {
        // The values are the same at every attempt.
        self.replica.first_entry.get_or_init(|| (leader, append_time));
    }

    /// The term in which this replica may serve reads, and for how long without another answer from
    /// a majority of the voters. A leader that is cut off from its peers loses this lease before
    /// its voters may elect another one.
    #[must_use]
    pub fn read_lease(&self) -> Option<(Term, Duration)> {
        let term = self.serving_term().filter(|term| !self.is_handed_over(term.get()))?;
        let left = limits::READ_LEASE.checked_sub(self.lease_age()?)?;
        (!left.is_zero()).then_some((term, left))
    }

    /// Waits while the read lease has probably lapsed only because nodes are busy. An error would make
    /// each reader of each partition search for another leader.
    pub async fn wait_for_read_lease(&self) {
        let started = Instant::now();
        loop {
            let patience = self.links.patience();
            let lapsed = limits::READ_LEASE..limits::READ_LEASE + patience;
            if started.elapsed() >= patience
                || !self.lease_age().is_some_and(|age| lapsed.contains(&age))
                || self.is_handed_over(self.status().term.get())
            {
                return;
            }
            Box::pin(tokio::time::sleep(limits::HEARTBEAT_INTERVAL)).await;
        }
    }

    /// Waits until this leader has the lease that openraft requires for
    /// proposals. Returns the time until which proposals need no further wait.
    ///
    /// Returns a time in the past if this replica does not lead, or if a majority has been silent
    /// for [`limits::MAJORITY_SILENCE_MAX`].
    pub async fn wait_for_write_lease(&self) -> Instant {
        let _demand = self.prepare_write().await;
        let mut metrics = self.raft.metrics();
        let silent_for = self.led_ago().unwrap_or(Duration::MAX);
        let silence_max = limits::MAJORITY_SILENCE_MAX + self.links.patience();
        let until = Instant::now() + silence_max.saturating_sub(silent_for);
        loop {
            let now = Instant::now();
            let Some(answered_ago) = self.answered_ago() else { return now };
            let left = limits::WRITE_LEASE.saturating_sub(answered_ago);
            if !left.is_zero() || now >= until {
                return now + left;
            }
            let Ok(Ok(())) = tokio::time::timeout_at(until, metrics.changed()).await else {
                return now;
            };
        }
    }

    /// Records that the leader of a term wants to transfer its leadership. From then on, the voters
    /// may elect another leader at any time, even if the transfer fails.
    pub(crate) fn hand_over(&self, term: u64) {
        self.clock.handed_over_term.fetch_max(term, Ordering::Relaxed);
        self.replica.liveness.attention.mark(Mark::Check);
    }

    /// Whether the leader of this term or a later one has started a leadership transfer. A replica with a
    /// slow disk can learn of the next transfer before it has left its own term.
    pub(crate) fn is_handed_over(&self, term: u64) -> bool {
        self.clock.handed_over_term.load(Ordering::Relaxed) >= term
    }

    /// Records the commit index in a leader's request.
    pub(crate) fn note_leader_commit(&self, commit: Option<LogId>) {
        let end = commit.map_or(0, |commit| commit.index.saturating_add(1));
        self.leader_commit_end.fetch_max(end, Ordering::Relaxed);
    }

    /// One past the highest index that a leader has reported as committed since this replica was
    /// opened. This replica may not have that entry yet.
    #[must_use]
    pub fn leader_commit_end(&self) -> LogIndex {
        LogIndex::new(self.leader_commit_end.load(Ordering::Relaxed))
    }

    /// Whether this replica has led with a majority, or heard a serving leader, within this time.
    #[must_use]
    pub fn is_led_within(&self, time: Duration) -> bool {
        let ago =
            if self.status().is_leader { self.led_ago() } else { Some(self.leader_silent_for()) };
        self.has_serving_leader() && ago.is_some_and(|ago| ago < time)
    }

    /// Whether this replica leads and reaches a majority, or has just heard a leader.
    pub(crate) fn has_leader(&self) -> bool {
        if self.status().is_leader {
            return self.has_majority(|node| self.links.answers(node));
        }
        self.heard_leader().is_some_and(|at| at.elapsed() < limits::MAJORITY_SILENCE_MAX)
    }

    /// Tells followers about commits without the usual delay, because clients read from them.
    pub fn expect_follower_reads(&self) {
        self.replica.has_follower_reads.store(true, Ordering::Relaxed);
    }

    /// Whether the group has a leader that serves: this replica, or one that has sent something to
    /// this replica since it was opened and whose first entry is applied here.
    #[must_use]
    pub fn has_serving_leader(&self) -> bool {
        let status = self.status();
        let is_heard = self.clock.led().is_some();
        let is_applied = self.replica.progress.borrow().leader_term == status.term;
        !status.stopped && is_applied && (status.is_leader || (status.leader.is_some() && is_heard))
    }
}
