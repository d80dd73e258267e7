//! Partitions share the syncs of their node's journal.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::{CrashMode, Disk as _, DiskCall, Env, Fault, SimClock};
use duramen_types::{FeatureLevel, Offset, PartitionId, Timestamp, TopicPartition};

use super::cluster::Cluster;
use super::content::records;
use super::node::{DIR, DISTINCT};
use crate::{DiskRoom, FailStop, GroupId, RaftHost, limits, read_journal};

const NODES: [u64; 3] = [1, 2, 3];
const JOURNAL: &str = "/data/journal";

/// Creates partitions whose leader is node 1, and waits until they hibernate.
fn partitions(seed: u64, count: u32, level: FeatureLevel) -> (Cluster, Vec<GroupId>) {
    let mut cluster = Cluster::new(seed, 3);
    NODES.iter().for_each(|node| cluster.node(*node).host().unwrap().cluster_level().raise(level));
    let id = |it| {
        GroupId::Partition(TopicPartition { topic: DISTINCT, partition: PartitionId::new(it) })
    };
    let groups: Vec<_> = (0..count).map(id).collect();
    groups.iter().for_each(|id| cluster.form(*id, &NODES));
    cluster.until("all hibernate", |cluster| {
        NODES.iter().all(|node| groups.iter().all(|id| cluster.group(*node, *id).hibernates()))
    });
    (cluster, groups)
}

/// Writes one record to each partition at the same time, and waits until all nodes have them.
fn write_to_all(cluster: &mut Cluster, groups: &[GroupId]) {
    let leaders: Vec<_> = groups.iter().map(|id| cluster.leader(*id)).collect();
    let writes = groups.iter().zip(leaders).map(|(id, node)| cluster.start_writing(node, *id, 1).1);
    for pending in writes.collect::<Vec<_>>() {
        cluster.wait(pending).remove(0).unwrap();
    }
    groups.iter().for_each(|id| cluster.settle(*id, &NODES));
}

fn has_journal(cluster: &Cluster, node: u64) -> bool {
    cluster.node(node).disk.exists(Path::new(JOURNAL)).unwrap()
}

fn check_records(cluster: &mut Cluster, groups: &[GroupId], count: u64) {
    for (id, node) in groups.iter().flat_map(|id| NODES.map(|node| (*id, node))) {
        cluster.settle(id, &NODES);
        let found =
            cluster.call(node, move |host| async move { records(&host.group(id).unwrap()).await });
        assert!(found.into_keys().eq((0..count).map(Offset::new)), "{id} of node {node}");
    }
}

fn unsynced_logs(cluster: &Cluster, groups: &[GroupId], node: u64) -> usize {
    groups.iter().filter(|id| cluster.group(node, **id).replica.log.unsynced_bytes() > 0).count()
}

#[test]
fn record_for_each_of_a_hundred_sleeping_partitions_needs_few_syncs_and_survives_a_power_cut() {
    let (mut cluster, groups) = partitions(91, 100, FeatureLevel::SEVEN);
    cluster.until("all logs are synced", |cluster| {
        NODES.iter().all(|node| unsynced_logs(cluster, &groups, *node) == 0)
    });
    NODES.iter().for_each(|node| cluster.node(*node).disk.set_trace(true));
    write_to_all(&mut cluster, &groups);
    for node in NODES {
        let calls = cluster.node(node).disk.take_trace();
        let syncs = calls.iter().filter(|call| call.starts_with("Sync")).count();
        let writes = calls.iter().filter(|call| call.starts_with("Write"));
        let bytes: u64 =
            writes.map(|it| it.rsplit(' ').nth(1).unwrap().parse::<u64>().unwrap()).sum();
        assert!((1..5).contains(&syncs) && bytes < 1 << 20, "node {node}: {calls:#?}");
        assert_eq!(unsynced_logs(&cluster, &groups, node), groups.len());
    }
    NODES.iter().for_each(|node| cluster.crash(*node, Some(CrashMode::KeepNone)));
    NODES.iter().for_each(|node| cluster.start(*node));
    check_records(&mut cluster, &groups, 1);
}

#[test]
fn journal_needs_its_feature_level_and_ends_with_a_clean_stop() {
    let (mut cluster, groups) = partitions(92, 3, FeatureLevel::SIX);
    write_to_all(&mut cluster, &groups);
    assert!(NODES.iter().all(|node| !has_journal(&cluster, *node)));
    cluster.node(2).host().unwrap().cluster_level().raise(FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    let magic =
        |it: &Cluster| it.node(2).disk.durable(Path::new("/data/hardstate")).unwrap()[..8].to_vec();
    assert!(has_journal(&cluster, 2) && magic(&cluster) == b"DHSHEAD2");
    cluster.stop(2);
    assert!(!has_journal(&cluster, 2) && magic(&cluster) == b"DHSHEAD1");
    cluster.start(2);
    assert_eq!(cluster.group(2, groups[0]).replica.log.end_offset(), Offset::new(2));
    check_records(&mut cluster, &groups, 2);
}

#[test]
fn old_frames_reach_their_segments_one_log_at_a_time() {
    let (mut cluster, groups) = partitions(93, 10, FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    cluster.until("the first sync", |cluster| unsynced_logs(cluster, &groups, 2) < groups.len());
    let began = cluster.elapsed();
    cluster.until("the last sync", |cluster| unsynced_logs(cluster, &groups, 2) == 0);
    assert!(cluster.elapsed() - began >= 9 * limits::JOURNAL_AGE_PAUSE);
    cluster.pass(Duration::from_secs(1));
    let mutations = cluster.node(2).disk.mutations();
    cluster.pass(Duration::from_secs(12));
    assert_eq!(cluster.node(2).disk.mutations(), mutations);
    assert!(groups.iter().all(|id| cluster.group(2, *id).hibernates()));
}

#[test]
fn log_that_is_written_alone_syncs_its_own_segment() {
    let (mut cluster, groups) = partitions(94, 2, FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    let alone = &groups[..1];
    (0..=limits::JOURNAL_STREAK).for_each(|_| write_to_all(&mut cluster, alone));
    cluster.node(1).disk.set_trace(true);
    write_to_all(&mut cluster, alone);
    assert_eq!(unsynced_logs(&cluster, alone, 1), 0);
    let calls = cluster.node(1).disk.take_trace();
    assert!(calls.iter().all(|call| !call.contains("journal")), "{calls:#?}");
    write_to_all(&mut cluster, &groups[1..]);
    write_to_all(&mut cluster, alone);
    assert_eq!(unsynced_logs(&cluster, alone, 1), 1);
}

#[test]
fn failed_sync_of_the_journal_stops_the_node_and_a_full_disk_does_not() {
    let (mut cluster, groups) = partitions(95, 2, FeatureLevel::SEVEN);
    let full = Fault::new(DiskCall::Write).error(std::io::ErrorKind::StorageFull).times(u64::MAX);
    cluster.node(2).disk.inject(full.path_contains("journal"));
    write_to_all(&mut cluster, &groups);
    cluster.until("the segments are synced", |cluster| unsynced_logs(cluster, &groups, 2) == 0);
    assert_eq!(cluster.node(2).stop_reason(), None);

    cluster.node(3).disk.inject(Fault::new(DiskCall::Sync).path_contains("journal").lying());
    let (_, pending) = cluster.start_writing(1, groups[0], 1);
    cluster.wait(pending).remove(0).unwrap();
    cluster.until("the node stops", |cluster| cluster.node(3).stop_reason().is_some());
    assert!(cluster.node(3).stop_reason().unwrap().contains("journal"));
}

/// Compaction syncs a log like this, and only logs an error.
#[test]
fn failed_sync_of_journaled_frames_stops_the_node_whoever_has_asked_for_it() {
    let (mut cluster, groups) = partitions(100, 2, FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    cluster.node(2).disk.inject(Fault::new(DiskCall::Sync).path_contains(".log").lying());
    assert_eq!(cluster.node(2).stop_reason(), None);
    assert!(cluster.group(2, groups[0]).replica.log.sync().is_err());
    assert!(cluster.node(2).stop_reason().unwrap().contains("could not sync a segment"));
}

#[test]
fn log_of_a_failed_open_is_closed_before_the_next_attempt() {
    let (mut cluster, groups) = partitions(96, 2, FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    cluster.crash(2, Some(CrashMode::KeepNone));
    let (id, disk) = (groups[0], cluster.node(2).disk.clone());
    for call in [DiskCall::Stat, DiskCall::Open] {
        disk.inject(Fault::new(call).path_contains("snapshot"));
    }
    cluster.start(2);
    disk.clear_faults();
    assert!(cluster.node(2).refusal(id).is_some());
    let plan = lock(&cluster.node(2).plans)[&id].clone();
    let spec = cluster.node(2).spec(id, &plan);
    let log = cluster.call(2, |host| async move {
        Arc::clone(&host.open_group(spec).await.unwrap().replica.log)
    });
    assert_eq!((log.end_offset(), log.unsynced_bytes()), (Offset::new(1), 0));
}

#[test]
fn replica_whose_truncation_waits_for_room_can_be_removed() {
    let (mut cluster, groups) = partitions(97, 2, FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    let (id, disk) = (groups[0], cluster.node(1).disk.clone());
    cluster.cut(1, &[2, 3]);
    cluster.start_writing(1, id, 1);
    cluster.until("the entry is in the journal", |cluster| {
        let log = &cluster.group(1, id).replica.log;
        log.end_offset() == Offset::new(2) && log.durable_index() == log.end_index().prev()
    });
    // From here on, only the truncation writes to the segment.
    cluster.node(1).host().unwrap().set_disk_room(DiskRoom::Exhausted);
    let (hits, path) = (disk.faults_hit(), format!("{id}-"));
    let full = Fault::new(DiskCall::Write).error(std::io::ErrorKind::StorageFull).times(u64::MAX);
    disk.inject(full.path_contains(&path));
    cluster.leader_but(id, 1);
    cluster.heal(1, &[2, 3]);
    cluster.until("the truncation finds no room", |_| disk.faults_hit() > hits);
    let replica = cluster.group(1, id).replica();
    cluster.call(1, move |host| async move { host.remove_replica(id, replica).await.unwrap() });
    assert_eq!(cluster.node(1).stop_reason(), None);
}

#[test]
fn replica_whose_append_waits_for_room_can_be_removed() {
    let (mut cluster, groups) = partitions(100, 1, FeatureLevel::SIX);
    let (id, disk) = (groups[0], cluster.node(2).disk.clone());
    let (hits, path) = (disk.faults_hit(), format!("{id}-"));
    let full = Fault::new(DiskCall::Write).error(std::io::ErrorKind::StorageFull).times(u64::MAX);
    disk.inject(full.path_contains(&path));
    cluster.start_writing(1, id, 1);
    cluster.until("the sync finds no room", |_| disk.faults_hit() > hits);
    let replica = cluster.group(2, id).replica();
    cluster.call(2, move |host| async move { host.remove_replica(id, replica).await.unwrap() });
    cluster.pass(2 * limits::NO_ROOM_WAIT);
    assert_eq!(cluster.node(2).stop_reason(), None);
}

#[test]
fn failed_sync_of_a_closing_replica_stops_the_node() {
    let (mut cluster, groups) = partitions(101, 1, FeatureLevel::SIX);
    write_to_all(&mut cluster, &groups);
    let id = groups[0];
    let failing = Fault::new(DiskCall::Sync).times(u64::MAX).path_contains(&format!("{id}-"));
    cluster.node(2).disk.inject(failing);
    cluster.call(2, move |host| async move { host.close_group(id).await });
    assert!(cluster.node(2).stop_reason().is_some());
}

#[test]
fn elections_on_an_exhausted_disk_move_no_frames_to_or_from_the_journal() {
    let (mut cluster, groups) = partitions(98, 2, FeatureLevel::SEVEN);
    write_to_all(&mut cluster, &groups);
    cluster.node(2).host().unwrap().set_disk_room(DiskRoom::Exhausted);
    cluster.pass(3 * limits::JOURNAL_AGE);
    cluster.node(3).host().unwrap().set_disk_room(DiskRoom::Exhausted);
    assert_eq!([2, 3].map(|node| unsynced_logs(&cluster, &groups, node)), [2, 0]);
    [2, 3].iter().for_each(|node| cluster.node(*node).disk.set_trace(true));
    cluster.crash(1, None);
    groups.iter().for_each(|id| cluster.settle(*id, &[2, 3]));
    let writes = |node| {
        let calls = cluster.node(node).disk.take_trace();
        let is_written = |file| calls.iter().any(|it| it.starts_with("Write") && it.contains(file));
        [".log", "/journal "].map(is_written)
    };
    assert_eq!([2, 3].map(writes), [[false, true], [true, false]]);
    cluster.node(2).host().unwrap().set_disk_room(DiskRoom::Short);
    cluster.until("the logs are synced", |cluster| unsynced_logs(cluster, &groups, 2) == 0);
}

#[test]
fn journal_of_another_node_is_refused_and_one_without_partitions_is_dropped() {
    let (mut cluster, groups) = partitions(99, 1, FeatureLevel::SEVEN);
    let replica = cluster.group(2, groups[0]).replica();
    let foreign = cluster.node(3).disk.durable(Path::new(JOURNAL)).unwrap();
    cluster
        .call(2, move |host| async move { host.remove_replica(groups[0], replica).await.unwrap() });
    lock(&cluster.node(2).plans).clear();
    let local = *cluster.node(2).host().unwrap().identity();
    cluster.crash(2, None);
    let disk = cluster.node(2).disk.clone();
    assert!(read_journal(&disk, Path::new(DIR)).is_ok());
    disk.replace(Path::new(JOURNAL), &foreign).unwrap();
    let error = read_journal(&disk, Path::new(DIR)).unwrap_err().to_string();
    assert!(error.contains("is that of node 3"), "{error}");
    let env = Env::sim(1, &disk, Arc::new(SimClock::new(Timestamp::MIN)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let opened =
        runtime.block_on(async { RaftHost::open(&env, Path::new(DIR), local, FailStop::new()) });
    assert!(opened.is_err() && has_journal(&cluster, 2), "the other node may need it");
    disk.replace(Path::new(JOURNAL), b"damaged").unwrap();
    cluster.start(2);
    assert!(!has_journal(&cluster, 2) && read_journal(&disk, Path::new(DIR)).is_ok());
}
