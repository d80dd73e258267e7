//! Groups with a state machine, like the metadata group: snapshots of the whole state, and trims.

use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::{CrashMode, DiskCall, Fault};
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset, Timestamp};

use super::cluster::{Cluster, PARTITION};
use super::content::value;
use super::node::replica;
use crate::limits;
use crate::network::receiver::answer;
use crate::types::{LogId, SnapshotFile, StoredMembership};
use crate::wire::{self, WireError};
use crate::{GroupId, Proposal, ProposeError};

const GROUP: GroupId = GroupId::Metadata;

fn write(cluster: &mut Cluster, count: u64) {
    let leader = cluster.leader(GROUP);
    let (_, pending) = cluster.start_writing(leader, GROUP, count);
    for outcome in cluster.wait(pending) {
        let applied = outcome.unwrap();
        assert_eq!(applied.outcome, applied.index.get().to_string(), "wrong outcome");
    }
}

/// Waits until the nodes are equal, and checks that their state contains exactly what was written.
fn check(cluster: &mut Cluster, nodes: &[u64], written: u64) {
    cluster.settle(GROUP, nodes);
    let expected: Vec<Bytes> = (0..written).map(|number| value(number).into()).collect();
    for node in nodes {
        let book = lock(&cluster.node(*node).book).clone();
        assert!(*lock(&book) == expected, "{} lines on node {node}", lock(&book).len());
        assert_eq!(cluster.node(*node).stop_reason(), None);
    }
}

/// Makes a node write a snapshot, and waits until its log is trimmed.
fn snapshot(cluster: &mut Cluster, node: u64) -> LogIndex {
    let before = cluster.log_start(node, GROUP);
    cluster.call(node, |host| async move {
        host.group(GROUP).unwrap().raft().trigger().snapshot().await.unwrap();
    });
    cluster.until("the log is trimmed", |cluster| cluster.log_start(node, GROUP) > before);
    cluster.log_start(node, GROUP)
}

/// Makes a node write a snapshot of all applied entries, and drops these entries from its log.
fn snapshot_all(cluster: &mut Cluster, node: u64) {
    let applied = cluster.group(node, GROUP).log_tip().0;
    let term = cluster.group(node, GROUP).status().term;
    cluster.call(node, move |host| async move {
        let group = host.group(GROUP).unwrap();
        group.raft().trigger().snapshot().await.unwrap();
        let last = LogId::new_term_index(term.get(), applied.get());
        group.raft().wait(None).snapshot(last, "the snapshot exists").await.unwrap();
        group.raft().trigger().purge_log(applied.get()).await.unwrap();
    });
    cluster.until_starts_at(node, GROUP, applied.next());
}

#[test]
fn new_learner_gets_the_whole_state() {
    let written = limits::ENTRIES_KEPT_BEHIND_SNAPSHOT + 300;
    let mut cluster = Cluster::new(81, 4);
    cluster.form(GROUP, &[1, 2, 3]);
    write(&mut cluster, written);
    check(&mut cluster, &[1, 2, 3], written);
    let leader = cluster.leader(GROUP);
    let start = snapshot(&mut cluster, leader);
    assert!(start > LogIndex::new(200));
    cluster.place(GROUP, 4, 1);
    cluster.call(leader, |host| async move {
        host.group(GROUP).unwrap().add_learner(replica(4, 1)).await.unwrap();
    });
    check(&mut cluster, &[1, 2, 3, 4], written);
    assert!(cluster.log_start(4, GROUP) > start, "it started with the snapshot");
    write(&mut cluster, 20);
    check(&mut cluster, &[1, 2, 3, 4], written + 20);
}

#[test]
fn state_survives_restarts_with_and_without_a_snapshot() {
    let written = limits::ENTRIES_KEPT_BEHIND_SNAPSHOT + 200;
    let mut cluster = Cluster::new(82, 3);
    cluster.form(GROUP, &[1, 2, 3]);
    write(&mut cluster, 50);
    for node in 1..=3 {
        cluster.crash(node, Some(CrashMode::KeepNone));
    }
    for node in 1..=3 {
        cluster.start(node);
    }
    check(&mut cluster, &[1, 2, 3], 50);
    write(&mut cluster, written - 50);
    check(&mut cluster, &[1, 2, 3], written);
    for node in 1..=3 {
        snapshot(&mut cluster, node);
    }
    write(&mut cluster, 30);
    check(&mut cluster, &[1, 2, 3], written + 30);
    for (node, mode) in [(1, Some(CrashMode::KeepNone)), (2, None), (3, None)] {
        if node == 3 {
            cluster.stop(node);
        } else {
            cluster.crash(node, mode);
        }
        cluster.start(node);
        check(&mut cluster, &[1, 2, 3], written + 30);
    }
    for node in 1..=3 {
        cluster.crash(node, Some(CrashMode::KeepRandom));
    }
    for node in 1..=3 {
        cluster.start(node);
    }
    write(&mut cluster, 10);
    check(&mut cluster, &[1, 2, 3], written + 40);
}

#[test]
fn restarted_follower_recognizes_a_leader_that_has_not_changed() {
    for (seed, id) in [(88, GROUP), (89, PARTITION)] {
        let mut cluster = Cluster::new(seed, 3);
        cluster.form(id, &[1, 2, 3]);
        let leader = cluster.leader(id);
        let (_, pending) = cluster.start_writing(leader, id, 20);
        assert!(cluster.wait(pending).iter().all(Result::is_ok));
        cluster.settle(id, &[1, 2, 3]);
        let follower = cluster.followers(id)[0];
        if id == GROUP {
            snapshot_all(&mut cluster, follower);
        }
        // It starts from a snapshot or checkpoint, and applies none of the leader's entries again.
        cluster.stop(follower);
        cluster.start(follower);
        cluster.until("the follower recognizes the leader", |cluster| {
            cluster.try_group(follower, id).is_some_and(|group| group.has_serving_leader())
        });
        assert_eq!(cluster.leader(id), leader);
    }
}

#[test]
fn a_follower_that_lags_behind_the_snapshot_gets_the_whole_state() {
    let written = limits::ENTRIES_KEPT_BEHIND_SNAPSHOT + 400;
    let mut cluster = Cluster::new(83, 3);
    cluster.form(GROUP, &[1, 2, 3]);
    write(&mut cluster, 100);
    check(&mut cluster, &[1, 2, 3], 100);
    let lagging = cluster.followers(GROUP)[0];
    cluster.crash(lagging, None);
    write(&mut cluster, written - 100);
    let leader = cluster.leader(GROUP);
    assert!(snapshot(&mut cluster, leader) > LogIndex::new(110));
    cluster.start(lagging);
    check(&mut cluster, &[1, 2, 3], written);
    // Restart right after the installation: old files must not get in the way.
    cluster.crash(lagging, Some(CrashMode::KeepNone));
    cluster.start(lagging);
    write(&mut cluster, 10);
    check(&mut cluster, &[1, 2, 3], written + 10);
}

#[test]
fn state_is_complete_after_a_power_cut_during_the_installation_of_a_snapshot() {
    for (turn, mode) in CrashMode::ALL.into_iter().enumerate() {
        let mut points = (1 + turn as u64..200).step_by(5);
        let ended = points.find(|point| !is_cut_while_installing(*point, mode)).unwrap();
        assert!(ended > 10, "too few points were tested");
    }
}

/// Tests one point. Returns whether the power was cut before the end.
fn is_cut_while_installing(point: u64, mode: CrashMode) -> bool {
    let mut cluster = Cluster::new(200 + point, 3);
    cluster.form(GROUP, &[1, 2, 3]);
    write(&mut cluster, 10);
    cluster.settle(GROUP, &[1, 2, 3]);
    let lagging = cluster.followers(GROUP)[0];
    cluster.crash(lagging, None);
    write(&mut cluster, 30);
    let leader = cluster.leader(GROUP);
    snapshot_all(&mut cluster, leader);
    write(&mut cluster, 10);
    cluster.node(lagging).disk.crash_after(point, mode);
    cluster.start_or_fail(lagging);
    let tip = cluster.group(leader, GROUP).log_tip();
    cluster.until("the end or a power cut", |cluster| {
        cluster.node(lagging).disk.is_down()
            || cluster.try_group(lagging, GROUP).is_some_and(|group| group.log_tip() == tip)
    });
    let cut = cluster.node(lagging).disk.is_down();
    cluster.node(lagging).disk.cancel_crash();
    cluster.crash(lagging, None);
    cluster.start(lagging);
    assert_eq!(cluster.node(lagging).refusal(GROUP), None, "point {point}, {mode:?}");
    check(&mut cluster, &[1, 2, 3], 50);
    cut
}

/// Proposes a command of a given size through the leader.
fn write_large(cluster: &mut Cluster, fill: u8, bytes: usize) -> Result<(), ProposeError> {
    let leader = cluster.leader(GROUP);
    let term = cluster.group(leader, GROUP).status().term;
    let proposal = Proposal::Command(vec![fill; bytes].into());
    cluster.call(leader, move |host| async move {
        host.group(GROUP).unwrap().propose(proposal, term).await?.outcome().await.map(drop)
    })
}

/// Checks that the nodes are equal and have exactly these commands.
fn check_large(cluster: &mut Cluster, nodes: &[u64], fills: &[u8], bytes: usize) {
    cluster.settle(GROUP, nodes);
    for node in nodes {
        let book = lock(&cluster.node(*node).book).clone();
        let book = lock(&book);
        assert_eq!(book.iter().map(|line| line[0]).collect::<Vec<_>>(), fills, "node {node}");
        assert!(book.iter().all(|line| line.len() == bytes && line.iter().all(|b| *b == line[0])));
    }
}

#[test]
#[ignore = "long"]
fn state_larger_than_a_message_survives_restarts_and_reaches_a_new_replica() {
    const BYTES: usize = 11 << 20;
    let fills = *b"abcdefg";
    assert!(fills.len() * BYTES > duramen_net::limits::MESSAGE_BYTES_MAX);
    let mut cluster = Cluster::new(84, 4);
    cluster.form(GROUP, &[1, 2, 3]);
    for fill in fills {
        write_large(&mut cluster, fill, BYTES).unwrap();
    }
    cluster.settle(GROUP, &[1, 2, 3]);
    for node in 1..=3 {
        snapshot_all(&mut cluster, node);
    }
    for node in 1..=3 {
        cluster.crash(node, Some(CrashMode::KeepNone));
        cluster.start(node);
        assert_eq!(cluster.node(node).refusal(GROUP), None);
    }
    check_large(&mut cluster, &[1, 2, 3], &fills, BYTES);
    cluster.place(GROUP, 4, 1);
    let leader = cluster.leader(GROUP);
    cluster.call(leader, |host| async move {
        host.group(GROUP).unwrap().add_learner(replica(4, 1)).await.unwrap();
    });
    check_large(&mut cluster, &[1, 2, 3, 4], &fills, BYTES);
    assert!(cluster.log_start(4, GROUP) > LogIndex::new(fills.len() as u64), "no snapshot");
}

#[test]
fn large_state_is_read_once_a_minute_while_a_follower_is_away() {
    const BYTES: usize = 2 << 20;
    let mut cluster = Cluster::new(90, 3);
    cluster.form(GROUP, &[1, 2, 3]);
    cluster.settle(GROUP, &[1, 2, 3]);
    let away = cluster.followers(GROUP)[0];
    cluster.crash(away, None);
    for fills in [b"a".as_slice(), b"ab"] {
        write_large(&mut cluster, fills[fills.len() - 1], BYTES).unwrap();
        let leader = cluster.leader(GROUP);
        cluster.node(leader).disk.set_trace(true);
        snapshot_all(&mut cluster, leader);
        cluster.pass(Duration::from_secs(20));
        let calls = cluster.node(leader).disk.take_trace();
        let opened = |call: &&String| call.starts_with("Open") && call.contains("/snapshot ");
        assert_eq!(calls.iter().filter(opened).count(), 1, "{fills:?}");
        cluster.pass(limits::SNAPSHOT_VERIFY_INTERVAL);
        let calls = cluster.node(leader).disk.take_trace();
        assert_eq!(calls.iter().filter(opened).count(), 1, "{fills:?}");
    }
    cluster.start(away);
    check_large(&mut cluster, &[1, 2, 3], b"ab", BYTES);
}

#[test]
fn entry_too_large_for_followers_is_rejected_before_the_append() {
    let mut cluster = Cluster::new(85, 3);
    cluster.form(GROUP, &[1, 2, 3]);
    let bytes_max = limits::ENTRY_BYTES_MAX;
    let refused = write_large(&mut cluster, b'a', bytes_max + 1);
    assert_eq!(refused, Err(ProposeError::TooLarge { bytes: bytes_max + 1, bytes_max }));
    write_large(&mut cluster, b'b', bytes_max).unwrap();
    check_large(&mut cluster, &[1, 2, 3], b"b", bytes_max);
}

#[test]
fn unreadable_snapshot_is_rejected_and_the_group_continues() {
    for (seed, id) in [(86, GROUP), (87, PARTITION)] {
        let mut cluster = Cluster::new(seed, 3);
        cluster.form(id, &[1, 2, 3]);
        let leader = cluster.leader(id);
        let follower = cluster.followers(id)[0];
        cluster.settle(id, &[1, 2, 3]);
        let vote = cluster.group(leader, id).vote();
        let tip = cluster.group(leader, id).log_tip().0.get();
        let last = LogId::new_term_index(vote.leader_id.term, tip + 10);
        let snapshot = SnapshotFile {
            last_log_id: Some(last),
            membership: StoredMembership::default(),
            next_offset: Offset::ZERO,
            chain: 7,
            append_time: Timestamp::EPOCH,
            state: Bytes::from_static(&[0xff; 9]),
            keeps_records: false,
        };
        let earlier = LogId::new_term_index(vote.leader_id.term, tip + 9);
        let other =
            SnapshotFile { last_log_id: Some(earlier), state: Bytes::new(), ..snapshot.clone() };
        let half = snapshot.encode().slice(..10);
        for data in [Bytes::from_static(b"no snapshot"), half, snapshot.encode(), other.encode()] {
            let call = pb::SnapshotCall {
                vote: Some(wire::vote_to_wire(&vote)),
                last_log_id: Some(wire::log_id_to_wire(last)),
                membership: Some(wire::membership_to_wire(&snapshot.membership)),
                data,
                sent: None,
            };
            let answer = cluster.call(follower, move |host| async move {
                let group = host.group(id).unwrap();
                answer(&group, Some(pb::raft_call::Call::Snapshot(call))).await
            });
            let refused = WireError::Invalid { part: "snapshot" }.to_string();
            assert_eq!(answer, Err(refused));
        }
        let (_, pending) = cluster.start_writing(leader, id, 5);
        assert!(cluster.wait(pending).iter().all(Result::is_ok));
        cluster.settle(id, &[1, 2, 3]);
        assert!(!cluster.group(follower, id).status().stopped);
    }
}

#[test]
fn command_that_stops_the_node_does_not_count_as_applied() {
    let mut cluster = Cluster::new(95, 3);
    cluster.form(GROUP, &[1, 2, 3]);
    cluster.settle(GROUP, &[1, 2, 3]);
    let node = cluster.followers(GROUP)[0];
    let group = cluster.group(node, GROUP);
    let (before, applied_end) = (group.log_end(), || group.progress().borrow().applied_end);
    group.replica.fail_stop.fail("the next command is unknown".to_owned());
    write(&mut cluster, 1);
    cluster.until("the command has arrived", |_| group.status().stopped || applied_end() > before);
    assert_eq!(applied_end(), before);
}

#[test]
fn snapshot_that_waits_for_room_is_not_written_after_the_close() {
    let mut cluster = Cluster::new(96, 1);
    cluster.form(GROUP, &[1]);
    write(&mut cluster, 5);
    let full = Fault::new(DiskCall::Write).error(std::io::ErrorKind::StorageFull);
    cluster.node(1).disk.inject(full.path_contains("snapshot"));
    let group = cluster.group(1, GROUP);
    cluster.call(1, |_| async move { group.trigger_snapshot().await.unwrap() });
    cluster.until("the snapshot waits", |cluster| cluster.node(1).disk.faults_hit() > 0);
    cluster.call(1, |host| async move { host.close_group(GROUP).await });
    let before = cluster.node(1).disk.mutations();
    cluster.pass(3 * limits::NO_ROOM_WAIT);
    assert_eq!(cluster.node(1).disk.mutations(), before);
}
