//! The covers that a leader has asked for, and the read lease that follows from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use duramen_types::ReplicaId;
use tokio::time::Instant;

use crate::types::{GroupId, LogId, RaftNodeId, Vote};
use crate::wire;

/// One sequence of beats to another node. Its lock is taken after that of a replica.
#[derive(Debug)]
pub(crate) struct Session {
    /// Whether the node expects covers only for idle groups, as earlier versions do.
    pub(crate) is_idle_only: bool,
    /// An earlier answer of the node may come from another process.
    pub(crate) started: Instant,
    state: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    next_seq: u64,
    ended: BTreeMap<(GroupId, ReplicaId), pb::GroupAddress>,
    begun: BTreeMap<(GroupId, ReplicaId), pb::HibernateCall>,
    /// The number of the last answered beat, and when it was sent.
    answered: Option<(u64, Instant)>,
}

impl Session {
    pub(super) fn new(is_idle_only: bool) -> Self {
        Self { is_idle_only, started: Instant::now(), state: Mutex::default() }
    }

    /// Returns the next beat, with the changes since the last one.
    pub(super) fn next_beat(&self) -> pb::Beat {
        let mut state = lock(&self.state);
        state.next_seq += 1;
        pb::Beat {
            id: 0,
            seq: state.next_seq - 1,
            awake: std::mem::take(&mut state.ended).into_values().collect(),
            hibernate: std::mem::take(&mut state.begun).into_values().collect(),
        }
    }

    /// Renews the leases. The covers that the answer lists must have been removed.
    pub(super) fn answered(&self, seq: u64, sent: Instant) {
        lock(&self.state).answered = Some((seq, sent));
    }
}

/// A leader's request to cover one member.
pub(crate) struct Ask {
    pub(crate) vote: Vote,
    pub(crate) member: ReplicaId,
    /// The end of the log, for a node that only covers idle groups.
    pub(crate) last: Option<LogId>,
}

/// How far a member is covered by the current beats to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cover {
    None,
    /// It was asked in earlier beats, which have ended.
    Void,
    Asked,
    Agreed,
    /// It has refused or ended the cover.
    Refused,
}

#[derive(Debug)]
struct Asked {
    session: Arc<Session>,
    address: pb::GroupAddress,
    /// The beat with the request.
    seq: u64,
    is_refused: bool,
}

impl Asked {
    /// When the last beat was sent that the member's node has answered for it.
    fn confirmed(&self) -> Option<Instant> {
        let (seq, sent) = lock(&self.session.state).answered?;
        (!self.is_refused && seq >= self.seq).then_some(sent)
    }
}

/// The covers of the members of one group.
#[derive(Debug)]
pub(crate) struct Covers {
    group: GroupId,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The saved vote; `None` while it changes.
    vote: Option<Vote>,
    members: BTreeMap<ReplicaId, Asked>,
}

impl Covers {
    pub(super) fn new(group: GroupId) -> Self {
        Self { group, state: Mutex::default() }
    }

    pub(super) fn set_vote(&self, vote: Option<Vote>) {
        lock(&self.state).vote = vote;
        self.retain(|_| false);
    }

    /// Asks for a cover with the next beat, unless the replica no longer has the vote.
    pub(crate) fn ask(&self, session: &Arc<Session>, ask: &Ask) {
        let mut state = lock(&self.state);
        if state.vote != Some(ask.vote) {
            return;
        }
        let (from, to) = (ask.vote.leader_id.voted_for, ask.member.get());
        let address = wire::group_to_wire(self.group, from, to);
        let call = pb::HibernateCall {
            group: Some(address.clone()),
            vote: Some(wire::vote_to_wire(&ask.vote)),
            last_log_id: ask.last.map(wire::log_id_to_wire),
        };
        let mut changes = lock(&session.state);
        changes.begun.insert((self.group, ask.member), call);
        let (session, seq) = (Arc::clone(session), changes.next_seq);
        state.members.insert(ask.member, Asked { session, address, seq, is_refused: false });
    }

    /// Ends the covers of all other members with the next beat.
    pub(crate) fn retain(&self, is_kept: impl Fn(ReplicaId) -> bool) {
        let mut state = lock(&self.state);
        for (member, asked) in state.members.extract_if(.., |member, _| !is_kept(*member)) {
            let mut changes = lock(&asked.session.state);
            changes.begun.remove(&(self.group, member));
            changes.ended.insert((self.group, member), asked.address);
        }
    }

    /// Records that the answer to a beat lists a member. A later request is not affected.
    pub(super) fn refused(&self, member: ReplicaId, session: &Arc<Session>, seq: u64) {
        if let Some(asked) = lock(&self.state).members.get_mut(&member) {
            asked.is_refused |= Arc::ptr_eq(&asked.session, session) && asked.seq <= seq;
        }
    }

    pub(crate) fn of(&self, member: ReplicaId, session: &Arc<Session>) -> Cover {
        match lock(&self.state).members.get(&member) {
            None => Cover::None,
            Some(asked) if !Arc::ptr_eq(&asked.session, session) => Cover::Void,
            Some(asked) if asked.is_refused => Cover::Refused,
            Some(asked) if asked.confirmed().is_some() => Cover::Agreed,
            Some(_) => Cover::Asked,
        }
    }

    /// When the last beat was sent that a member's node has answered for it.
    pub(crate) fn confirmed(&self, member: ReplicaId) -> Option<Instant> {
        lock(&self.state).members.get(&member)?.confirmed()
    }

    /// The latest time at which a majority of each set of voters was known to follow this leader.
    pub(crate) fn confirmed_by_majority(&self, sets: &[BTreeSet<RaftNodeId>]) -> Option<Instant> {
        let state = lock(&self.state);
        let own = state.vote.filter(|_| !state.members.is_empty())?.leader_id.voted_for;
        followed_by_majority(sets, own, |member| state.members.get(&member)?.confirmed())
    }
}

/// The latest time at which a majority of each set of voters followed the leader `own`.
pub(crate) fn followed_by_majority(
    sets: &[BTreeSet<RaftNodeId>],
    own: RaftNodeId,
    followed_at: impl Fn(ReplicaId) -> Option<Instant>,
) -> Option<Instant> {
    let of_majority = |voters: &BTreeSet<RaftNodeId>| {
        let times = voters.iter().map(|voter| match *voter {
            voter if voter == own => Some(Instant::now()),
            voter => followed_at(ReplicaId::new(voter)),
        });
        let mut times: Vec<_> = times.collect();
        times.sort_unstable();
        times.into_iter().nth_back(voters.len() / 2)?
    };
    sets.iter().map(of_majority).min()?
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::vote::leader_id_std::LeaderId;

    use super::*;

    const VOTE: Vote = Vote { leader_id: LeaderId { term: 3, voted_for: 1 }, committed: true };

    fn leader() -> Covers {
        let covers = Covers::new(GroupId::Metadata);
        covers.set_vote(Some(VOTE));
        covers
    }

    fn ask(covers: &Covers, session: &Arc<Session>, member: u64) {
        covers.ask(session, &Ask { vote: VOTE, member: ReplicaId::new(member), last: None });
    }

    #[tokio::test(start_paused = true)]
    async fn lease_needs_a_majority_of_each_set_of_voters() {
        let (covers, start) = (leader(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        tokio::time::advance(Duration::from_secs(1)).await;
        for member in 2..=5 {
            let session = Arc::new(Session::new(false));
            ask(&covers, &session, member);
            session.answered(session.next_beat().seq, at(member));
        }
        for (sets, confirmed) in [
            (vec![vec![1, 2, 3]], Some(3)),
            (vec![vec![1, 2, 3, 4]], Some(3)),
            (vec![vec![1, 2, 3, 4, 5]], Some(4)),
            (vec![vec![2, 3, 4]], Some(3)),
            (vec![vec![1, 4, 5], vec![1, 2, 6]], Some(2)),
            (vec![vec![1, 4, 5], vec![1, 6, 7]], None),
        ] {
            let voters: Vec<_> = sets.iter().map(|set| set.iter().copied().collect()).collect();
            assert_eq!(covers.confirmed_by_majority(&voters), confirmed.map(at), "{sets:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answer_only_concerns_the_requests_up_to_its_beat() {
        let (covers, session, member) =
            (leader(), Arc::new(Session::new(false)), ReplicaId::new(2));
        let before = session.next_beat().seq;
        ask(&covers, &session, 2);
        covers.refused(member, &session, before);
        session.answered(before, Instant::now());
        assert_eq!((covers.of(member, &session), covers.confirmed(member)), (Cover::Asked, None));
        session.answered(session.next_beat().seq, Instant::now());
        assert_eq!(covers.of(member, &session), Cover::Agreed);
        assert_eq!(covers.of(member, &Arc::new(Session::new(false))), Cover::Void);
        covers.refused(member, &session, session.next_beat().seq);
        assert_eq!((covers.of(member, &session), covers.confirmed(member)), (Cover::Refused, None));
    }

    #[test]
    fn changed_vote_ends_the_covers_and_allows_no_new_one() {
        let (covers, session) = (leader(), Arc::new(Session::new(false)));
        ask(&covers, &session, 2);
        covers.set_vote(None);
        ask(&covers, &session, 3);
        let beat = session.next_beat();
        assert_eq!((beat.awake.len(), beat.hibernate.len()), (1, 0));
    }
}
