//! Remembers what the other replicas acknowledged to this one while it is the leader. This detects
//! replicas that lost acknowledged entries, because their disk did not keep synced data or their
//! files were changed.
//!
//! A replica only acknowledges durable entries, and only truncates them on the request of a leader
//! of a later term. After that, its responses have the later term. So if a replica lacks an entry
//! that it acknowledged *to this leader in this term*, it has lost this entry.
//! - Only acknowledgements of the current term are remembered. Those of other terms prove nothing.
//! - Responses can overtake each other. So a response is compared with what had been acknowledged
//!   when its request was sent, not when the response arrived.
//! - A loss is permanent, because replica ids are never reused. From then on, votes and
//!   acknowledgements of this replica are ignored, and no longer count towards a majority.
//! - openraft assumes that such losses do not happen. It never sees these responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use duramen_env::panics::poisoned;
use duramen_types::{LogIndex, ReplicaId, Term};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::liveness::followed_by_majority;
use crate::metrics;
use crate::types::{GroupId, LogId, RaftNodeId, TypeConfig, Vote, end_of};
use crate::wire::AppendAnswer;

/// A replica that lacks an entry which it acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The replica.
    pub replica: ReplicaId,
    /// The term of its leader.
    pub term: Term,
    /// The last index that it acknowledged in that term.
    pub acknowledged: LogIndex,
    /// A missing index that is not higher than the acknowledged one.
    pub missing: LogIndex,
}

/// Why a response is not passed to openraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Distrust {
    /// The replica has lost acknowledged entries.
    #[error("replica {} acknowledged index {} and lost it", .0.replica, .0.acknowledged)]
    Lost(Loss),
    /// The replica has acknowledged more since this response was sent.
    #[error("a later response of the replica overtook this one")]
    Overtaken,
}

/// An append or heartbeat that is being sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    to: ReplicaId,
    term: u64,
    /// The entry before the first entry of the request.
    pub(super) prev: Option<LogId>,
    /// The last entry of the request, or `prev` if it has none.
    pub(super) last: Option<LogId>,
    /// The last index that the replica had acknowledged when the request was sent.
    before: Option<u64>,
    /// The end of the entries that the request names as committed, as far as it has checked them.
    committed: LogIndex,
    pub(super) sent: Instant,
}

#[derive(Debug, Default)]
struct Memory {
    term: u64,
    last: BTreeMap<ReplicaId, u64>,
    losses: BTreeMap<ReplicaId, Loss>,
    /// The end of the entries that each replica knows to be committed.
    informed: BTreeMap<ReplicaId, LogIndex>,
    /// When the first request was sent that each replica has not answered.
    unanswered: BTreeMap<ReplicaId, Instant>,
    /// When the latest request was sent that each replica has answered.
    answered: BTreeMap<ReplicaId, Instant>,
    requests: u64,
}

/// What the other replicas of a group have acknowledged.
#[derive(Debug)]
pub(crate) struct Acknowledged {
    group: GroupId,
    memory: Mutex<Memory>,
}

impl Acknowledged {
    pub(crate) fn new(group: GroupId) -> Self {
        Self { group, memory: Mutex::default() }
    }

    /// The replicas that lost acknowledged entries.
    pub(crate) fn losses(&self) -> Vec<Loss> {
        self.lock().losses.values().copied().collect()
    }

    /// Fails if a replica is known to have lost entries.
    pub(super) fn trust(&self, replica: ReplicaId) -> Result<(), Distrust> {
        self.lock().trust(replica)
    }

    pub(crate) fn is_trusted(&self, replica: ReplicaId) -> bool {
        self.trust(replica).is_ok()
    }

    /// How many appends and heartbeats this replica has sent.
    pub(crate) fn requests(&self) -> u64 {
        self.lock().requests
    }

    /// The end of the entries that a replica knows to be committed; `None` before its first answer.
    pub(crate) fn informed(&self, replica: ReplicaId) -> Option<LogIndex> {
        self.lock().informed.get(&replica).copied()
    }

    /// When the first request was sent that a replica has not answered.
    pub(crate) fn unanswered_since(&self, replica: ReplicaId) -> Option<Instant> {
        self.lock().unanswered.get(&replica).copied()
    }

    /// When the last request was sent that a replica has answered.
    pub(crate) fn answered_at(&self, replica: ReplicaId) -> Option<Instant> {
        self.lock().answered.get(&replica).copied()
    }

    /// When the last request was sent that a majority of each set of voters has answered.
    pub(crate) fn answered_by_majority(
        &self,
        sets: &[BTreeSet<RaftNodeId>],
        own: ReplicaId,
    ) -> Option<Instant> {
        let memory = self.lock();
        followed_by_majority(sets, own.get(), |member| memory.answered.get(&member).copied())
    }

    pub(crate) fn forget_informed(&self, replica: ReplicaId) {
        self.lock().informed.remove(&replica);
    }

    /// Records that a request is being sent.
    pub(super) fn ask(&self, to: ReplicaId, request: &AppendEntriesRequest<TypeConfig>) -> Asked {
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        let term = request.vote.leader_id.term;
        let mut memory = self.lock();
        memory.begin(term);
        let before = memory.last.get(&to).copied().filter(|_| memory.term == term);
        memory.requests += 1;
        let sent = Instant::now();
        memory.unanswered.entry(to).or_insert(sent);
        let end = |id: Option<LogId>| id.map_or(LogIndex::ZERO, end_of);
        let committed = end(request.leader_commit).min(end(last));
        Asked { to, term, prev, last, before, committed, sent }
    }

    /// Records a response. Fails if the response must be ignored.
    pub(super) fn answered(&self, asked: &Asked, answer: &AppendAnswer) -> Result<(), Distrust> {
        // A later term is relevant even if the replica has lost entries.
        if matches!(answer, AppendAnswer::HigherVote(_) | AppendAnswer::Refused(_)) {
            return Ok(());
        }
        let mut memory = self.lock();
        memory.trust(asked.to)?;
        if memory.term != asked.term {
            return Ok(());
        }
        memory.unanswered.remove(&asked.to);
        let latest = memory.answered.entry(asked.to).or_insert(asked.sent);
        *latest = asked.sent.max(*latest);
        match answer {
            AppendAnswer::Success => {
                memory.note(asked.to, asked.last);
                let informed = memory.informed.entry(asked.to).or_default();
                *informed = asked.committed.max(*informed);
            }
            AppendAnswer::HigherVote(_) | AppendAnswer::Refused(_) => {}
            AppendAnswer::Conflict(_) => {
                if let Some(loss) = memory.conflicted(asked)? {
                    memory.losses.insert(asked.to, loss);
                    drop(memory);
                    self.report(&loss);
                    return Err(Distrust::Lost(loss));
                }
            }
        }
        Ok(())
    }

    /// Records that a beat, sent at this time, was answered for a replica. Returns `false` if that
    /// proves too little, because a request is overdue or the replica has lost entries.
    pub(super) fn confirmed(
        &self,
        to: ReplicaId,
        vote: &Vote,
        sent: Instant,
        patience: Duration,
    ) -> bool {
        let mut memory = self.lock();
        let is_enough = memory.term == vote.leader_id.term
            && memory.trust(to).is_ok()
            && memory.unanswered.get(&to).is_none_or(|since| since.elapsed() < patience);
        if is_enough {
            memory.answered.entry(to).and_modify(|latest| *latest = sent.max(*latest));
        }
        is_enough
    }

    /// Records that a replica has installed a snapshot.
    pub(super) fn installed(&self, to: ReplicaId, vote: &Vote, last: Option<LogId>) {
        let mut memory = self.lock();
        memory.begin(vote.leader_id.term);
        if memory.term == vote.leader_id.term {
            memory.note(to, last);
        }
    }

    fn report(&self, loss: &Loss) {
        let Loss { replica, term, acknowledged, missing } = loss;
        tracing::error!(
            group = %self.group, %replica, %term, %acknowledged, %missing,
            "a replica lost entries that it had acknowledged to this leader: it no longer counts \
             towards a majority and must be replaced; its disk may lose synced data"
        );
        metrics::acknowledged_lost();
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(poisoned)
    }
}

impl Memory {
    /// Starts a later term. Earlier acknowledgements do not apply to it.
    fn begin(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.last.clear();
            self.informed.clear();
            self.unanswered.clear();
            self.answered.clear();
        }
    }

    fn trust(&self, replica: ReplicaId) -> Result<(), Distrust> {
        self.losses.get(&replica).map_or(Ok(()), |loss| Err(Distrust::Lost(*loss)))
    }

    fn note(&mut self, replica: ReplicaId, last: Option<LogId>) {
        if let Some(last) = last {
            let known = self.last.entry(replica).or_default();
            *known = last.index.max(*known);
        }
    }

    /// Checks the response of a replica that lacks the entry before those of a request. Returns the
    /// loss, if the replica had acknowledged this entry.
    fn conflicted(&self, asked: &Asked) -> Result<Option<Loss>, Distrust> {
        let (Some(prev), Some(known)) = (asked.prev, self.last.get(&asked.to)) else {
            return Ok(None);
        };
        if prev.index > *known {
            return Ok(None);
        }
        if asked.before.is_none_or(|before| prev.index > before) {
            return Err(Distrust::Overtaken);
        }
        Ok(Some(Loss {
            replica: asked.to,
            term: Term::new(asked.term),
            acknowledged: LogIndex::new(*known),
            missing: LogIndex::new(prev.index),
        }))
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::LeaderId;

    use super::*;

    type Answer = AppendAnswer;

    const REPLICA: ReplicaId = ReplicaId::new(12);

    fn vote(term: u64) -> Vote {
        Vote { leader_id: LeaderId { term, voted_for: 1 }, committed: true }
    }

    fn id(index: u64) -> LogId {
        LogId::new_term_index(1, index)
    }

    /// A request of a term, with `prev` as the last entry before it.
    fn ask(told: &Acknowledged, term: u64, prev: u64) -> Asked {
        let vote = vote(term);
        let (prev_log_id, leader_commit) = (Some(id(prev)), None);
        let request =
            AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
        told.ask(REPLICA, &request)
    }

    /// Acknowledges everything up to an index in a term.
    fn acknowledge(told: &Acknowledged, term: u64, index: u64) {
        let asked = ask(told, term, index);
        assert_eq!(told.answered(&asked, &Answer::Success), Ok(()));
    }

    fn conflict(told: &Acknowledged, asked: &Asked) -> Result<(), Distrust> {
        told.answered(asked, &Answer::Conflict(None))
    }

    fn told() -> Acknowledged {
        Acknowledged::new(GroupId::Metadata)
    }

    #[test]
    fn replica_without_an_acknowledged_entry_has_lost_it() {
        for missing in [7, 10] {
            let told = told();
            acknowledge(&told, 3, 10);
            let asked = ask(&told, 3, missing);
            let loss = Loss {
                replica: REPLICA,
                term: Term::new(3),
                acknowledged: LogIndex::new(10),
                missing: LogIndex::new(missing),
            };
            assert_eq!(conflict(&told, &asked), Err(Distrust::Lost(loss)));
            assert_eq!(told.losses(), [loss]);
        }
    }

    #[test]
    fn snapshots_count_as_well() {
        let told = told();
        acknowledge(&told, 3, 5);
        let asked = ask(&told, 3, 6);
        assert_eq!(conflict(&told, &asked), Ok(()), "it was never acknowledged");
        told.installed(REPLICA, &vote(3), Some(id(8)));
        let asked = ask(&told, 3, 8);
        assert!(matches!(conflict(&told, &asked), Err(Distrust::Lost(_))));
    }

    #[test]
    fn search_for_the_last_common_entry_reports_no_loss() {
        let told = told();
        for (prev, answer) in [
            (16, Answer::Conflict(None)),
            (8, Answer::Success),
            (12, Answer::Conflict(None)),
            (10, Answer::Success),
            (11, Answer::Conflict(None)),
        ] {
            let asked = ask(&told, 3, prev);
            assert_eq!(told.answered(&asked, &answer), Ok(()), "{prev}");
        }
        assert_eq!(told.losses(), []);
    }

    #[test]
    fn acknowledgements_of_another_term_are_ignored() {
        let told = told();
        acknowledge(&told, 3, 10);
        // Another leader truncated these entries, and then this replica became the leader again.
        let asked = ask(&told, 5, 10);
        assert_eq!(conflict(&told, &asked), Ok(()));
        acknowledge(&told, 5, 4);
        // Late responses of the earlier term neither count nor overwrite anything.
        let late = ask(&told, 3, 10);
        assert_eq!(told.answered(&late, &Answer::Success), Ok(()));
        told.installed(REPLICA, &vote(3), Some(id(10)));
        let asked = ask(&told, 5, 10);
        assert_eq!(conflict(&told, &asked), Ok(()));
        let higher = ask(&told, 5, 4);
        assert_eq!(told.answered(&higher, &Answer::HigherVote(vote(6))), Ok(()));
        assert_eq!(told.losses(), []);
    }

    #[test]
    fn overtaken_response_is_not_a_loss() {
        let told = told();
        let early = ask(&told, 3, 8);
        acknowledge(&told, 3, 10);
        assert_eq!(conflict(&told, &early), Err(Distrust::Overtaken));
        assert_eq!(told.losses(), []);
        let asked = ask(&told, 3, 8);
        assert!(matches!(conflict(&told, &asked), Err(Distrust::Lost(_))));
    }

    #[test]
    fn replica_is_never_trusted_again_after_a_loss() {
        let told = told();
        acknowledge(&told, 3, 10);
        let asked = ask(&told, 3, 10);
        assert!(conflict(&told, &asked).is_err());
        for term in [3, 4] {
            let asked = ask(&told, term, 2);
            assert!(told.answered(&asked, &Answer::Success).is_err());
            assert_eq!(told.answered(&asked, &Answer::HigherVote(vote(9))), Ok(()));
        }
        assert!(told.trust(REPLICA).is_err());
        assert_eq!(told.trust(ReplicaId::new(13)), Ok(()), "its successor");
    }
}
