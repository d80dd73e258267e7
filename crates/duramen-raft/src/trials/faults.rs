//! Disk faults: the affected replica stops, and the others continue.

use std::time::Duration;

use duramen_env::{CrashMode, DiskCall, Fault};

use super::cluster::{Cluster, PARTITION, hold_syncs};
use crate::DiskRoom;

/// Injects a fault into a follower's disk while records are written, and checks that the follower
/// stops.
fn follower_stops(seed: u64, fault: Fault) -> (Cluster, u64) {
    let mut cluster = Cluster::of_three(seed);
    cluster.write(30);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let node = cluster.followers(PARTITION)[0];
    let hits = cluster.node(node).disk.faults_hit();
    cluster.node(node).disk.inject(fault);
    cluster.write(30);
    assert!(cluster.node(node).disk.faults_hit() > hits, "the fault was hit");
    cluster.until("the replica stopped", |cluster| cluster.group(node, PARTITION).status().stopped);
    let reason = cluster.node(node).stop_reason().expect("the node must stop");
    assert!(reason.contains("log"), "{reason}");
    (cluster, node)
}

#[test]
fn follower_stops_when_its_append_fails() {
    let fault = Fault::new(DiskCall::Write).path_contains(".log");
    let (mut cluster, node) = follower_stops(61, fault);
    cluster.write(20);
    cluster.crash(node, None);
    cluster.start(node);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn follower_stops_when_its_sync_fails_and_recovers_without_the_unsynced_entries() {
    let fault = Fault::new(DiskCall::Sync).path_contains(".log").lying();
    let (mut cluster, node) = follower_stops(62, fault);
    cluster.write(20);
    cluster.crash(node, Some(CrashMode::KeepAll));
    cluster.start(node);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn follower_stops_when_its_vote_cannot_be_saved() {
    let mut cluster = Cluster::of_three(63);
    cluster.write(30);
    let leader = cluster.leader(PARTITION);
    let voter = cluster.followers(PARTITION)[0];
    cluster.node(voter).disk.inject(Fault::new(DiskCall::Sync).path_contains("hardstate"));
    cluster.crash(leader, None);
    cluster.until("the node must stop", |cluster| cluster.node(voter).stop_reason().is_some());
    cluster
        .until("the replica stopped", |cluster| cluster.group(voter, PARTITION).status().stopped);
    cluster.start(leader);
    cluster.write(10);
    cluster.crash(voter, None);
    cluster.start(voter);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn leader_stops_when_its_sync_fails_and_another_one_takes_over() {
    let mut cluster = Cluster::of_three(64);
    cluster.write(30);
    let leader = cluster.leader(PARTITION);
    cluster.node(leader).disk.inject(Fault::new(DiskCall::Sync).path_contains(".log").lying());
    let (first, pending) = cluster.start_writing(leader, PARTITION, 20);
    let outcomes = cluster.wait(pending);
    // Entries that both followers had were committed without the old leader.
    cluster.note(first, &outcomes);
    cluster.until("the node must stop", |cluster| cluster.node(leader).stop_reason().is_some());
    // Tasks that wait for a status change are notified.
    let seen = cluster.group(leader, PARTITION).status();
    if !seen.stopped {
        cluster.call(leader, move |host| async move {
            host.group(PARTITION).unwrap().status_changed(seen).await
        });
    }
    let status = cluster.group(leader, PARTITION).status();
    assert!(status.stopped && !status.is_leader && status.leader.is_none(), "{status:?}");
    assert_eq!(cluster.group(leader, PARTITION).serving_term(), None);
    cluster.crash(leader, Some(CrashMode::KeepNone));
    cluster.write(20);
    cluster.start(leader);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn full_disk_does_not_stop_the_node() {
    let mut cluster = Cluster::of_three(65);
    cluster.write(30);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let node = cluster.followers(PARTITION)[0];
    cluster.call(node, |host| async move { host.set_disk_room(DiskRoom::Exhausted) });
    cluster.write(30);
    let leader = cluster.leader(PARTITION);
    let term = cluster.group(leader, PARTITION).status().term;
    cluster.pass(Duration::from_secs(3));
    let group = cluster.group(node, PARTITION);
    assert!(!group.status().stopped);
    assert!(group.log_tip() != cluster.group(leader, PARTITION).log_tip());
    assert_eq!(cluster.group(leader, PARTITION).status().term, term, "it follows the leader");
    drop(group);
    cluster.call(node, |host| async move { host.set_disk_room(DiskRoom::Enough) });
    cluster.check(&[1, 2, 3]);
}

fn set_room(cluster: &mut Cluster, node: u64, room: DiskRoom) {
    cluster.call(node, move |host| async move { host.set_disk_room(room) });
}

fn may_lead_records(cluster: &Cluster, node: u64) -> bool {
    let host = cluster.node(node).host().unwrap();
    host.may_lead_records(&cluster.group(node, PARTITION))
}

#[test]
fn leader_rejects_records_if_a_majority_needs_a_node_short_of_space() {
    let mut cluster = Cluster::of_three(68);
    cluster.write(10);
    let leader = cluster.leader(PARTITION);
    let followers = cluster.followers(PARTITION);
    assert!(may_lead_records(&cluster, leader));
    set_room(&mut cluster, followers[0], DiskRoom::Short);
    cluster.pass(Duration::from_millis(100));
    assert!(may_lead_records(&cluster, leader), "the other follower has room");
    set_room(&mut cluster, followers[1], DiskRoom::Exhausted);
    cluster.until("the leader rejects records", |cluster| !may_lead_records(cluster, leader));
    set_room(&mut cluster, followers[0], DiskRoom::Enough);
    cluster.until("the leader accepts records", |cluster| may_lead_records(cluster, leader));
    // With one node down, a majority needs the node that is short of space.
    cluster.crash(followers[0], None);
    cluster.until("the leader rejects records", |cluster| !may_lead_records(cluster, leader));
    set_room(&mut cluster, followers[1], DiskRoom::Enough);
    cluster.until("the leader accepts records", |cluster| may_lead_records(cluster, leader));
    cluster.start(followers[0]);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn followers_short_of_space_store_entries_in_flight() {
    let mut cluster = Cluster::of_three(69);
    for node in cluster.followers(PARTITION) {
        set_room(&mut cluster, node, DiskRoom::Short);
    }
    cluster.write(30);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn clean_shutdown_during_writes_is_not_a_failure() {
    let mut cluster = Cluster::of_three(66);
    for _ in 0..3 {
        let leader = cluster.leader(PARTITION);
        let (first, pending) = cluster.start_writing(leader, PARTITION, 40);
        cluster.call(leader, |host| async move { host.shutdown().await });
        let outcomes = cluster.wait(pending);
        cluster.note(first, &outcomes);
        assert_eq!(cluster.node(leader).stop_reason(), None, "nothing failed");
        cluster.crash(leader, None);
        cluster.start(leader);
        cluster.check(&[1, 2, 3]);
    }
}

#[test]
fn shutdown_before_a_pending_sync_is_not_a_failure() {
    let mut cluster = Cluster::of_three(67);
    cluster.write(20);
    let node = cluster.followers(PARTITION)[0];
    let held = hold_syncs(&mut cluster, node);
    cluster.write(20);
    let log = std::sync::Arc::clone(&cluster.group(node, PARTITION).replica.log);
    assert!(log.unsynced_bytes() > 0, "a sync is due");
    cluster.call(node, |host| async move { host.shutdown().await });
    drop(held);
    cluster.pass(Duration::from_millis(100));
    assert_eq!(cluster.node(node).stop_reason(), None);
    drop(log);
    cluster.crash(node, Some(CrashMode::KeepNone));
    cluster.start(node);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn missing_segment_stops_the_node_unless_its_replica_was_removed() {
    for is_removed in [true, false] {
        let mut cluster = Cluster::of_three(64);
        let node = cluster.followers(PARTITION)[0];
        let replica = std::sync::Arc::clone(&cluster.group(node, PARTITION).replica);
        if is_removed {
            let id = replica.id;
            cluster.call(node, move |host| async move {
                host.remove_replica(PARTITION, id).await.unwrap()
            });
        }
        let source = std::io::ErrorKind::NotFound.into();
        drop(replica.io_error(duramen_log::LogError::Io { action: "open a segment", source }));
        assert_eq!(replica.fail_stop.reason().is_none(), is_removed);
    }
}

#[test]
fn node_stops_when_the_removal_of_a_vote_cannot_be_synced() {
    let mut cluster = Cluster::of_three(64);
    cluster.write(5);
    let node = cluster.followers(PARTITION)[0];
    cluster.node(node).disk.inject(Fault::new(DiskCall::Sync).path_contains("hardstate"));
    let _removal = cluster.spawn(node, move |host| async move {
        host.remove_replica(PARTITION, super::node::replica(node, 1)).await.is_ok()
    });
    cluster.until("the node must stop", |cluster| cluster.node(node).stop_reason().is_some());
}
