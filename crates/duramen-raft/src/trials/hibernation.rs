//! Idle groups send no heartbeats, keep their leader, elect another one if it fails, and accept
//! writes at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_proto::internal::{self as pb, raft_call, raft_reply};
use duramen_types::{FeatureLevel, ReplicaId, Term};
use openraft::raft::VoteRequest;
use openraft::vote::leader_id_std::LeaderId;

use super::cluster::{Cluster, PARTITION, hold_syncs};
use super::node::{address, replica};
use crate::liveness::BeatReceiver;
use crate::network::receiver::answer;
use crate::registry::RaftGroups;
use crate::types::{LogId, Vote};
use crate::{limits, wire};

const NODES: [u64; 3] = [1, 2, 3];

fn hibernate(cluster: &Cluster, nodes: &[u64]) -> bool {
    nodes
        .iter()
        .all(|node| cluster.try_group(*node, PARTITION).is_some_and(|group| group.hibernates()))
}

fn until_asleep(cluster: &mut Cluster, nodes: &[u64]) {
    cluster.until("the group hibernates", |cluster| hibernate(cluster, nodes));
}

fn term(cluster: &Cluster, node: u64) -> Term {
    cluster.group(node, PARTITION).status().term
}

/// Runs on the node, because its clock differs from that of the test.
fn led_ago(cluster: &mut Cluster, node: u64) -> Option<Duration> {
    cluster.call(node, |host| async move { host.group(PARTITION).unwrap().led_ago() })
}

/// Creates three nodes whose group hibernates. Also returns the leader.
fn asleep(seed: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::of_three(seed);
    cluster.write(10);
    until_asleep(&mut cluster, &NODES);
    let leader = cluster.leader(PARTITION);
    (cluster, leader)
}

#[test]
fn idle_group_hibernates_and_accepts_records_at_once() {
    let (mut cluster, leader) = asleep(61);
    let before = term(&cluster, leader);
    let log = |cluster: &Cluster, node| Arc::clone(&cluster.group(node, PARTITION).replica.log);
    cluster.until("nothing is kept in memory", |cluster| {
        NODES.iter().map(|node| log(cluster, *node)).all(|log| {
            let last = log.end_index().prev().unwrap();
            !log.is_cached(last)
        })
    });
    for _ in 0..600 {
        cluster.pass(Duration::from_millis(100));
        // Reads and the promises of a coordinator to its members depend on this.
        assert!(led_ago(&mut cluster, leader).unwrap() < limits::HEARTBEAT_INTERVAL * 3 / 2);
        assert!(hibernate(&cluster, &NODES));
    }
    let answered = cluster
        .call(leader, |host| async move { host.group(PARTITION).unwrap().answered_ago().unwrap() });
    assert!(answered > Duration::from_secs(59), "no heartbeat was sent");
    for node in NODES {
        assert_eq!(term(&cluster, node), before);
    }
    let started = cluster.elapsed();
    cluster.write(10);
    assert!(cluster.elapsed() - started < Duration::from_millis(100));
    assert_eq!(term(&cluster, leader), before);
    cluster.until("all are awake", |cluster| {
        NODES.iter().all(|node| !cluster.group(*node, PARTITION).hibernates())
    });
    until_asleep(&mut cluster, &NODES);
    cluster.check(&NODES);
}

#[test]
fn hibernating_group_replaces_a_crashed_leader() {
    let (mut cluster, leader) = asleep(62);
    cluster.crash(leader, None);
    let gone = cluster.elapsed();
    let next = cluster.leader_but(PARTITION, leader);
    assert!(cluster.elapsed() - gone < 3 * limits::ELECTION_TIMEOUT_MAX);
    cluster.write(10);
    cluster.pass(2 * limits::HIBERNATE_AFTER);
    let rest: Vec<u64> = NODES.into_iter().filter(|node| *node != leader).collect();
    assert!(hibernate(&cluster, &rest), "the missing member keeps nobody awake");
    cluster.start(leader);
    until_asleep(&mut cluster, &NODES);
    assert_eq!(cluster.leader(PARTITION), next);
    cluster.check(&NODES);
}

/// Only this replica stops. Its node continues to send beats for other groups.
#[test]
fn hibernating_group_replaces_a_leader_whose_replica_was_closed() {
    let (mut cluster, leader) = asleep(63);
    cluster.call(leader, |host| async move { host.close_group(PARTITION).await });
    cluster.until("another leader", |cluster| {
        cluster.try_leader(PARTITION).is_some_and(|node| node != leader)
    });
    cluster.write(10);
}

#[test]
fn restarted_follower_hibernates_again() {
    let (mut cluster, leader) = asleep(64);
    let before = term(&cluster, leader);
    let follower = cluster.followers(PARTITION)[0];
    cluster.crash(follower, None);
    cluster.start(follower);
    cluster.settle(PARTITION, &NODES);
    until_asleep(&mut cluster, &NODES);
    assert_eq!((cluster.leader(PARTITION), term(&cluster, leader)), (leader, before));
    cluster.check(&NODES);
}

#[test]
fn follower_that_loses_its_hibernating_leader_does_not_disturb_the_group() {
    let (mut cluster, leader) = asleep(65);
    let before = term(&cluster, leader);
    let follower = cluster.followers(PARTITION)[0];
    cluster.cut(leader, &[follower]);
    cluster.pass(Duration::from_secs(10));
    assert_eq!((cluster.leader(PARTITION), term(&cluster, leader)), (leader, before));
    cluster.write(5);
    cluster.heal(leader, &[follower]);
    until_asleep(&mut cluster, &NODES);
    assert_eq!((cluster.leader(PARTITION), term(&cluster, leader)), (leader, before));
    cluster.check(&NODES);
}

#[test]
fn isolated_hibernating_leader_accepts_no_writes_and_becomes_a_follower() {
    let (mut cluster, leader) = asleep(66);
    let others = cluster.followers(PARTITION);
    cluster.cut(leader, &others);
    let (first, lost) = cluster.start_writing(leader, PARTITION, 3);
    let next = cluster.leader_but(PARTITION, leader);
    cluster.write(5);
    cluster.pass(limits::ELECTION_TIMEOUT_MAX);
    let ago = led_ago(&mut cluster, leader);
    assert!(ago.is_none_or(|ago| ago > limits::ELECTION_TIMEOUT_MAX), "it may be deposed");
    cluster.heal(leader, &others);
    let outcomes = cluster.wait(lost);
    assert_eq!(cluster.note(first, &outcomes), 0, "{outcomes:?}");
    until_asleep(&mut cluster, &NODES);
    assert_eq!(cluster.leader(PARTITION), next);
    cluster.check(&NODES);
}

fn may_serve_reads(cluster: &mut Cluster, node: u64) -> bool {
    cluster.call(node, |host| async move { host.group(PARTITION).unwrap().read_lease().is_some() })
}

#[test]
fn isolated_leader_stops_serving_reads_before_its_voters_may_elect_another_one() {
    for hibernates in [true, false] {
        let (mut cluster, leader) = asleep(71);
        if !hibernates {
            cluster.write(5);
        }
        assert_eq!(cluster.group(leader, PARTITION).hibernates(), hibernates);
        let others = cluster.followers(PARTITION);
        cluster.cut(leader, &others);
        cluster.pass(limits::LEADER_LEASE);
        for _ in 0..100 {
            assert!(!may_serve_reads(&mut cluster, leader), "hibernates: {hibernates}");
            cluster.pass(Duration::from_millis(50));
        }
        cluster.heal(leader, &others);
        let next = cluster.leader_but(PARTITION, leader);
        assert!(may_serve_reads(&mut cluster, next));
    }
}

#[test]
fn voter_elects_no_other_leader_while_its_own_may_serve_reads() {
    for restarts in [true, false] {
        let (mut cluster, leader) = asleep(73);
        let [voter, candidate] = cluster.followers(PARTITION)[..] else { panic!("two followers") };
        let (group, term) = (cluster.group(leader, PARTITION), term(&cluster, leader).get());
        let last = LogId::new_term_index(term, group.log_tip().0.get());
        let leader_id = LeaderId { term: term + 1, voted_for: replica(candidate, 1).get() };
        let request = VoteRequest::new(Vote { leader_id, committed: false }, Some(last));
        let request = wire::vote_call_to_wire(&request);
        drop(group);
        let is_granted = |cluster: &mut Cluster| {
            let call = raft_call::Call::Vote(request);
            let reply = cluster.call(voter, move |host| async move {
                answer(&host.group(PARTITION).unwrap(), Some(call)).await
            });
            matches!(reply, Ok(raft_reply::Reply::Vote(reply)) if reply.granted)
        };
        cluster.cut(leader, &[voter]);
        if restarts {
            cluster.crash(voter, None);
            cluster.start(voter);
        }
        assert!(!is_granted(&mut cluster), "restarts: {restarts}");
        cluster.pass(limits::LEADER_LEASE);
        assert!(is_granted(&mut cluster), "restarts: {restarts}");
    }
}

#[test]
fn leader_serves_reads_without_a_gap_while_its_group_hibernates_and_wakes() {
    let (mut cluster, leader) = asleep(72);
    let mut turns = 0;
    for step in 0..6_000 {
        if hibernate(&cluster, &NODES) {
            cluster.write(1);
            turns += 1;
        }
        assert!(may_serve_reads(&mut cluster, leader), "step {step}, after {turns} turns");
        cluster.pass(Duration::from_millis(2));
    }
    assert!(turns > 2, "the group hibernated {turns} times");
}

#[test]
fn blocked_link_wakes_the_follower_behind_it() {
    let (mut cluster, leader) = asleep(67);
    let follower = cluster.followers(PARTITION)[0];
    let before = cluster.group(leader, PARTITION).status();
    // Block the urgent connection, which has sent all beats and is therefore the busiest.
    cluster.pass(Duration::from_secs(120));
    cluster.node(leader).gate.hang_busiest(&address(follower));
    cluster.until("it is awake", |cluster| !cluster.group(follower, PARTITION).hibernates());
    cluster.pass(2 * limits::ELECTION_TIMEOUT_MAX);
    cluster.node(leader).gate.release();
    cluster.write(5);
    until_asleep(&mut cluster, &NODES);
    assert_eq!(cluster.group(leader, PARTITION).status(), before);
    cluster.check(&NODES);
}

#[test]
fn leadership_and_members_of_a_hibernating_group_change() {
    let mut cluster = Cluster::new(68, 4);
    cluster.form(PARTITION, &NODES);
    cluster.write(10);
    until_asleep(&mut cluster, &NODES);
    let leader = cluster.leader(PARTITION);
    let next = cluster.followers(PARTITION)[0];
    cluster.call(leader, move |host| async move {
        host.group(PARTITION).unwrap().transfer_leader(replica(next, 1)).await.unwrap();
    });
    assert_eq!(cluster.leader(PARTITION), next);
    until_asleep(&mut cluster, &NODES);
    cluster.place(PARTITION, 4, 1);
    cluster.call(next, |host| async move {
        host.group(PARTITION).unwrap().add_learner(replica(4, 1)).await.unwrap();
    });
    until_asleep(&mut cluster, &[1, 2, 3, 4]);
    let voters: BTreeSet<ReplicaId> =
        (1..=4).filter(|node| *node != leader).map(|node| replica(node, 1)).collect();
    let wanted = voters.clone();
    cluster.call(next, move |host| async move {
        host.group(PARTITION).unwrap().change_voters(&wanted).await.unwrap();
    });
    let rest: Vec<u64> = (1..=4).filter(|node| *node != leader).collect();
    until_asleep(&mut cluster, &rest);
    cluster.write(5);
    cluster.check(&rest);
}

#[test]
fn group_with_one_replica_hibernates() {
    let mut cluster = Cluster::new(69, 1);
    cluster.form(PARTITION, &[1]);
    cluster.write(5);
    until_asleep(&mut cluster, &[1]);
    assert_eq!(cluster.group(1, PARTITION).led_ago(), Some(Duration::ZERO));
    cluster.write(5);
    cluster.check(&[1]);
}

fn requests(cluster: &Cluster, leader: u64) -> u64 {
    cluster.group(leader, PARTITION).requests_sent()
}

#[test]
fn rare_writes_cost_two_requests_for_each_follower_and_pauses_none() {
    let (mut cluster, leader) = asleep(70);
    let before = requests(&cluster, leader);
    for _ in 0..10 {
        cluster.write(1);
        cluster.pass(Duration::from_secs(2));
    }
    // Beats renew the lease. One request has the entry, and one its commit.
    assert_eq!(requests(&cluster, leader) - before, 10 * 2 * 2);
    cluster.check(&NODES);
}

#[test]
fn node_of_an_earlier_version_is_covered_only_while_the_group_is_idle() {
    let mut cluster = Cluster::of_three(74);
    let (leader, old) = (cluster.leader(PARTITION), cluster.followers(PARTITION)[0]);
    cluster.crash(old, None);
    *lock(&cluster.node(old).level) = FeatureLevel::SIX;
    cluster.start(old);
    let is_covered = |cluster: &mut Cluster| {
        cluster.pass(2 * limits::HEARTBEAT_INTERVAL);
        cluster.group(old, PARTITION).replica.liveness.following.is_covered()
    };
    until_asleep(&mut cluster, &NODES);
    assert!(is_covered(&mut cluster));
    let before = term(&cluster, leader);
    cluster.write(1);
    assert!(!is_covered(&mut cluster), "it would not limit the memory of its log");
    until_asleep(&mut cluster, &NODES);
    assert!(is_covered(&mut cluster));
    assert_eq!(term(&cluster, leader), before);
}

#[test]
fn leader_of_an_earlier_version_needs_no_heartbeat_after_a_restart_of_its_follower() {
    let (mut cluster, leader) = asleep(77);
    let (follower, vote) =
        (cluster.followers(PARTITION)[0], cluster.group(leader, PARTITION).vote());
    let last = LogId::new_term_index(
        vote.leader_id.term,
        cluster.group(leader, PARTITION).log_tip().0.get(),
    );
    cluster.stop(follower);
    cluster.cut(leader, &[follower]);
    cluster.start(follower);
    cluster.call(follower, move |host| async move {
        let (groups, group) = (RaftGroups::default(), host.group(PARTITION).unwrap());
        groups.insert(Arc::clone(&group));
        // Only a request that names the end of the log shows that the follower has caught up.
        for last in [None, Some(last)] {
            let call = pb::HibernateCall {
                group: Some(wire::group_to_wire(PARTITION, 0, group.replica().get())),
                vote: Some(wire::vote_to_wire(&vote)),
                last_log_id: last.map(wire::log_id_to_wire),
            };
            let beat = pb::Beat { hibernate: vec![call], ..pb::Beat::default() };
            assert_eq!(BeatReceiver::default().beat(&groups, beat).awake, []);
            assert_eq!(group.has_serving_leader(), last.is_some());
        }
    });
}

#[test]
fn follower_learns_a_commit_whose_notice_was_lost() {
    let (mut cluster, leader) = asleep(75);
    let followers = cluster.followers(PARTITION);
    cluster.write(1);
    cluster.lose_messages(leader);
    let end = cluster.group(leader, PARTITION).progress().borrow().applied_end;
    let lags = |node: &u64| cluster.group(*node, PARTITION).progress().borrow().applied_end < end;
    assert!(followers.iter().all(lags));
    cluster.check(&NODES);
}

/// A beat of the old leader arrives between the pre-vote and the vote.
#[test]
fn replica_that_campaigns_does_not_renew_the_lease_of_its_old_leader() {
    let (mut cluster, leader) = asleep(76);
    let candidate = cluster.followers(PARTITION)[0];
    cluster.cut(leader, &[candidate]);
    cluster.until("it campaigns", |cluster| cluster.group(candidate, PARTITION).is_electing());
    let group = cluster.group(candidate, PARTITION);
    assert!(group.replica.liveness.following.doubts_before().is_some(), "the campaign is a doubt");
    // While this is held, the campaign counts as under way.
    let doubt = group.replica.liveness.following.doubt(true);
    cluster.heal(leader, &[candidate]);
    for _ in 0..40 {
        cluster.pass(Duration::from_millis(25));
        let confirmed = cluster.call(leader, move |host| async move {
            let group = host.group(PARTITION).unwrap();
            group.replica.liveness.covers.confirmed(replica(candidate, 1)).map(|it| it.elapsed())
        });
        assert!(confirmed.is_none_or(|ago| ago >= limits::READ_LEASE), "{confirmed:?}");
    }
    drop(doubt);
    until_asleep(&mut cluster, &NODES);
}

#[test]
fn follower_with_a_hung_disk_stays_silent() {
    let (mut cluster, leader) = asleep(78);
    let hung = cluster.followers(PARTITION)[0];
    let _held = hold_syncs(&mut cluster, hung);
    for round in 0..300 {
        cluster.write(1);
        cluster.pass(Duration::from_millis(20));
        let lags = cluster.call(leader, |host| async move {
            host.group(PARTITION).unwrap().replication().unwrap()
        });
        let silent_for = lags[&replica(hung, 1)].silent_for.unwrap();
        assert!(silent_for >= Duration::from_millis(20) * round, "{silent_for:?} in round {round}");
    }
}

#[test]
fn leader_that_started_a_transfer_does_not_hibernate() {
    let mut cluster = Cluster::of_three(60);
    cluster.write(10);
    let leader = cluster.leader(PARTITION);
    cluster.group(leader, PARTITION).hand_over(term(&cluster, leader).get());
    cluster.pass(Duration::from_secs(20));
    assert!(!hibernate(&cluster, &[leader]), "its beats would prevent the election");
}
