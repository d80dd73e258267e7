//! Returns the leadership of each partition to its preferred replica, which is the first one.
//!
//! The current leader decides, because it knows whether that replica has caught up.

use std::collections::{BTreeMap, BTreeSet};

use duramen_metadata::{Partition, Replica};
use duramen_raft::RaftGroup;
use duramen_types::{NodeId, ReplicaId, TopicPartition};
use futures::future::join_all;
use tokio::time::Instant;

use super::successors::{caught_up_followers, fit_nodes};
use super::transfer::lead;
use crate::limits;
use crate::local_node::LocalNode;
use crate::local_node::scan::Scan;
use crate::services::Services;

/// Decides when the leadership of one partition returns.
#[derive(Debug)]
struct Timer {
    preferred: ReplicaId,
    /// Since when the preferred replica could take over from this node.
    since: Option<Instant>,
    /// Transfers since the preferred replica was last seen to lead.
    attempts: u32,
}

impl Timer {
    const fn new(preferred: ReplicaId) -> Self {
        Self { preferred, since: None, attempts: 0 }
    }

    /// Returns whether a transfer is due. `fit_since` is the time since which the preferred node
    /// has been fit, or `None` if its replica cannot take over now.
    fn observe(&mut self, preferred: ReplicaId, fit_since: Option<Instant>, now: Instant) -> bool {
        if preferred != self.preferred {
            // A new preference applies at once, unless its node has only just returned.
            *self = Self { since: fit_since, ..Self::new(preferred) };
        }
        self.since = fit_since.map(|_| self.since.unwrap_or(now));
        let wait = limits::RETURN_AFTER * (1 << self.attempts.min(limits::RETURN_DOUBLINGS));
        self.since.is_some_and(|since| now >= since + wait)
    }

    const fn start_attempt(&mut self) {
        self.since = None;
        self.attempts = self.attempts.saturating_add(1);
    }
}

#[derive(Default)]
struct Returns {
    scan: Scan,
    /// The partitions that their preferred replica could lead now. Each round looks at them.
    displaced: BTreeSet<TopicPartition>,
    fit_since: BTreeMap<NodeId, Instant>,
    timers: BTreeMap<TopicPartition, Timer>,
}

/// Never returns.
pub(crate) async fn run(local: &LocalNode, services: &dyn Services) {
    // The end of a pause marks no replica as changed.
    let scan = Scan::within(limits::SCAN_ROUNDS_WATCHED);
    let mut returns = Returns { scan, ..Returns::default() };
    loop {
        tokio::time::sleep(limits::RETURN_INTERVAL).await;
        let mut moved = 0;
        for due in returns.take_due(local, services).chunks(limits::TRANSFERS_IN_PARALLEL) {
            let outcomes = join_all(due.iter().map(|(id, to)| lead(local, *id, *to))).await;
            moved += outcomes.iter().filter(|is_moved| **is_moved).count();
            // Each failure pauses a partition, and the next transfers would probably fail, too.
            if !outcomes.contains(&true) {
                break;
            }
        }
        if moved > 0 {
            tracing::info!(moved, "returned leaderships to their preferred replicas");
        }
    }
}

impl Returns {
    /// Returns the transfers to attempt now. Wakes no hibernating partition.
    fn take_due(
        &mut self,
        local: &LocalNode,
        services: &dyn Services,
    ) -> Vec<(TopicPartition, NodeId)> {
        let now = Instant::now();
        let since = |node| (node, self.fit_since.get(&node).copied().unwrap_or(now));
        let fit = fit_nodes(local).into_iter().filter(|node| !local.host.is_recovering(*node));
        self.fit_since = fit.map(since).collect();
        let mut replicas = self.scan.next(local);
        let displaced = std::mem::take(&mut self.displaced).into_iter();
        replicas.extend(displaced.filter_map(|id| Some((id, local.replicas.get(id)?))));
        if self.timers.len() > local.replicas.count() {
            self.timers.retain(|id, _| local.replicas.get(*id).is_some());
        }
        let state = local.metadata().state();
        let is_paused = state.is_balance_paused() || local.host.is_stopping(local.options.id);
        let mut due = Vec::new();
        for (id, handle) in replicas {
            let Some(partition) = state.partition(id) else { continue };
            let Some(preferred) = partition.replicas.first() else { continue };
            let timer = self.timers.entry(id).or_insert_with(|| Timer::new(preferred.id));
            if handle.group.status().leader == Some(preferred.id) {
                *timer = Timer::new(preferred.id);
                continue;
            }
            let fit_since = self.fit_since.get(&preferred.node).copied();
            let fit_since =
                fit_since.filter(|_| can_take_over(&handle.group, partition, preferred));
            let topic = state.topic_by_id(id.topic);
            let fit_since = fit_since.filter(|_| {
                topic.is_some_and(|it| services.may_return_leadership(it, preferred.node))
            });
            self.displaced.extend(fit_since.filter(|_| !is_paused).map(|_| id));
            let is_due = timer.observe(preferred.id, fit_since, now);
            if is_due && !is_paused && due.len() < limits::RETURNS_PER_INTERVAL {
                timer.start_attempt();
                due.push((id, preferred.node));
            }
        }
        due
    }
}

fn can_take_over(group: &RaftGroup, partition: &Partition, preferred: &Replica) -> bool {
    group.led_ago().is_some_and(|ago| ago <= limits::PROMOTE_SILENCE_MAX)
        && group.is_membership_settled()
        && partition.replacement.as_ref().is_none_or(|now| !now.old.contains(&preferred.id))
        && caught_up_followers(group).contains_key(&preferred.id)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the seconds at which transfers are attempted, all of which fail. `at` returns the
    /// preferred replica and whether it can take over.
    fn attempts(at: impl Fn(u64) -> (u64, bool)) -> Vec<u64> {
        let (start, mut timer) = (Instant::now(), Timer::new(ReplicaId::new(1)));
        let mut attempts = Vec::new();
        for second in 0..80 {
            let ((preferred, is_able), now) = (at(second), start + Duration::from_secs(second));
            if timer.observe(ReplicaId::new(preferred), is_able.then_some(start), now) {
                timer.start_attempt();
                attempts.push(second);
            }
        }
        attempts
    }

    #[test]
    fn failed_transfers_back_off() {
        assert_eq!(attempts(|_| (1, true)), [10, 31, 72]);
    }

    #[test]
    fn replica_must_stay_caught_up_for_a_while() {
        assert_eq!(attempts(|second| (1, second > 56 || !second.is_multiple_of(8))), [67]);
    }

    #[test]
    fn new_preference_applies_at_once_on_a_steady_node() {
        assert_eq!(attempts(|second| (1 + second / 60, second >= 60)), [60]);
        assert_eq!(attempts(|_| (2, true))[0], 10);
    }
}
