//! Determines when a started node has caught up, so that the next node may be restarted.
//!
//! Each replica must have caught up once, and a lost or damaged one must have been replaced.
//! Partitions that cannot get a leader do not count. Neither do replicas that are still moving to
//! this node, because no majority depends on them. A node catches up only once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_raft::{GroupId, RaftGroup};
use duramen_types::{LogIndex, NodeId, ReplicaId, TopicPartition};
use tokio::time::Instant;

use crate::leadership::bounds::find_leaders;
use crate::limits;
use crate::local_node::LocalNode;

/// Partitions of this node that are not served yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Unserved {
    /// The metadata group has no leader.
    metadata: bool,
    /// The incarnation of a wiped node may still count as a voter of the metadata group.
    retired_voter: bool,
    /// Replicas on this node whose logs are not open yet.
    closed: usize,
    /// Replicas that have a leader and have not caught up with it.
    behind: usize,
    /// Lost or damaged replicas that are being replaced.
    lost: usize,
    /// Partitions on this node without a leader, although a majority of their nodes are reachable.
    leaderless: usize,
}

impl Unserved {
    /// Like [`Self::reason`], and maintains since when all replicas are open. Opening can take
    /// minutes, and a replica knows its lag only after it has heard its leader.
    fn reason_at(self, open_since: &mut Option<Instant>, now: Instant) -> Option<String> {
        open_since.take_if(|_| self.closed > 0);
        self.reason(now - *open_since.get_or_insert(now))
    }

    /// Returns what the node is waiting for, given how long it has waited for leaders.
    fn reason(self, waited: Duration) -> Option<String> {
        if self.closed > 0 {
            return Some(format!("{} partition replicas are not open yet", self.closed));
        }
        if self.lost > 0 {
            return Some(format!("{} lost or damaged replicas are not replaced yet", self.lost));
        }
        if self.behind > 0 {
            return Some(format!("{} replicas have not caught up yet", self.behind));
        }
        if waited >= limits::READY_LEADERS_WAIT {
            return None;
        }
        if self.metadata {
            return Some("the metadata group has no leader yet".to_owned());
        }
        if self.retired_voter {
            return Some("a lost voter of the metadata group is not replaced yet".to_owned());
        }
        (self.leaderless > 0).then(|| format!("{} partitions have no leader yet", self.leaderless))
    }
}

/// A replica catches up in rounds, each of which ends at the commit index of its beginning. It has
/// caught up after the first short round (Ongaro's dissertation, 4.2.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatchUp {
    Round { end: LogIndex, started: Instant },
    Done,
}

impl CatchUp {
    fn next(last: Option<Self>, applied: LogIndex, committed: LogIndex, now: Instant) -> Self {
        match last {
            Some(round @ Self::Round { end, .. }) if applied < end => round,
            Some(Self::Round { started, .. }) if now <= started + limits::READY_LAG => Self::Done,
            Some(Self::Done) => Self::Done,
            _ if applied >= committed => Self::Done,
            _ => Self::Round { end: committed, started: now },
        }
    }

    /// Whether the node waits for the replica. A short outage of the leader must not hide a lag.
    fn is_awaited(self, leader_silence: Duration) -> bool {
        self != Self::Done && leader_silence < limits::READY_LEADERS_WAIT
    }
}

struct Check<'a> {
    local: &'a Arc<LocalNode>,
    started: Instant,
    replicas: BTreeMap<(GroupId, ReplicaId), CatchUp>,
    /// When lost replicas were first found, or one of their partitions last had a leader.
    replaceable_at: Option<Instant>,
}

/// Updates the node's readiness until it is ready. Never returns.
pub(crate) async fn run(local: &Arc<LocalNode>) {
    let (started, mut open_since) = (Instant::now(), None);
    let mut check = Check { local, started, replicas: BTreeMap::new(), replaceable_at: None };
    while local.unready.borrow().is_some() {
        tokio::time::sleep(pause(local.replicas.count())).await;
        if local.is_registered() {
            let unserved = check.unserved().await;
            local.unready.send_replace(unserved.reason_at(&mut open_since, Instant::now()));
        }
    }
    drop(check);
    tracing::info!("this node has caught up and is ready");
    std::future::pending().await
}

/// Returns the time between two checks. Each visits all replicas, and must leave them time to catch
/// up. A round of a busy replica must still be able to be short.
fn pause(replicas: usize) -> Duration {
    let thousands = u32::try_from(replicas / 1_000).unwrap_or(u32::MAX);
    (limits::READY_INTERVAL * thousands.max(1)).min(limits::READY_LAG / 2)
}

impl Check<'_> {
    async fn unserved(&mut self) -> Unserved {
        let (local, own) = (self.local, self.local.options.id);
        let mut unserved = Unserved::default();
        // The metadata must have caught up before the list of replicas is read.
        if let Some(group) = local.host.group(GroupId::Metadata) {
            let voters = group.membership().voters;
            unserved.metadata =
                self.could_be_led(&group, voters.iter().map(|id| group.node_of(*id)));
            unserved.behind += usize::from(self.is_behind(&group));
            unserved.retired_voter = group.has_serving_leader()
                && (!group.is_membership_settled()
                    || voters.iter().any(|id| local.metadata().state().is_retired(*id)));
        }
        let state = local.metadata().state().clone();
        let mut lost = Vec::new();
        for (id, partition) in state.partitions().filter(|(_, partition)| partition.formed) {
            let Some(replica) = partition.replica_on(own) else { continue };
            let is_replaced = partition.served_on(own).is_some_and(|new| new.id != replica.id);
            if is_replaced || local.replicas.is_out(id, replica.id) {
                // With fewer replicas, there is no majority that could add a new one.
                lost.extend((partition.replicas.len() > 2).then_some(id));
            } else if let Some(handle) = local.replicas.get(id) {
                let nodes = partition.replicas.iter().map(|replica| Some(replica.node));
                unserved.leaderless += usize::from(self.could_be_led(&handle.group, nodes));
                unserved.behind += usize::from(self.is_behind(&handle.group));
            } else {
                unserved.closed += 1;
            }
        }
        if !lost.is_empty() && self.can_replace_any(&lost).await {
            unserved.lost = lost.len();
        }
        unserved
    }

    /// Whether any of these partitions has a leader, or may be electing one.
    async fn can_replace_any(&mut self, lost: &[TopicPartition]) -> bool {
        let last = *self.replaceable_at.get_or_insert_with(Instant::now);
        if last.elapsed() >= limits::READY_LAG
            && !Box::pin(find_leaders(self.local, lost.to_vec())).await.is_empty()
        {
            self.replaceable_at = Some(Instant::now());
            return true;
        }
        last.elapsed() < limits::READY_PEERS_WAIT
    }

    /// Whether a replica has a leader and has never caught up.
    fn is_behind(&mut self, group: &RaftGroup) -> bool {
        let (key, is_served) = ((group.id(), group.replica()), group.has_serving_leader());
        let applied = group.progress().borrow().applied_end;
        let last = self.replicas.get(&key).copied();
        let next = CatchUp::next(last, applied, group.leader_commit_end(), Instant::now());
        // Until a leader serves, the known commit index may be far too low.
        if is_served {
            self.replicas.insert(key, next);
        }
        next.is_awaited(group.leader_silent_for())
    }

    /// Whether a group has no leader but could have one: a majority of its voters' nodes are
    /// reachable or may still be starting.
    fn could_be_led(
        &self,
        group: &RaftGroup,
        nodes: impl ExactSizeIterator<Item = Option<NodeId>>,
    ) -> bool {
        if group.has_serving_leader() {
            return false;
        }
        let count = nodes.len();
        let up: BTreeSet<_> =
            nodes.flatten().filter(|id| self.local.host.is_node_up(*id)).collect();
        up.len() > count / 2 || self.started.elapsed() < limits::READY_PEERS_WAIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_replicas_are_checked_less_often() {
        let pauses = [0, 1_999, 3_000, 100_000].map(|replicas| pause(replicas).as_millis());
        assert_eq!(pauses, [100, 100, 300, 500]);
    }

    #[test]
    fn open_replicas_with_leaders_make_a_node_ready() {
        let start = Duration::ZERO;
        assert_eq!(Unserved::default().reason(start), None);
        for unserved in [
            Unserved { metadata: true, ..Unserved::default() },
            Unserved { closed: 1, ..Unserved::default() },
            Unserved { retired_voter: true, ..Unserved::default() },
            Unserved { leaderless: 1, ..Unserved::default() },
        ] {
            assert!(unserved.reason(start).is_some(), "{unserved:?}");
        }
    }

    #[test]
    fn partition_that_never_gets_a_leader_does_not_keep_a_node_unready() {
        let unserved = Unserved { leaderless: 1, ..Unserved::default() };
        assert_eq!(unserved.reason(limits::READY_LEADERS_WAIT), None);
        let closed = Unserved { closed: 1, ..Unserved::default() };
        assert!(closed.reason(limits::READY_LEADERS_WAIT).is_some());
    }

    #[test]
    fn catching_up_and_replacing_have_no_time_limit() {
        assert!(Unserved { behind: 1, ..Unserved::default() }.reason(Duration::MAX).is_some());
        assert!(Unserved { lost: 1, ..Unserved::default() }.reason(Duration::MAX).is_some());
    }

    #[test]
    fn follower_of_a_busy_partition_has_caught_up_after_a_short_round() {
        let (start, mut last) = (Instant::now(), None);
        for (second, applied, committed, is_done) in [
            (0, 0, 90, false),
            (1, 50, 100, false),
            (3, 95, 120, false),
            (4, 125, 130, true),
            (9, 125, 900, true),
        ] {
            let now = start + Duration::from_secs(second);
            last = Some(CatchUp::next(last, LogIndex::new(applied), LogIndex::new(committed), now));
            assert_eq!(last == Some(CatchUp::Done), is_done, "second {second}");
        }
    }

    #[test]
    fn slow_opening_does_not_use_up_the_wait_for_leaders() {
        let (start, mut open_since) = (Instant::now(), None);
        for (waits, closed, is_ready) in [(0, 1, false), (2, 1, false), (2, 0, false), (3, 0, true)]
        {
            let unserved = Unserved { closed, leaderless: 1, ..Unserved::default() };
            let now = start + limits::READY_LEADERS_WAIT * waits;
            assert_eq!(unserved.reason_at(&mut open_since, now).is_none(), is_ready);
        }
    }

    #[test]
    fn lagging_replica_is_awaited_through_a_short_outage_of_its_leader() {
        let lagging = CatchUp::next(None, LogIndex::new(1), LogIndex::new(9), Instant::now());
        assert!(lagging.is_awaited(limits::LEADER_SILENCE * 2));
        assert!(!lagging.is_awaited(limits::READY_LEADERS_WAIT));
    }
}
