//! Trims that meet a truncation, a restart or a snapshot.

use std::sync::Arc;

use duramen_partition::tier::{Change, List, Owner};
use duramen_types::{ClusterId, Offset};
use tokio::sync::OwnedSemaphorePermit;

use super::cluster::{Cluster, PARTITION};
use crate::{GroupId, TrimTarget, limits};

/// Blocks the trims and checkpoints of a node.
fn hold_upkeep(cluster: &mut Cluster, node: u64) -> OwnedSemaphorePermit {
    cluster.call(node, |host| async move {
        let all = u32::try_from(limits::UPKEEP_IN_PARALLEL).unwrap();
        Arc::clone(host.upkeep()).acquire_many_owned(all).await.unwrap()
    })
}

#[test]
fn local_trim_keeps_entries_that_are_not_committed() {
    let mut cluster = Cluster::of_three(92);
    cluster.write(20);
    let (node, others) = (cluster.leader(PARTITION), cluster.followers(PARTITION));
    let group = cluster.group(node, PARTITION);
    let (start, committed_end) = (group.log_start(), group.log_end());
    cluster.cut(node, &others);
    drop(cluster.start_writing(node, PARTITION, 40));
    cluster.leader_but(PARTITION, node);
    let index = group.replica.log.active_first_index();
    assert!(index > committed_end);
    group.trim_locally(TrimTarget { index, bytes: 0 });
    cluster.until("the log is trimmed", |_| group.log_start() > start);
    assert!(group.log_start() <= committed_end);
    cluster.write(50);
    cluster.heal(node, &others);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn pending_trim_resumes_after_a_restart() {
    let mut cluster = Cluster::of_three(93);
    cluster.write(40);
    let node = cluster.followers(PARTITION)[0];
    let _held = hold_upkeep(&mut cluster, node);
    let start = cluster.trim(PARTITION);
    cluster.settle(PARTITION, &[1, 2, 3]);
    cluster.stop(node);
    cluster.start(node);
    cluster.until_starts_at(node, PARTITION, start);
}

/// Raft delays the trim itself as long as it sends the entries to a slow follower.
#[test]
fn checkpoints_resume_once_the_snapshot_of_a_trim_is_stored() {
    let mut cluster = Cluster::of_three(97);
    let node = cluster.leader(PARTITION);
    let _held = hold_upkeep(&mut cluster, node);
    cluster.write(40);
    let start = cluster.trim(PARTITION);
    let group = cluster.group(node, PARTITION);
    let replica = Arc::clone(&group.replica);
    assert!(!replica.has_checkpoint_ready());
    cluster.call(node, |_| async move { group.trigger_snapshot().await.unwrap() });
    cluster.until("a checkpoint can be written", |_| replica.has_checkpoint_ready());
    drop(replica);
    cluster.stop(node);
    cluster.start(node);
    assert_eq!(cluster.group(node, PARTITION).replica.log_start_target(), Some(start));
    cluster.until_starts_at(node, PARTITION, start);
}

#[test]
fn installed_snapshot_shows_the_offsets_in_the_tier() {
    let mut cluster = Cluster::of_three(94);
    let (leader, node) = (cluster.leader(PARTITION), cluster.followers(PARTITION)[0]);
    cluster.crash(node, None);
    cluster.write(10);
    let group = cluster.group(leader, PARTITION);
    let GroupId::Partition(partition) = PARTITION else { unreachable!() };
    let object = group.read_object(Offset::ZERO, 1 << 20).unwrap().unwrap();
    let item = object.item(&List::default(), Owner { cluster: ClusterId::NIL, partition }, 7);
    let end = cluster.call(leader, move |_| async move {
        let upload = Change::Append(Box::new(item), None);
        group.commit_tier(&upload, group.status().term).await.unwrap();
        // No entry follows the snapshot.
        group.replica.set_log_start_target(group.log_end());
        group.log_end()
    });
    cluster.until_starts_at(leader, PARTITION, end);
    cluster.start(node);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let tier = cluster.group(node, PARTITION).progress().borrow().tier();
    assert_eq!(tier, Offset::ZERO..Offset::new(10));
}
