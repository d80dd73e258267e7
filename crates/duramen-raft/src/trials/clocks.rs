//! Leaders with wrong clocks.

use std::time::Duration;

use duramen_types::{FeatureLevel, NodeId, Timestamp};

use super::cluster::{Cluster, PARTITION};
use crate::{ClockState, Expiry};

const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

/// Compares the clock of a node with two others that are ahead by this much.
fn compare(cluster: &Cluster, node: u64, ahead_ms: i64) -> ClockState {
    let host = cluster.node(node).host().unwrap();
    let other = host.time().own_origin().saturating_add_millis(ahead_ms);
    let others = [8, 9].map(|node| (NodeId::new(node), other));
    host.time().compare(NodeId::new(node), others.into(), 3).state
}

/// The append times of the last frames of the leader's segments, in days before or after now.
fn days(cluster: &mut Cluster) -> Vec<i64> {
    let leader = cluster.leader(PARTITION);
    let now = cluster.node(leader).host().unwrap().time().now().as_millis();
    let segments = cluster.group(leader, PARTITION).segments();
    let times = segments.iter().map(|segment| segment.last_append_time.as_millis());
    let mut days: Vec<i64> =
        times.map(|time| (time - now + DAY_MS / 2).div_euclid(DAY_MS)).collect();
    days.dedup();
    days
}

#[test]
fn records_from_the_future_do_not_stop_retention() {
    for (seed, level) in [(91, FeatureLevel::BASE), (92, FeatureLevel::ONE)] {
        let mut cluster = Cluster::of_three(seed);
        for node in 1..=3 {
            cluster.node(node).host().unwrap().cluster_level().raise(level);
        }
        cluster.write(5);
        let leader = cluster.leader(PARTITION);
        // All clocks were wrong for a moment.
        assert_eq!(compare(&cluster, leader, 4_000 * DAY_MS), ClockState::Wrong);
        cluster.write(5);
        assert_eq!(compare(&cluster, leader, 0), ClockState::Right);
        assert_eq!(days(&mut cluster), [0, 4_000]);
        let group = cluster.group(leader, PARTITION);
        assert_eq!(group.is_ahead_of_time(), level == FeatureLevel::ONE);
        cluster.write(5);
        cluster.check(&[1, 2, 3]);
        if level == FeatureLevel::BASE {
            assert_eq!(days(&mut cluster), [0, 4_000], "other nodes refuse earlier times");
            continue;
        }
        assert!(!group.is_ahead_of_time());
        assert_eq!(days(&mut cluster), [0, 4_000, 0]);
        let now = cluster.node(leader).host().unwrap().time().now();
        let expiry =
            |now: Timestamp| Some(Expiry { now, before: now.saturating_add_millis(-DAY_MS) });
        assert_eq!(group.trim_target(expiry(now), None), None);
        let later = now.saturating_add_millis(DAY_MS + 1_000);
        let end = group.segments()[1].last_index.next();
        assert_eq!(group.trim_target(expiry(later), None).unwrap().index, end);
        drop(group);
        cluster.stop(leader);
        cluster.start(leader);
        cluster.write(5);
        cluster.check(&[1, 2, 3]);
    }
}

#[test]
fn nodes_tell_each_other_their_clocks() {
    let mut cluster = Cluster::of_three(93);
    cluster.pass(Duration::from_secs(1));
    let clocks = cluster.call(1, |host| async move { host.compare_clocks(3).await });
    assert_eq!((clocks.state, clocks.ahead_ms.len()), (ClockState::Right, 3));
    assert!(clocks.ahead_ms.values().all(|ahead| ahead.abs() < 100), "{clocks:?}");
    cluster.crash(2, None);
    cluster.crash(3, None);
    cluster.pass(Duration::from_secs(1));
    let clocks = cluster.call(1, |host| async move { host.compare_clocks(3).await });
    assert_eq!((clocks.state, clocks.ahead_ms.len()), (ClockState::Unknown, 1));
}

#[test]
fn restarted_nodes_with_different_clocks_wait_for_a_third_one() {
    for is_settled in [true, false] {
        let mut cluster = Cluster::of_three(94);
        cluster.write(1);
        (1..=3).for_each(|node| cluster.crash(node, None));
        for node in [1, 2] {
            cluster.start(node);
            cluster.call(node, move |host| async move {
                let other =
                    (NodeId::new(8), host.time().own_origin().saturating_add_millis(DAY_MS));
                host.time().compare(NodeId::new(node), [other].into(), 3)
            });
        }
        cluster.pass(Duration::from_secs(5));
        assert_eq!(cluster.try_leader(PARTITION), None);
        if is_settled {
            for node in [1, 2] {
                cluster.call(node, |host| async move { host.compare_clocks(3).await });
            }
        }
        cluster.pass(Duration::from_secs(if is_settled { 3 } else { 8 }));
        assert!(cluster.try_leader(PARTITION).is_some());
    }
}
