//! Fails each disk call of an operation in turn. Unlike after a power cut, the node then shuts down
//! in order, and must not save any half-changed state on the way.

use duramen_env::{DiskCall, Fault};

use super::cluster::{Cluster, PARTITION};
use super::content::stamped;

const CALLS: [DiskCall; 9] = [
    DiskCall::Open,
    DiskCall::List,
    DiskCall::Read,
    DiskCall::Write,
    DiskCall::Sync,
    DiskCall::SyncDir,
    DiskCall::SetLen,
    DiskCall::Rename,
    DiskCall::Remove,
];

/// Cuts off the leader, lets it fall behind, and fails one disk call while it catches up.
fn sweep(fall_behind: impl Fn(&mut Cluster, u64)) {
    let points = CALLS.map(|call| {
        let is_beyond =
            |calls: &u64| !check_recovery(&Fault::new(call).after(*calls), &fall_behind);
        (0..100).find(is_beyond).expect("the operation must end")
    });
    assert!(points.iter().sum::<u64>() > 10, "too few points were tested: {points:?}");
}

/// Tests one fault. Returns whether it was hit.
fn check_recovery(fault: &Fault, fall_behind: &impl Fn(&mut Cluster, u64)) -> bool {
    let mut cluster = Cluster::of_three(90);
    cluster.write(5);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let (node, others) = (cluster.leader(PARTITION), cluster.followers(PARTITION));
    cluster.cut(node, &others);
    fall_behind(&mut cluster, node);
    let leader = cluster.leader_but(PARTITION, node);
    cluster.node(node).disk.inject(fault.clone());
    cluster.heal(node, &others);
    cluster.until("the replica has stopped or caught up", |cluster| {
        let group = cluster.group(node, PARTITION);
        group.status().stopped
            || cluster.node(node).stop_reason().is_some()
            || group.log_tip() == cluster.group(leader, PARTITION).log_tip()
    });
    cluster.stop(node);
    cluster.node(node).disk.clear_faults();
    cluster.start(node);
    assert_eq!(cluster.node(node).refusal(PARTITION), None, "{fault:?}");
    cluster.write(1);
    cluster.check(&[1, 2, 3]);
    let state = |node| cluster.group(node, PARTITION).replica.lock_tracker(|it| it.clone());
    assert_eq!(state(node), state(leader), "{fault:?}");
    cluster.node(node).disk.faults_hit() > 0
}

/// Appends the first batch of a producer, without waiting for its commit.
pub(super) fn append(cluster: &mut Cluster, node: u64, producer: u64) {
    let end = cluster.group(node, PARTITION).log_tip();
    cluster.call(node, move |host| async move {
        let group = host.group(PARTITION).unwrap();
        drop(group.propose(stamped(producer, 0, &[0]), group.status().term).await.unwrap());
    });
    cluster.until("the batch is appended", |it| it.group(node, PARTITION).log_tip() != end);
}

/// Gives the old and the new leader a batch of different producers.
fn diverge(cluster: &mut Cluster, old: u64) {
    append(cluster, old, 1);
    let new = cluster.leader_but(PARTITION, old);
    append(cluster, new, 2);
}

#[test]
fn replica_recovers_from_any_disk_error_during_a_truncation() {
    sweep(diverge);
}

#[test]
fn replica_recovers_from_any_disk_error_while_it_installs_a_snapshot() {
    sweep(|cluster, old| {
        diverge(cluster, old);
        cluster.write(30);
        let (start, leader) = (cluster.trim(PARTITION), cluster.leader(PARTITION));
        cluster.until_starts_at(leader, PARTITION, start);
    });
}

#[test]
fn state_of_truncated_entries_never_counts_as_applied() {
    let mut cluster = Cluster::of_three(91);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let (node, others) = (cluster.leader(PARTITION), cluster.followers(PARTITION));
    let group = cluster.group(node, PARTITION);
    let applied_end = group.log_end();
    cluster.cut(node, &others);
    append(&mut cluster, node, 1);
    assert_eq!(group.if_all_applied(|| ()), None);
    assert_eq!(group.if_all_applied(|| group.replica.truncate(applied_end).unwrap()), None);
    assert_eq!(group.if_all_applied(|| ()), Some(()));
}
