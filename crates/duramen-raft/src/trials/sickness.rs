//! A node that is running but sick steps aside.

use std::time::Duration;

use duramen_types::NodeId;

use super::cluster::{Cluster, PARTITION, hold_syncs};
use super::gate::Route;
use super::node::address;
use crate::health::RunningSync;
use crate::{GroupId, ProposeError, Sickness, limits};

/// Node 1 leads the metadata and the partition.
fn cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::of_three(seed);
    cluster.form(GroupId::Metadata, &[1, 2, 3]);
    cluster.write(5);
    cluster.pass(Duration::from_secs(1));
    cluster
}

fn sickness(cluster: &Cluster, seen_by: u64) -> Option<Sickness> {
    cluster.node(seen_by).host().unwrap().sickness(NodeId::new(1))
}

fn begin_sync(cluster: &mut Cluster, node: u64) -> RunningSync {
    cluster.call(node, |host| async move { host.sync_watch().begin() })
}

fn end_sync(cluster: &mut Cluster, node: u64, sync: RunningSync) {
    cluster.call(node, |_| async move { drop(sync) });
}

fn set_routes_to_first(cluster: &Cluster, route: Route) {
    [2, 3].into_iter().for_each(|node| cluster.node(node).gate.set_route(address(1), route));
}

#[test]
fn node_whose_disk_hangs_hands_over_and_recovers() {
    let mut cluster = cluster(130);
    let held = hold_syncs(&mut cluster, 1);
    let sync = begin_sync(&mut cluster, 1);
    cluster.write(5);
    cluster.leader_but(PARTITION, 1);
    cluster.leader_but(GroupId::Metadata, 1);
    assert_eq!(sickness(&cluster, 2), Some(Sickness::DiskHangs));
    cluster.write(5);
    drop(held);
    end_sync(&mut cluster, 1, sync);
    cluster.until("it is healthy", |cluster| sickness(cluster, 2).is_none());
    assert!(cluster.node(2).host().unwrap().is_recovering(NodeId::new(1)));
    cluster.check(&[1, 2, 3]);
}

#[test]
fn nothing_moves_if_all_disks_hang_and_endless_syncs_stop_the_nodes() {
    let mut cluster = cluster(131);
    let term = cluster.group(1, PARTITION).serving_term();
    let syncs = [1, 2, 3].map(|node| (node, begin_sync(&mut cluster, node)));
    cluster.pass(limits::SYNC_FAILED - Duration::from_secs(1));
    assert_eq!(cluster.group(1, PARTITION).serving_term(), term);
    assert_eq!(cluster.node(1).stop_reason(), None);
    cluster.until("the node stops", |cluster| cluster.node(1).stop_reason().is_some());
    syncs.into_iter().for_each(|(node, sync)| end_sync(&mut cluster, node, sync));
}

#[test]
fn node_that_cannot_be_reached_hands_over_and_names_no_leader() {
    let mut cluster = cluster(132);
    set_routes_to_first(&cluster, Route::Refused);
    cluster.leader_but(PARTITION, 1);
    cluster.leader_but(GroupId::Metadata, 1);
    assert_eq!(sickness(&cluster, 1), Some(Sickness::Unreachable));
    assert!(!cluster.node(1).host().unwrap().is_cut_off());
    assert_eq!(cluster.group(1, PARTITION).status().leader, None);
    let term = cluster.group(2, PARTITION).status().term;
    cluster.pass(Duration::from_secs(10));
    cluster.write(5);
    set_routes_to_first(&cluster, Route::Open);
    cluster.check(&[1, 2, 3]);
    assert_eq!(cluster.group(2, PARTITION).status().term, term, "it has disturbed nobody");
}

#[test]
fn isolated_leader_fails_its_waiting_calls() {
    let mut cluster = cluster(133);
    cluster.write(1);
    cluster.cut(1, &[2, 3]);
    let (_, pending) = cluster.start_writing(1, PARTITION, 1);
    assert!(matches!(cluster.wait(pending)[..], [Err(ProposeError::Unknown)]));
    assert_eq!(sickness(&cluster, 1), Some(Sickness::NoMetadata));
    assert!(cluster.node(1).host().unwrap().is_cut_off());
    assert!(!cluster.node(1).host().unwrap().has_informed_peer());
    assert_eq!(cluster.group(1, PARTITION).status().leader, None);
    cluster.write(5);
    cluster.heal(1, &[2, 3]);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn leader_that_has_resigned_leads_again_if_no_other_one_can() {
    let mut cluster = cluster(134);
    cluster.crash(2, None);
    cluster.crash(3, None);
    cluster.until("it has resigned", |cluster| cluster.try_leader(PARTITION).is_none());
    set_routes_to_first(&cluster, Route::Refused);
    cluster.start(2);
    assert_eq!(cluster.leader(PARTITION), 1);
    cluster.write(5);
    cluster.check(&[1, 2]);
}

#[test]
fn idle_leader_accepts_writes_if_all_round_trips_are_longer_than_a_beat() {
    for one_way in [110, 200].map(Duration::from_millis) {
        let mut cluster = cluster(140);
        cluster.delay(1, &[2, 3], one_way);
        cluster.delay(2, &[3], one_way);
        cluster.pass(Duration::from_secs(5));
        cluster.write(1);
        assert_eq!(cluster.leader(PARTITION), 1);
    }
}

#[test]
fn node_that_answers_too_late_for_its_leases_hands_over() {
    let mut cluster = cluster(141);
    cluster.delay(1, &[2, 3], Duration::from_millis(220));
    cluster.leader_but(PARTITION, 1);
    assert_eq!(sickness(&cluster, 1), Some(Sickness::Distant));
    assert!(!Sickness::Distant.stops_metadata());
    let slow_links =
        |cluster: &Cluster| [1, 2, 3].map(|it| cluster.node(it).host().unwrap().has_slow_links());
    assert_eq!(slow_links(&cluster), [true, false, false]);
    cluster.delay(2, &[3], Duration::from_millis(220));
    cluster.until("it is no worse than the others", |cluster| sickness(cluster, 1).is_none());
    assert_eq!(slow_links(&cluster), [true; 3]);
}

#[test]
fn node_stays_aside_if_its_round_trips_outlast_its_unanswered_beats() {
    for one_way in [420, 600, 1_000].map(Duration::from_millis) {
        let mut cluster = cluster(143);
        cluster.delay(1, &[2, 3], one_way);
        cluster.pass(Duration::from_secs(8));
        for _ in 0..40 {
            assert!(sickness(&cluster, 1).is_some(), "{one_way:?}");
            cluster.pass(limits::HEALTH_INTERVAL);
        }
        cluster.leader_but(PARTITION, 1);
    }
}

#[test]
fn short_pauses_excuse_no_distant_node() {
    for paused in [1, 3] {
        let mut cluster = cluster(144);
        cluster.delay(1, &[2, 3], Duration::from_millis(450));
        for _ in 0..4 {
            cluster.call(paused, |_| tokio::time::advance(Duration::from_millis(90)));
            cluster.pass(Duration::from_secs(2));
        }
        assert!(sickness(&cluster, 1).is_some(), "{paused}");
    }
}

#[test]
fn partition_stays_in_the_distant_site_that_has_its_majority() {
    let mut cluster = Cluster::new(142, 5);
    cluster.form(PARTITION, &[1, 2, 3]);
    cluster.write(1);
    for node in [1, 2] {
        cluster.delay(node, &[3, 4, 5], Duration::from_millis(220));
    }
    cluster.until("it is sick", |cluster| sickness(cluster, 1).is_some());
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.leader(PARTITION), 1);
    cluster.write(1);
}
