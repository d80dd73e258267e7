//! Followers behind a slow link.

use std::time::Duration;

use duramen_types::{NodeId, PartitionId, TopicId, TopicPartition};

use super::cluster::{Cluster, PARTITION};
use super::content::batch;
use super::gate::Route;
use super::node::{address, replica};
use crate::GroupId;

/// Commits entries of about 100 kB through a node.
fn write(cluster: &mut Cluster, node: u64, id: GroupId, entries: u64) {
    cluster.call(node, move |host| async move {
        let group = host.group(id).unwrap();
        for _ in 0..entries {
            let proposed = group.propose(batch(&[7; 480], None), group.status().term).await;
            proposed.unwrap().outcome().await.unwrap();
        }
    });
}

fn has_caught_up(cluster: &Cluster, id: GroupId) -> bool {
    cluster.group(3, id).log_tip() == cluster.group(1, id).log_tip()
}

#[test]
fn returning_node_gets_each_byte_once_and_live_writes_first() {
    let mut cluster = Cluster::of_three(120);
    let topic = TopicId::from_bytes([8; 16]);
    let id = |it| GroupId::Partition(TopicPartition { topic, partition: PartitionId::new(it) });
    let groups: Vec<_> = (0..12).map(id).collect();
    groups.iter().for_each(|id| cluster.form(*id, &[1, 2, 3]));
    cluster.crash(3, None);
    groups.iter().for_each(|id| write(&mut cluster, 1, *id, 20));
    let backlog: u64 = groups.iter().map(|id| cluster.group(1, *id).log_bytes()).sum();
    cluster.node(1).gate.set_route(address(3), Route::Slow { bytes_per_ms: 2_000 });
    cluster.start(3);
    let copying = |cluster: &Cluster| cluster.node(2).host().unwrap().copying(NodeId::new(3));
    cluster.until("another node knows the time", |cluster| copying(cluster).time.is_some());
    assert!((backlog / 2..backlog).contains(&copying(&cluster).bytes));

    let sent = |cluster: &Cluster| cluster.node(1).gate.written(&address(3));
    let before = sent(&cluster);
    cluster.write(1);
    cluster.until("the live write has arrived", |cluster| has_caught_up(cluster, PARTITION));
    assert!(sent(&cluster) - before < 2 << 20);

    cluster
        .until("one has caught up", |cluster| groups.iter().any(|id| has_caught_up(cluster, *id)));
    assert!(sent(&cluster) > backlog / 2, "the partitions take turns");
    cluster
        .until("all have caught up", |cluster| groups.iter().all(|id| has_caught_up(cluster, *id)));
    assert!(sent(&cluster) < backlog + backlog / 20, "{} of {backlog}", sent(&cluster));
    cluster.until("nothing is left", |cluster| copying(cluster).bytes == 0);
}

#[test]
fn new_leader_finds_the_end_of_a_follower_without_sending_what_it_has() {
    let mut cluster = Cluster::of_three(121);
    write(&mut cluster, 1, PARTITION, 80);
    cluster.settle(PARTITION, &[1, 2, 3]);
    cluster.crash(3, None);
    write(&mut cluster, 1, PARTITION, 10);
    cluster.call(1, |host| async move {
        host.group(PARTITION).unwrap().transfer_leader(replica(2, 1)).await.unwrap();
    });
    cluster.pass(Duration::from_secs(2));
    cluster.start(3);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let sent = cluster.node(2).gate.written(&address(3));
    assert!(sent < 1_600_000, "{sent}");
}

#[test]
fn entry_that_takes_longer_than_a_ping_may_wait_is_sent_once() {
    let mut cluster = Cluster::of_three(126);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let sent = |cluster: &Cluster| cluster.node(1).gate.written(&address(3));
    let before = sent(&cluster);
    cluster.node(1).gate.set_route(address(3), Route::Slow { bytes_per_ms: 10 });
    write(&mut cluster, 1, PARTITION, 1);
    cluster.until("the entry has arrived", |cluster| has_caught_up(cluster, PARTITION));
    assert!(sent(&cluster) - before < 150_000, "{}", sent(&cluster) - before);
}

#[test]
fn entry_that_takes_longer_than_a_link_may_stall_arrives_in_the_end() {
    let mut cluster = Cluster::of_three(127);
    cluster.settle(PARTITION, &[1, 2, 3]);
    cluster.node(1).gate.set_route(address(3), Route::Slow { bytes_per_ms: 5 });
    write(&mut cluster, 1, PARTITION, 1);
    cluster.pass(crate::limits::LINK_STALL_TIMEOUT);
    assert!(!has_caught_up(&cluster, PARTITION));
    cluster.until("the entry has arrived", |cluster| has_caught_up(cluster, PARTITION));
}

#[test]
fn follower_at_half_the_written_rate_does_not_stop_retention() {
    let mut cluster = Cluster::of_three(122);
    cluster.node(1).gate.set_route(address(3), Route::Slow { bytes_per_ms: 500 });
    for _ in 0..20 {
        write(&mut cluster, 1, PARTITION, 10);
        cluster.trim(PARTITION);
        cluster.pass(Duration::from_secs(1));
        let kept = cluster.group(1, PARTITION).log_bytes();
        assert!(kept < 3_500_000, "{kept}");
    }
    cluster.settle(PARTITION, &[1, 2, 3]);
}

/// Lets node 3 return behind a slow link. It lacks 1 MB in each of the returned groups, and some entries
/// of `PARTITION`. Node 2 then dies.
fn leave_only_a_returning_follower(cluster: &mut Cluster, entries: u64) -> Vec<GroupId> {
    let topic = TopicId::from_bytes([8; 16]);
    let id = |it| GroupId::Partition(TopicPartition { topic, partition: PartitionId::new(it) });
    let groups: Vec<_> = (0..32).map(id).collect();
    groups.iter().for_each(|id| cluster.form(*id, &[1, 2, 3]));
    cluster.crash(3, None);
    groups.iter().for_each(|id| write(cluster, 1, *id, 10));
    write(cluster, 1, PARTITION, entries);
    cluster.node(1).gate.set_route(address(3), Route::Slow { bytes_per_ms: 2_000 });
    cluster.start(3);
    cluster.pass(Duration::from_secs(2));
    cluster.crash(2, None);
    groups
}

/// Returns the bytes that node 3 gets until a small write to `PARTITION` is committed.
fn sent_for_a_commit(cluster: &mut Cluster) -> u64 {
    let before = cluster.node(1).gate.written(&address(3));
    cluster.write(1);
    cluster.node(1).gate.written(&address(3)) - before
}

#[test]
fn follower_that_a_majority_comes_to_need_passes_the_backlog_of_idle_partitions() {
    let mut cluster = Cluster::of_three(123);
    leave_only_a_returning_follower(&mut cluster, 15);
    let sent = sent_for_a_commit(&mut cluster);
    assert!(sent < 8 << 20, "{sent}");
}

#[test]
fn small_write_passes_the_backlog_of_partitions_that_also_wait_for_a_commit() {
    let mut cluster = Cluster::of_three(124);
    for id in leave_only_a_returning_follower(&mut cluster, 0) {
        cluster.call(1, move |host| async move {
            let group = host.group(id).unwrap();
            drop(group.propose(batch(&[7], None), group.status().term).await.unwrap());
        });
    }
    cluster.pass(Duration::from_secs(2));
    let sent = sent_for_a_commit(&mut cluster);
    assert!(sent < 8 << 20, "{sent}");
}

#[test]
fn metadata_does_not_queue_behind_records() {
    let mut cluster = Cluster::of_three(126);
    cluster.form(GroupId::Metadata, &[1, 2, 3]);
    cluster.node(1).gate.set_route(address(3), Route::Slow { bytes_per_ms: 1_000 });
    write(&mut cluster, 1, PARTITION, 30);
    let before = cluster.node(1).gate.written(&address(3));
    let tip = cluster.group(3, GroupId::Metadata).log_tip();
    let _writing = cluster.start_writing(1, GroupId::Metadata, 1);
    cluster.until("the metadata has arrived", |cluster| {
        cluster.group(3, GroupId::Metadata).log_tip() != tip
    });
    let sent = cluster.node(1).gate.written(&address(3)) - before;
    assert!(sent < 300_000, "{sent}");
}
