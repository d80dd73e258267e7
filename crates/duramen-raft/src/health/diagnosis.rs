//! Decides whether a node is sick.

use std::sync::Arc;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_proto::internal as pb;
use duramen_types::NodeId;

use crate::condition::Sickness;
use crate::limits;

/// What a node knows at one check.
#[derive(Default)]
pub(super) struct Signs {
    pub(super) own: NodeId,
    /// The size of the cluster.
    pub(super) nodes: usize,
    /// The other nodes that answer. The report of an earlier version is empty.
    pub(super) peers: Vec<Arc<pb::NodeHealth>>,
    /// The last reports of the connected nodes that have left several beats unanswered.
    pub(super) late_peers: Vec<Arc<pb::NodeHealth>>,
    pub(super) oldest_sync: Duration,
    pub(super) usual_sync: Option<Duration>,
    /// Whether it no longer hears a leader of the metadata group.
    pub(super) has_lost_metadata: bool,
    /// Whether a lack of CPU time explains late answers. Stepping aside would only add work then.
    pub(super) is_excused: bool,
}

impl Signs {
    /// Returns what is wrong at the moment.
    pub(super) fn symptom(&self) -> Option<Sickness> {
        let is_faster = |ms: u32, own: Duration| {
            Duration::from_millis(ms.into()) * limits::SYNC_SLOW_FACTOR <= own
        };
        let oldest = self.oldest_sync;
        let is_late = oldest >= limits::SYNC_LATE
            && self.is_majority(|peer| peer.sync_ms.is_none_or(|ms| is_faster(ms, oldest)));
        if (is_late || oldest >= limits::SYNC_HUNG) && !is_planted(Planted::IgnoreHungDisk) {
            return Some(Sickness::DiskHangs);
        }
        if is_planted(Planted::IgnoreIsolation) {
            return None;
        }
        let own = self.own.get();
        if self.is_majority(|peer| peer.unreachable.contains(&own)) {
            return Some(Sickness::Unreachable);
        }
        // If it reaches a majority and none of them has the metadata, no other node would do better.
        let is_cut_off = self.peers.len() < self.nodes / 2;
        if self.has_lost_metadata && (is_cut_off || self.peers.iter().any(|it| it.has_metadata)) {
            return Some(Sickness::NoMetadata);
        }
        // To a very distant node, the others seem silent for a part of each round trip.
        let connected = self.peers.iter().chain(&self.late_peers);
        let waiting = connected.filter(|peer| {
            peer.unreachable.contains(&own) || (peer.distant.contains(&own) && !self.is_excused)
        });
        if waiting.count() > self.nodes / 2 {
            return Some(Sickness::Distant);
        }
        let usual = self.usual_sync.unwrap_or_default();
        let is_slow = usual >= limits::SYNC_SLOW
            && self.is_majority(|peer| peer.sync_ms.is_some_and(|ms| is_faster(ms, usual)));
        is_slow.then_some(Sickness::DiskSlow)
    }

    fn is_majority(&self, counts: impl Fn(&pb::NodeHealth) -> bool) -> bool {
        self.peers.iter().filter(|peer| counts(peer)).count() > self.nodes / 2
    }
}

/// Returns the nodes that answer too late to lead, if a majority is much closer together.
pub(super) fn too_distant(round_trips: &[(NodeId, Duration)], nodes: usize) -> Vec<NodeId> {
    let near = round_trips.iter().filter(|(_, time)| *time < limits::ROUND_TRIP_SLOW / 2);
    if near.count() < nodes / 2 {
        return Vec::new();
    }
    let mut distant = Vec::new();
    for (node, time) in round_trips {
        if *time >= limits::ROUND_TRIP_SLOW {
            distant.push(*node);
        }
    }
    distant
}

/// Turns lasting symptoms into a sickness. Its times count checks, so a pause of the whole process
/// does not advance them.
#[derive(Default)]
pub(super) struct Course {
    pub(super) sickness: Option<Sickness>,
    with_symptoms: Duration,
    without_symptoms: Duration,
    /// The time since the last sickness.
    healthy_for: Option<Duration>,
    relapses: u32,
}

impl Course {
    /// Records one check. On busy nodes, a symptom must last longer by `patience`.
    pub(super) fn observe(&mut self, symptom: Option<Sickness>, patience: Duration) {
        self.healthy_for = self.healthy_for.map(|time| time + limits::HEALTH_INTERVAL);
        let Some(symptom) = symptom else {
            self.with_symptoms = Duration::ZERO;
            self.without_symptoms += limits::HEALTH_INTERVAL;
            // The metadata is proof of a recovery, but a disk may only have a good moment.
            let is_over = self.sickness == Some(Sickness::NoMetadata)
                || self.without_symptoms >= limits::SICK_AFTER;
            if is_over && self.sickness.take().is_some() {
                self.healthy_for = Some(Duration::ZERO);
            }
            return;
        };
        self.without_symptoms = Duration::ZERO;
        self.with_symptoms += limits::HEALTH_INTERVAL;
        let needed = match symptom {
            Sickness::DiskHangs => limits::SICK_AFTER,
            Sickness::DiskSlow => limits::SLOW_AFTER,
            Sickness::Unreachable | Sickness::NoMetadata | Sickness::Distant => {
                limits::SICK_AFTER + patience
            }
        };
        if self.with_symptoms >= needed && self.sickness.replace(symptom).is_none() {
            let is_relapse = self.healthy_for.take().is_some_and(|it| it < limits::RELAPSE_WITHIN);
            let relapses = if is_relapse { self.relapses + 1 } else { 0 };
            self.relapses = relapses.min(limits::RECOVERY_DOUBLINGS);
        }
    }

    /// Whether the recent delays of its ticks, in sum, explain late answers. They heal no sick node.
    pub(super) fn is_excused(&self, delays: Duration) -> bool {
        self.sickness.is_none() && delays >= limits::BUSY_DELAYS
    }

    /// Whether the node is healthy, but should not get its leaderships back yet.
    pub(super) fn is_recovering(&self) -> bool {
        self.healthy_for.is_some_and(|time| time < limits::RECOVERY * (1 << self.relapses))
    }
}

#[cfg(test)]
mod tests {
    use super::Sickness::{DiskHangs, DiskSlow, Distant, NoMetadata, Unreachable};
    use super::*;

    fn among_three(peers: impl IntoIterator<Item = pb::NodeHealth>) -> Signs {
        let peers = peers.into_iter().map(Arc::new).collect();
        Signs { own: NodeId::new(1), nodes: 3, peers, ..Signs::default() }
    }

    #[test]
    fn disk_is_sick_if_a_majority_is_much_faster() {
        for (usual_ms, oldest_ms, peers, expected) in [
            (500, 0, [Some(32), Some(64)], Some(DiskSlow)),
            (500, 0, [Some(512), Some(512)], None),
            (500, 0, [Some(32), Some(512)], None),
            (500, 0, [None, None], None),
            (150, 0, [Some(32), Some(32)], None),
            (1, 3_000, [Some(32), None], Some(DiskHangs)),
            (1, 3_000, [Some(4_096), Some(u32::MAX)], None),
            (1, 10_000, [Some(16_384), Some(16_384)], Some(DiskHangs)),
        ] {
            let signs = Signs {
                usual_sync: Some(Duration::from_millis(usual_ms)),
                oldest_sync: Duration::from_millis(oldest_ms),
                ..among_three(peers.map(|sync_ms| pb::NodeHealth { sync_ms, ..Default::default() }))
            };
            assert_eq!(signs.symptom(), expected, "{usual_ms} {oldest_ms} {peers:?}");
        }
    }

    #[test]
    fn one_node_that_reaches_nobody_makes_no_other_one_sick() {
        let peer = |unreachable| pb::NodeHealth { unreachable, ..Default::default() };
        assert_eq!(among_three([vec![1, 3], vec![]].map(peer)).symptom(), None);
        assert_eq!(among_three([vec![1], vec![1]].map(peer)).symptom(), Some(Unreachable));
    }

    #[test]
    fn metadata_group_without_a_leader_makes_no_connected_node_sick() {
        let peer = |has_metadata| pb::NodeHealth { has_metadata, ..Default::default() };
        for (peers, expected) in
            [(vec![false], None), (vec![true], Some(NoMetadata)), (vec![], Some(NoMetadata))]
        {
            let signs = among_three(peers.into_iter().map(peer));
            assert_eq!(Signs { has_lost_metadata: true, ..signs }.symptom(), expected);
        }
    }

    #[test]
    fn lack_of_cpu_time_excuses_late_answers_but_heals_no_node() {
        let peer = pb::NodeHealth { distant: vec![1], ..Default::default() };
        for (late_ms, sickness, expected) in
            [(200, None, Some(Distant)), (2_000, None, None), (2_000, Some(Distant), Some(Distant))]
        {
            let course = Course { sickness, ..Course::default() };
            let is_excused = course.is_excused(Duration::from_millis(late_ms));
            let signs = Signs { is_excused, ..among_three([peer.clone(), peer.clone()]) };
            assert_eq!(signs.symptom(), expected, "{late_ms} {sickness:?}");
        }
    }

    #[test]
    fn each_relapse_doubles_the_recovery() {
        let mut course = Course::default();
        let mut seconds = |symptom, lasts: fn(&Course) -> bool| {
            let mut time = Duration::ZERO;
            while lasts(&course) {
                course.observe(symptom, Duration::ZERO);
                time += limits::HEALTH_INTERVAL;
            }
            time.as_secs()
        };
        for recovery in [10, 20, 40, 80, 160, 320, 320] {
            assert_eq!(seconds(Some(DiskSlow), |it| it.sickness.is_none()), 5);
            assert_eq!(seconds(None, |it| it.sickness.is_some()), 2);
            assert_eq!(seconds(None, Course::is_recovering), recovery);
        }
    }
}
