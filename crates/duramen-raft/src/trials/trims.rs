//! Trims that meet a truncation, a restart or a snapshot.

use std::sync::Arc;

use duramen_partition::tier::{Change, List, Owner};
use duramen_types::{ClusterId, Offset};

use super::cluster::{Cluster, PARTITION};
use crate::{GroupId, TrimTarget, limits};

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
fn applied_trim_survives_a_stop_before_it_was_made() {
    let mut cluster = Cluster::of_three(93);
    cluster.write(40);
    let node = cluster.followers(PARTITION)[0];
    let _held = cluster.call(node, |host| async move {
        let all = u32::try_from(limits::UPKEEP_IN_PARALLEL).unwrap();
        Arc::clone(host.upkeep()).acquire_many_owned(all).await.unwrap()
    });
    let start = cluster.trim(PARTITION);
    cluster.settle(PARTITION, &[1, 2, 3]);
    cluster.stop(node);
    cluster.start(node);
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
