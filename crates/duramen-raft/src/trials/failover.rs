//! The loss of a node or a replica causes the elections that are needed, and no other work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_log::LogOptions;
use duramen_types::{NodeId, PartitionId, Term, TopicId, TopicPartition};

use super::cluster::{Cluster, PARTITION, hold_syncs};
use super::node::replica;
use crate::liveness::Mark;
use crate::{GroupId, RaftHost, limits};

const NODES: [u64; 3] = [1, 2, 3];

/// Creates groups whose first leader is `leader(number)`, and waits until they hibernate.
fn many(seed: u64, count: u32, leader: impl Fn(u32) -> u64) -> (Cluster, Vec<GroupId>) {
    let mut cluster = Cluster::new(seed, 3);
    let topic = TopicId::from_bytes([8; 16]);
    let id =
        |number| GroupId::Partition(TopicPartition { topic, partition: PartitionId::new(number) });
    for number in 0..count {
        let mut nodes = NODES;
        nodes.sort_by_key(|node| *node != leader(number));
        cluster.form(id(number), &nodes);
    }
    let groups: Vec<_> = (0..count).map(id).collect();
    until_asleep(&mut cluster, &groups, &NODES);
    (cluster, groups)
}

fn until_asleep(cluster: &mut Cluster, groups: &[GroupId], nodes: &[u64]) {
    cluster.until("all hibernate", |cluster| {
        nodes.iter().all(|node| groups.iter().all(|id| cluster.group(*node, *id).hibernates()))
    });
}

fn terms(cluster: &Cluster, groups: &[GroupId], node: u64) -> BTreeMap<GroupId, Term> {
    groups.iter().map(|id| (*id, cluster.group(node, *id).status().term)).collect()
}

fn requests(cluster: &Cluster, groups: &[GroupId], nodes: &[u64]) -> u64 {
    let of_node = |node: &u64| -> u64 {
        groups.iter().map(|id| cluster.group(*node, *id).requests_sent()).sum()
    };
    nodes.iter().map(of_node).sum()
}

#[test]
fn lost_node_costs_one_election_for_each_group_that_it_led_and_then_nothing() {
    for is_frozen in [false, true] {
        let (mut cluster, groups) = many(81, 30, |number| u64::from(number % 3) + 1);
        let (lost, kept): (Vec<_>, Vec<_>) =
            groups.iter().copied().partition(|id| cluster.try_leader(*id) == Some(3));
        let (before, sent) = (terms(&cluster, &groups, 1), requests(&cluster, &kept, &[1, 2]));
        if is_frozen {
            cluster.cut(3, &[1, 2])
        } else {
            cluster.crash(3, None)
        }
        let leaders: Vec<_> = lost.iter().map(|id| cluster.leader_but(*id, 3)).collect();
        assert!(leaders.contains(&1) && leaders.contains(&2), "{leaders:?}");
        until_asleep(&mut cluster, &groups, &[1, 2]);
        for (id, term) in terms(&cluster, &groups, 1) {
            assert_eq!(term.get() - before[&id].get(), u64::from(lost.contains(&id)), "{id}");
        }
        // The links to a frozen node end meanwhile.
        cluster.pass(Duration::from_secs(8));
        assert_eq!(requests(&cluster, &kept, &[1, 2]), sent, "frozen: {is_frozen}");
        let sent = requests(&cluster, &groups, &[1, 2]);
        cluster.pass(Duration::from_secs(10));
        assert_eq!(requests(&cluster, &groups, &[1, 2]), sent, "frozen: {is_frozen}");

        let after = terms(&cluster, &groups, 1);
        if is_frozen {
            cluster.heal(3, &[1, 2])
        } else {
            cluster.start(3)
        }
        groups.iter().for_each(|id| cluster.settle(*id, &NODES));
        until_asleep(&mut cluster, &groups, &NODES);
        assert_eq!(terms(&cluster, &groups, 3), after, "its return disturbs no leader");
    }
}

#[test]
fn elections_are_limited_and_a_partition_in_use_comes_first() {
    let count = u32::try_from(3 * limits::ELECTIONS_RUNNING_MAX).unwrap();
    let (mut cluster, groups) = many(82, count, |_| 3);
    // Its id is the last one.
    cluster.form(PARTITION, &[3, 1, 2]);
    cluster.write(1);
    cluster.settle(PARTITION, &NODES);
    let before = terms(&cluster, &groups, 1);
    let held = [1, 2].map(|node| hold_syncs(&mut cluster, node));
    cluster.crash(3, None);
    let has_leader =
        |cluster: &Cluster, id| [1, 2].iter().any(|it| cluster.group(*it, id).status().is_leader);
    // No election ends, because no new leader can commit its first entry.
    cluster.pass(limits::ELECTION_TIMEOUT_MAX);
    assert!(has_leader(&cluster, PARTITION));
    let elected = groups.iter().filter(|id| has_leader(&cluster, **id)).count();
    assert!((1..2 * limits::ELECTIONS_RUNNING_MAX).contains(&elected), "{elected}");
    drop(held);
    for id in &groups {
        cluster.leader(*id);
    }
    let after = terms(&cluster, &groups, 1);
    let elections: u64 = groups.iter().map(|id| after[id].get() - before[id].get()).sum();
    assert!(elections * 10 <= u64::from(count) * 12, "{elections} elections");
}

#[test]
#[ignore = "long"]
fn partition_that_a_client_asks_for_passes_the_idle_ones() {
    let count = u32::try_from(6 * limits::ELECTIONS_RUNNING_MAX).unwrap();
    let (mut cluster, groups) = many(89, count, |_| 3);
    let _held = [1, 2].map(|node| hold_syncs(&mut cluster, node));
    cluster.crash(3, None);
    let has_leader =
        |cluster: &Cluster, id| [1, 2].iter().any(|it| cluster.group(*it, id).status().is_leader);
    // No election ends, so each round takes a timeout.
    cluster.pass(limits::ELECTION_TIMEOUT_MAX);
    let last = *groups.iter().rfind(|id| !has_leader(&cluster, **id)).unwrap();
    cluster.group(1, last).hurry_election();
    cluster.pass(limits::ELECTION_TIMEOUT_MIN);
    assert!(has_leader(&cluster, last));
    assert!(groups.iter().any(|id| !has_leader(&cluster, *id)));
}

#[test]
fn records_in_quick_succession_cost_one_request_to_each_follower() {
    let (mut cluster, leader, followers) = idle_group(90);
    cluster.write(1);
    let before = requests(&cluster, &[PARTITION], &[leader]);
    for _ in 0..20 {
        cluster.write(1);
        cluster.pass(4 * limits::COMMIT_HOLD);
    }
    assert_eq!(requests(&cluster, &[PARTITION], &[leader]) - before, 2 * 20);
    cluster.pass(limits::RECORDS_COMMIT_HOLD);
    let end = |node| cluster.group(node, PARTITION).progress().borrow().high_watermark;
    assert_eq!([end(followers[0]), end(followers[1])], [end(leader); 2]);
}

#[test]
fn rare_records_on_a_crowded_node_cost_no_requests_for_their_commits() {
    // Beats renew the lease. The second request is the commit.
    assert_eq!(requests_for_a_rare_record(8), 2.0);
    assert_eq!(requests_for_a_rare_record(64), 1.0);
}

/// Writes to each group once a second. Returns the requests to one follower for one record.
fn requests_for_a_rare_record(count: u32) -> f64 {
    let (mut cluster, groups) = many(92, count, |_| 1);
    let write_to_all = |cluster: &mut Cluster| {
        let writes: Vec<_> = groups.iter().map(|id| cluster.start_writing(1, *id, 1).1).collect();
        for pending in writes {
            cluster.wait(pending).remove(0).unwrap();
        }
        cluster.pass(Duration::from_secs(1));
    };
    write_to_all(&mut cluster);
    let before = requests(&cluster, &groups, &[1]);
    (0..4).for_each(|_| write_to_all(&mut cluster));
    let sent = u32::try_from(requests(&cluster, &groups, &[1]) - before).unwrap();
    until_asleep(&mut cluster, &groups, &NODES);
    for (id, node) in groups.iter().flat_map(|id| NODES.map(|node| (*id, node))) {
        assert_eq!(cluster.group(node, id).progress().borrow().high_watermark.get(), 5);
    }
    f64::from(sent) / f64::from(2 * 4 * count)
}

fn idle_group(seed: u64) -> (Cluster, u64, Vec<u64>) {
    let mut cluster = Cluster::of_three(seed);
    cluster.write(3);
    until_asleep(&mut cluster, &[PARTITION], &NODES);
    let (leader, followers) = (cluster.leader(PARTITION), cluster.followers(PARTITION));
    (cluster, leader, followers)
}

#[test]
fn leader_that_stops_on_a_healthy_node_is_replaced() {
    let (mut cluster, leader, _) = idle_group(83);
    cluster.call(leader, |host| async move {
        host.group(PARTITION).unwrap().raft().shutdown().await.unwrap();
    });
    cluster.leader_but(PARTITION, leader);
    cluster.write(3);
}

#[test]
fn group_gets_a_leader_although_its_first_candidate_has_stopped() {
    for stopped in 0..2 {
        let mut cluster = Cluster::new(84, 5);
        cluster.form(PARTITION, &[1, 2, 3, 4, 5]);
        until_asleep(&mut cluster, &[PARTITION], &[1, 2, 3, 4, 5]);
        // In the first term, one of these two comes first.
        cluster.call(5 - stopped, |host| async move { host.close_group(PARTITION).await });
        cluster.crash(1, None);
        cluster.leader_but(PARTITION, 1);
        cluster.write(3);
    }
}

#[test]
fn leader_whose_links_work_in_one_direction_is_replaced() {
    for is_deaf in [false, true] {
        let (mut cluster, leader, followers) = idle_group(85);
        if is_deaf {
            cluster.deafen(leader, &followers)
        } else {
            cluster.mute(leader, &followers)
        }
        cluster.leader_but(PARTITION, leader);
        cluster.write(3);
    }
}

#[test]
fn leader_that_is_stuck_on_its_disk_is_replaced_although_its_node_beats() {
    for is_closed in [false, true] {
        let (mut cluster, leader, _) = idle_group(86);
        let log = Arc::clone(&cluster.group(leader, PARTITION).replica.log);
        log.set_options(LogOptions { inflight_bytes_max: 1_024, ..log.options() });
        let _held = hold_syncs(&mut cluster, leader);
        let _writing = cluster.start_writing(leader, PARTITION, 20);
        cluster.pass(Duration::from_millis(50));
        if is_closed {
            cluster.spawn(leader, |host| async move { host.close_group(PARTITION).await });
        }
        cluster.leader_but(PARTITION, leader);
    }
}

#[test]
fn leader_whose_disk_hangs_is_replaced_although_all_its_entries_are_committed() {
    let (mut cluster, leader, followers) = idle_group(93);
    let group = cluster.group(leader, PARTITION);
    let log = &group.replica.log;
    log.set_options(LogOptions { inflight_bytes_max: 2_048, ..log.options() });
    let _held = hold_syncs(&mut cluster, leader);
    // From here on, its broker proposes no more records.
    while !group.is_disk_behind() {
        cluster.write(1);
    }
    drop(group);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.leader(PARTITION), leader, "a slow sync costs no election");
    cluster.crash(followers[0], None);
    cluster.pass(2 * limits::LEADER_DISK_PATIENCE);
    let lease = |host: Arc<RaftHost>| async move { host.group(PARTITION).unwrap().read_lease() };
    assert!(cluster.call(leader, lease).is_some(), "nobody can replace it, so it serves reads");
    cluster.start(followers[0]);
    cluster.leader_but(PARTITION, leader);
    cluster.write(3);
}

#[test]
fn late_answers_do_not_extend_the_read_lease() {
    let (mut cluster, leader, followers) = idle_group(94);
    cluster.write(1);
    let held: Vec<_> = followers.iter().map(|node| hold_syncs(&mut cluster, *node)).collect();
    let _writing = cluster.start_writing(leader, PARTITION, 1);
    cluster.pass(Duration::from_millis(20));
    cluster.mute(leader, &followers);
    let last_heard = cluster.elapsed();
    cluster.pass(Duration::from_millis(200));
    // The first answer commits the entry. Nobody receives the request that says so.
    for syncs in held {
        drop(syncs);
        cluster.pass(Duration::from_millis(20));
    }
    let _unanswered = cluster.start_writing(leader, PARTITION, 1);
    cluster.pass(last_heard + limits::LEADER_LEASE - cluster.elapsed());
    let led_ago = |host: Arc<RaftHost>| async move { host.group(PARTITION).unwrap().led_ago() };
    assert!(cluster.call(leader, led_ago).unwrap() >= limits::LEADER_LEASE);
    let lease = |host: Arc<RaftHost>| async move { host.group(PARTITION).unwrap().read_lease() };
    assert_eq!(cluster.call(leader, lease), None);
}

#[test]
fn node_stays_frozen_when_its_link_ends_and_until_it_answers() {
    let (mut cluster, leader, followers) = idle_group(96);
    let host = cluster.node(leader).host().unwrap();
    let frozen = NodeId::new(followers[0]);
    let others = [leader, followers[1]];
    cluster.cut(followers[0], &others);
    cluster.pass(Duration::from_secs(3));
    let mut links_seen = BTreeSet::new();
    for _ in 0..100 {
        let host = host.clone();
        let states = move |_| async move { (host.is_node_up(frozen), host.is_node_frozen(frozen)) };
        let (is_up, is_frozen) = cluster.call(leader, states);
        assert!(is_frozen, "link is up: {is_up}");
        links_seen.insert(is_up);
        cluster.pass(Duration::from_millis(100));
    }
    assert_eq!(links_seen, [true, false].into());

    // A call without a link fails by itself, and then tells whether it was sent.
    let waiting = host.clone();
    let wait = move |_| async move {
        tokio::time::timeout(Duration::from_secs(1), waiting.until_frozen(frozen)).await
    };
    cluster.call(leader, wait).unwrap_err();

    cluster.heal(followers[0], &others);
    cluster.pass(Duration::from_secs(5));
    assert!(!cluster.call(leader, move |_| async move { host.is_node_frozen(frozen) }));
}

#[test]
fn replica_does_not_campaign_while_the_other_nodes_are_frozen() {
    let (mut cluster, leader, followers) = idle_group(95);
    let (node, others) = (followers[0], [leader, followers[1]]);
    cluster.cut(node, &others);
    cluster.pass(Duration::from_millis(1_200));
    let group = cluster.group(node, PARTITION);
    assert!(cluster.call(node, move |_| async move { group.candidacy() }).is_none());
    cluster.crash(leader, None);
    cluster.heal(node, &others);
    cluster.leader_but(PARTITION, leader);
}

#[test]
fn follower_that_is_stuck_on_its_disk_is_silent_although_its_node_answers_beats() {
    let (mut cluster, leader, followers) = idle_group(87);
    let _held = hold_syncs(&mut cluster, followers[0]);
    cluster.write(1);
    cluster.pass(Duration::from_secs(5));
    let lags =
        cluster.call(leader, |host| async move { host.group(PARTITION).unwrap().replication() });
    let silent_for = |node| lags.as_ref().unwrap()[&replica(node, 1)].silent_for.unwrap();
    assert!(silent_for(followers[0]) > Duration::from_secs(4));
    assert!(silent_for(followers[1]) < limits::LEADER_LEASE);
}

#[test]
fn every_group_gets_the_heartbeats_that_it_needs() {
    let (mut cluster, groups) = many(88, 200, |_| 1);
    // The groups now ask in vain for a cover on that node.
    for id in groups.clone() {
        cluster.spawn(3, move |host| async move { host.close_group(id).await });
    }
    cluster.pass(Duration::from_secs(1));
    let sent = |cluster: &Cluster| -> Vec<_> {
        groups.iter().map(|id| cluster.group(1, *id).requests_sent()).collect()
    };
    // Idle groups take turns. Those in use all send in the same tick.
    for (mark, ticks) in [(Mark::Check, 20), (Mark::Used, 8)] {
        let before = sent(&cluster);
        groups.iter().for_each(|id| cluster.group(1, *id).replica.liveness.attention.mark(mark));
        cluster.pass(ticks * limits::TICK);
        assert!(sent(&cluster).iter().zip(before).all(|(now, before)| *now > before), "{mark:?}");
    }
}
