//! Idle groups hibernate: they need no heartbeats of their own, and almost no work per tick.
//!
//! When a group has been idle for a while and all its replicas are up to date, the leader asks the
//! nodes of the other members to let their replicas hibernate. If all of them agree, the leader
//! stops sending heartbeats. Instead, each node sends one *beat* to each other node. A beat
//! confirms that the sender still leads all hibernating groups that it asked the receiver about.
//! Election timeouts work as usual, and beats restart them.
//!
//! - Hibernation does not affect safety: only Raft changes terms, votes and logs. Hibernation only
//!   has to ensure that a group without a leader notices, and that a follower does not disturb a
//!   leader.
//! - A beat only confirms groups that the node leads in the term in which it asked. This is checked
//!   for every beat.
//! - A follower only answers for replicas whose *saved* vote is still for the asking leader. Like
//!   the response to a heartbeat, an answer therefore proves that there was no other leader when
//!   the beat was sent.
//! - Beats are numbered per link. After a lost link, a lost answer or anything unexpected, all
//!   affected groups wake up and use heartbeats again.
//! - openraft rejects proposals if the leader has had no response from a majority recently. So a
//!   proposal to a hibernating group first wakes the group and waits for one round of heartbeats.

pub(crate) mod follower;
mod group;
pub(crate) mod leader;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_types::{LogIndex, NodeId, ReplicaId};
use tokio::time::Instant;

use crate::limits;
use crate::types::{LogId, Vote};

/// The stage of hibernation that a leader is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Stage {
    /// The leader sends heartbeats. Replicas that are not the leader are in this stage, too.
    Awake = 0,
    /// The leader sends heartbeats, and has asked the members to hibernate.
    Asking = 1,
    /// The leader sends no heartbeats. Beats replace them.
    Asleep = 2,
    /// The leader sends heartbeats again, but a majority has not responded to one yet.
    Waking = 3,
}

/// A member that agreed to hibernate, and the answers of its node.
#[derive(Debug)]
struct Voucher {
    is_voter: bool,
    answered: Arc<Answered>,
}

/// The time at which the last answered beat was sent.
#[derive(Debug)]
struct Answered {
    base: Instant,
    ms: AtomicU64,
}

impl Answered {
    fn new(sent: Instant) -> Self {
        Self { base: sent, ms: AtomicU64::new(0) }
    }

    fn note(&self, sent: Instant) {
        let ms = sent.saturating_duration_since(self.base).as_millis();
        self.ms.store(u64::try_from(ms).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn sent(&self) -> Instant {
        self.base + Duration::from_millis(self.ms.load(Ordering::Relaxed))
    }
}

/// A leader's request to the nodes of its members.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) vote: Vote,
    pub(crate) last: LogId,
    /// All members except the leader.
    pub(crate) members: Vec<Follower>,
}

/// A member of the group and its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub(crate) replica: ReplicaId,
    pub(crate) node: NodeId,
    pub(crate) is_voter: bool,
}

/// The hibernation state of a replica.
#[derive(Debug)]
pub(crate) struct Hibernation {
    stage: AtomicU8,
    asked: Mutex<Asked>,
    idle: Mutex<Idle>,
    /// Whether another node's beats confirm the leader of this replica.
    is_vouched: AtomicBool,
    /// Bytes of its latest frames that the log may keep in memory; 0 while it hibernates.
    tail_share: AtomicU64,
}

/// The last request to hibernate, and the members that agreed.
#[derive(Debug, Default)]
struct Asked {
    term: u64,
    members: usize,
    /// How many of the members are voters.
    voters: usize,
    vouchers: BTreeMap<ReplicaId, Voucher>,
    /// The result of `vouched_at()` when the vouchers were dropped. Used until heartbeats are
    /// answered again.
    vouched_at: Option<Instant>,
}

impl Asked {
    /// Returns the send time of the latest beats answered by a majority, including this leader.
    fn vouched_at(&self) -> Option<Instant> {
        let voters = self.vouchers.values().filter(|voucher| voucher.is_voter);
        let mut sent: Vec<_> = voters.map(|voucher| voucher.answered.sent()).collect();
        sent.sort_unstable_by(|a, b| b.cmp(a));
        let majority = self.voters.div_ceil(2).checked_sub(1);
        majority.and_then(|place| sent.get(place).copied()).max(self.vouched_at)
    }
}

/// The end of the log, and since when it has not changed.
#[derive(Debug)]
struct Idle {
    end: LogIndex,
    since: Instant,
}

impl Hibernation {
    pub(crate) fn new() -> Self {
        Self {
            stage: AtomicU8::new(Stage::Awake as u8),
            asked: Mutex::default(),
            idle: Mutex::new(Idle { end: LogIndex::ZERO, since: Instant::now() }),
            is_vouched: AtomicBool::new(false),
            tail_share: AtomicU64::new(u64::MAX),
        }
    }

    pub(crate) fn stage(&self) -> Stage {
        match self.stage.load(Ordering::Acquire) {
            1 => Stage::Asking,
            2 => Stage::Asleep,
            3 => Stage::Waking,
            _ => Stage::Awake,
        }
    }

    /// Changes the stage from `from` to `to`. Returns `false` if it was another one.
    fn advance(&self, from: Stage, to: Stage) -> bool {
        let (from, to) = (from as u8, to as u8);
        self.stage.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Whether nothing has been appended for long enough to hibernate.
    pub(crate) fn is_idle(&self, end: LogIndex) -> bool {
        let mut idle = lock(&self.idle);
        if idle.end != end {
            *idle = Idle { end, since: Instant::now() };
        }
        idle.since.elapsed() >= limits::HIBERNATE_AFTER
    }

    /// The term in which the members were asked.
    pub(crate) fn term(&self) -> u64 {
        lock(&self.asked).term
    }

    fn ask(&self, term: u64, members: &[Follower]) {
        let voters = members.iter().filter(|member| member.is_voter).count();
        let vouchers = BTreeMap::new();
        let asked = Asked { term, members: members.len(), voters, vouchers, vouched_at: None };
        *lock(&self.asked) = asked;
        self.advance(Stage::Awake, Stage::Asking);
        if members.is_empty() {
            self.advance(Stage::Asking, Stage::Asleep);
        }
    }

    /// Records that a member agreed. It may agree more than once.
    fn agreed(&self, replica: ReplicaId, voucher: Voucher) {
        let mut asked = lock(&self.asked);
        asked.vouchers.insert(replica, voucher);
        if asked.vouchers.len() == asked.members {
            self.advance(Stage::Asking, Stage::Asleep);
        }
    }

    /// Wakes the group because it has work or a node stopped answering. Returns whether the caller
    /// must wait for a response to a heartbeat first.
    pub(crate) fn wake(&self) -> bool {
        if self.advance(Stage::Asking, Stage::Awake) {
            lock(&self.idle).since = Instant::now();
        }
        self.advance(Stage::Asleep, Stage::Waking) || self.stage() == Stage::Waking
    }

    /// Ends the wait for responses to heartbeats.
    pub(crate) fn awoke(&self) {
        self.advance(Stage::Waking, Stage::Awake);
    }

    /// Wakes the group, drops all vouchers and keeps the group awake for a while.
    fn end(&self) {
        self.wake();
        let mut asked = lock(&self.asked);
        asked.vouched_at = asked.vouched_at();
        asked.vouchers.clear();
        drop(asked);
        lock(&self.idle).since = Instant::now();
    }

    /// Called when the replica is no longer the leader.
    pub(crate) fn resign(&self) {
        self.end();
        lock(&self.asked).vouched_at = None;
        self.awoke();
    }

    /// Time since the last beats were sent that a majority of the voters, including this leader,
    /// answered. `None` if there are none.
    pub(crate) fn vouched_ago(&self) -> Option<Duration> {
        lock(&self.asked).vouched_at().map(|sent| sent.elapsed())
    }

    /// The members that agreed to hibernate, each with the time since its last answered beat was
    /// sent.
    pub(crate) fn vouchers(&self) -> BTreeMap<ReplicaId, Duration> {
        let asked = lock(&self.asked);
        asked
            .vouchers
            .iter()
            .map(|(id, voucher)| (*id, voucher.answered.sent().elapsed()))
            .collect()
    }

    /// Sets the memory for the latest frames of the log. Returns whether it changed.
    fn share_tail(&self, bytes: u64) -> bool {
        self.tail_share.load(Ordering::Relaxed) != bytes
            && self.tail_share.swap(bytes, Ordering::Relaxed) != bytes
    }

    /// Whether another node's beats confirm the leader of this replica.
    pub(crate) fn is_vouched(&self) -> bool {
        self.is_vouched.load(Ordering::Relaxed)
    }

    pub(crate) fn set_vouched(&self, is_vouched: bool) {
        self.is_vouched.store(is_vouched, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(voters: u64, learners: u64) -> Vec<Follower> {
        let member = |number| Follower {
            replica: ReplicaId::new(number),
            node: NodeId::new(number),
            is_voter: number <= voters,
        };
        (1..=voters + learners).map(member).collect()
    }

    fn agree(hibernation: &Hibernation, member: &Follower, answered: &Arc<Answered>) {
        let answered = Arc::clone(answered);
        hibernation.agreed(member.replica, Voucher { is_voter: member.is_voter, answered });
    }

    #[tokio::test(start_paused = true)]
    async fn majority_is_counted_among_all_voters() {
        // Groups of three, four and five voters, including the leader.
        for (others, needed) in [(2, 1), (3, 2), (4, 2)] {
            let hibernation = Hibernation::new();
            let members = members(others, 1);
            hibernation.ask(7, &members);
            assert_eq!(hibernation.vouched_ago(), None);
            let learner = members.last().unwrap();
            agree(&hibernation, learner, &Arc::new(Answered::new(Instant::now())));
            for (count, member) in (1..).zip(members.iter().filter(|member| member.is_voter)) {
                tokio::time::advance(Duration::from_millis(10)).await;
                let answered = Arc::new(Answered::new(Instant::now()));
                agree(&hibernation, member, &answered);
                let ago = (count >= needed).then(|| Duration::from_millis(10) * (needed - 1));
                assert_eq!(hibernation.vouched_ago(), ago, "{count} of {others} agreed");
            }
            assert_eq!(hibernation.stage(), Stage::Asleep);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn group_hibernates_only_when_every_member_has_agreed() {
        let hibernation = Hibernation::new();
        let members = members(2, 0);
        let answered = Arc::new(Answered::new(Instant::now()));
        hibernation.ask(7, &members);
        agree(&hibernation, &members[0], &answered);
        agree(&hibernation, &members[0], &answered);
        assert_eq!((hibernation.stage(), hibernation.term()), (Stage::Asking, 7));
        agree(&hibernation, &members[1], &answered);
        assert_eq!(hibernation.stage(), Stage::Asleep);
        hibernation.end();
        assert_eq!(hibernation.stage(), Stage::Waking);
    }

    #[tokio::test(start_paused = true)]
    async fn waking_group_keeps_the_time_of_its_last_vouchers() {
        let hibernation = Hibernation::new();
        let members = members(2, 0);
        hibernation.ask(7, &members);
        agree(&hibernation, &members[0], &Arc::new(Answered::new(Instant::now())));
        tokio::time::advance(Duration::from_millis(40)).await;
        hibernation.end();
        assert_eq!(hibernation.vouched_ago(), Some(Duration::from_millis(40)));
        hibernation.resign();
        assert_eq!(hibernation.vouched_ago(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn group_with_new_work_stays_awake_for_a_while() {
        let hibernation = Hibernation::new();
        let end = LogIndex::new(5);
        assert!(!hibernation.is_idle(end));
        tokio::time::advance(limits::HIBERNATE_AFTER).await;
        assert!(hibernation.is_idle(end));
        hibernation.ask(7, &members(2, 0));
        assert!(!hibernation.wake(), "its heartbeats never stopped");
        assert_eq!(hibernation.stage(), Stage::Awake);
        assert!(!hibernation.is_idle(end), "the new work is not in the log yet");
    }
}
