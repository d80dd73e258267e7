//! The cover of one follower, and the rules for beginning and ending it.

use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use tokio::time::Instant;

use super::source::Source;
use crate::limits;
use crate::types::{GroupId, Vote};

/// Whose beats cover a replica.
#[derive(Debug)]
pub(crate) struct Following(Mutex<State>);

#[derive(Debug)]
struct State {
    group: GroupId,
    /// The saved vote; `None` while it changes.
    vote: Option<Vote>,
    cover: Option<(Arc<Source>, pb::GroupAddress)>,
    /// When the cover began, or the last beat of an earlier one.
    last_beat: Option<Instant>,
    /// Whether Raft may still campaign or vote because of a [`Doubt`].
    is_doubting: bool,
    doubts_begun: u64,
    doubts_ended: u64,
}

/// Must be kept until a campaign or another replica's request for a vote is in Raft's queue.
#[must_use]
pub(crate) struct Doubt<'a>(&'a Following);

impl Drop for Doubt<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).doubts_ended += 1;
    }
}

/// Names the doubts that are in Raft's queue before a request of the leader.
#[derive(Clone, Copy)]
pub(crate) struct DoubtsBefore(u64);

/// Whether the leader learns that a cover has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaving {
    /// It has asked for this.
    Released,
    Reported,
    /// Reported, but only if its read lease has expired.
    AfterLease,
}

impl State {
    /// Returns whether the replica is without a cover now.
    fn leave(&mut self, leaving: Leaving) -> bool {
        let is_leased = |last_beat: Option<Instant>| {
            leaving == Leaving::AfterLease
                && last_beat.is_some_and(|at| at.elapsed() < limits::LEADER_LEASE)
        };
        let Some((source, address)) = &self.cover else { return !is_leased(self.last_beat) };
        let mut covered = source.lock();
        self.last_beat = self.last_beat.max(Some(covered.last_beat));
        if is_leased(self.last_beat) {
            return false;
        }
        covered.groups.remove(&self.group);
        if leaving != Leaving::Released {
            covered.left.insert(self.group, address.clone());
        }
        drop(covered);
        self.cover = None;
        true
    }
}

impl Following {
    pub(super) const fn new(group: GroupId, vote: Option<Vote>) -> Self {
        Self(Mutex::new(State {
            group,
            vote,
            cover: None,
            last_beat: None,
            is_doubting: false,
            doubts_begun: 0,
            doubts_ended: 0,
        }))
    }

    pub(super) fn set_vote(&self, vote: Option<Vote>) {
        let mut state = lock(&self.0);
        state.vote = vote;
        state.leave(Leaving::Reported);
    }

    /// Begins a cover for a leader, if the replica follows it without a doubt.
    pub(super) fn join(
        &self,
        source: &Arc<Source>,
        leader: &Vote,
        address: pb::GroupAddress,
    ) -> bool {
        let mut state = lock(&self.0);
        if state.is_doubting || !leader.committed || state.vote != Some(*leader) {
            return false;
        }
        state.leave(Leaving::Reported);
        let mut covered = source.lock();
        covered.groups.insert(state.group);
        covered.left.remove(&state.group);
        drop(covered);
        (state.cover, state.last_beat) =
            (Some((Arc::clone(source), address)), Some(Instant::now()));
        true
    }

    /// Ends the cover of a source at its own request.
    pub(super) fn release(&self, source: &Arc<Source>) {
        let mut state = lock(&self.0);
        if state.cover.as_ref().is_some_and(|(own, _)| Arc::ptr_eq(own, source)) {
            state.leave(Leaving::Released);
        }
    }

    /// Ends the cover for an election. Returns `None` if the leader may still serve reads because
    /// of it. A leader that has handed over serves none.
    pub(crate) fn doubt(&self, is_handed_over: bool) -> Option<Doubt<'_>> {
        let mut state = lock(&self.0);
        if !state.leave(if is_handed_over { Leaving::Reported } else { Leaving::AfterLease }) {
            return None;
        }
        state.is_doubting = true;
        state.doubts_begun += 1;
        Some(Doubt(self))
    }

    /// Must be called before a leader's request is passed to Raft. `None` if there is no doubt that
    /// the request would end.
    pub(crate) fn doubts_before(&self) -> Option<DoubtsBefore> {
        let state = lock(&self.0);
        let is_queued = state.is_doubting && state.doubts_begun == state.doubts_ended;
        is_queued.then_some(DoubtsBefore(state.doubts_begun))
    }

    /// Records that Raft has accepted the vote of that request.
    pub(crate) fn end_doubt(&self, before: DoubtsBefore) {
        let mut state = lock(&self.0);
        state.is_doubting &= state.doubts_begun != before.0;
    }

    /// When a beat last confirmed a leader of this replica.
    pub(crate) fn last_beat(&self) -> Option<Instant> {
        let state = lock(&self.0);
        state.last_beat.max(state.cover.as_ref().map(|(source, _)| source.lock().last_beat))
    }

    /// Whether the replica will be woken if its leader falls silent.
    pub(crate) fn is_covered(&self) -> bool {
        lock(&self.0).cover.as_ref().is_some_and(|(source, _)| !source.lock().is_late)
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::LeaderId;
    use tokio::time::advance;

    use super::*;

    fn vote(term: u64) -> Vote {
        Vote { leader_id: LeaderId { term, voted_for: 1 }, committed: true }
    }

    fn joins(following: &Following, source: &Arc<Source>, term: u64) -> bool {
        following.join(source, &vote(term), pb::GroupAddress::default())
    }

    fn covered() -> (Following, Arc<Source>) {
        let following = Following::new(GroupId::Metadata, Some(vote(3)));
        let source = Arc::new(Source::new());
        assert!(joins(&following, &source, 3));
        (following, source)
    }

    #[tokio::test(start_paused = true)]
    async fn follower_doubts_only_after_the_lease_and_the_next_answer_says_so() {
        let (following, source) = covered();
        advance(limits::LEADER_LEASE).await;
        assert!(source.answer().is_empty());
        advance(limits::READ_LEASE).await;
        assert!(following.doubt(false).is_none() && following.is_covered());
        advance(limits::LEADER_LEASE - limits::READ_LEASE).await;
        assert!(following.doubt(false).is_some() && !following.is_covered());
        assert_eq!(source.answer().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn lease_outlasts_a_released_cover_but_not_a_hand_over() {
        let (following, source) = covered();
        following.release(&source);
        assert!(source.answer().is_empty());
        assert!(following.doubt(false).is_none());
        assert!(following.doubt(true).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn doubt_ends_only_with_a_request_that_raft_has_handled_after_it() {
        let (following, source) = covered();
        let doubt = following.doubt(true);
        assert!(following.doubts_before().is_none(), "the vote is not in the queue yet");
        drop(doubt);
        let early = following.doubts_before().unwrap();
        drop(following.doubt(true));
        following.end_doubt(early);
        assert!(!joins(&following, &source, 3), "a campaign may be under way");
        following.end_doubt(following.doubts_before().unwrap());
        assert!(joins(&following, &source, 3));
        assert!(source.answer().is_empty(), "the new cover replaces the report");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_leader_of_the_saved_vote_covers() {
        let (following, source) = covered();
        assert!(!joins(&following, &source, 4));
        following.set_vote(None);
        assert_eq!(source.answer().len(), 1);
        assert!(!joins(&following, &source, 3) && !joins(&following, &source, 4));
        following.set_vote(Some(vote(4)));
        assert!(!joins(&following, &source, 3) && joins(&following, &source, 4));
    }
}
