//! Elections, leadership transfers, and leaders that are isolated or removed.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::{DiskCall, Fault};
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_frame::Frame;
use duramen_types::{
    LogIndex, NodeId, PartitionId, ReplicaId, Term, Timestamp, TopicId, TopicPartition,
};
use futures::StreamExt as _;

use super::cluster::{Cluster, PARTITION, hold_syncs};
use super::node::{address, replica};
use crate::limits;
use crate::network::receiver::answer_heartbeats;
use crate::registry::RaftGroups;
use crate::wire;
use crate::{ChangeError, GroupId, ProposeError, TransferError};

#[test]
fn two_replicas_can_create_a_group_at_the_same_time() {
    let mut cluster = Cluster::new(31, 3);
    for node in 1..=3 {
        cluster.place(PARTITION, node, 1);
    }
    let voters: BTreeSet<ReplicaId> = (1..=3).map(|node| replica(node, 1)).collect();
    cluster.cut(1, &[2, 3]);
    cluster.cut(2, &[3]);
    for node in [1, 2] {
        let voters = voters.clone();
        cluster.call(node, move |host| async move {
            let group = host.group(PARTITION).unwrap();
            group.set_first_entry(NodeId::new(1), Timestamp::from_millis(1));
            host.initialize(&group, &voters).await.unwrap();
        });
    }
    cluster.heal(1, &[2, 3]);
    cluster.heal(2, &[3]);
    cluster.leader(PARTITION);
    cluster.write(10);
    cluster.settle(PARTITION, &[1, 2, 3]);
}

#[test]
fn removed_leader_completes_its_removal_and_steps_down() {
    let mut cluster = Cluster::of_three(11);
    cluster.write(30);
    let removed = cluster.leader(PARTITION);
    let rest: Vec<u64> = (1..=3).filter(|node| *node != removed).collect();
    let voters: BTreeSet<ReplicaId> = rest.iter().map(|node| replica(*node, 1)).collect();
    let wanted = voters.clone();
    cluster.call(removed, move |host| async move {
        host.group(PARTITION).unwrap().change_voters(&wanted).await.unwrap();
    });
    let leader = cluster.leader_but(PARTITION, removed);
    assert_eq!(cluster.group(leader, PARTITION).membership().voters, voters);
    cluster.write(30);
    let term = cluster.group(leader, PARTITION).status().term;
    // The removed replica is not notified and keeps running. It must not disturb the group.
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.group(leader, PARTITION).status().term, term);
    cluster.check(&rest);
}

#[test]
fn replica_moves_to_another_node() {
    let mut cluster = Cluster::new(12, 4);
    cluster.form(PARTITION, &[1, 2, 3]);
    cluster.write(60);
    let start = cluster.trim(PARTITION);
    let leaving = cluster.followers(PARTITION)[0];
    let leader = cluster.leader(PARTITION);
    let staying: BTreeSet<ReplicaId> =
        (1..=3).filter(|node| *node != leaving).map(|node| replica(node, 1)).collect();
    let voters: BTreeSet<ReplicaId> = staying.into_iter().chain([replica(4, 1)]).collect();
    let too_early = voters.clone();
    let early = cluster.call(leader, move |host| async move {
        host.group(PARTITION).unwrap().change_voters(&too_early).await
    });
    assert_eq!(early, Err(ChangeError::NotMember { replica: replica(4, 1) }));
    cluster.place(PARTITION, 4, 1);
    cluster.call(leader, |host| async move {
        host.group(PARTITION).unwrap().add_learner(replica(4, 1)).await.unwrap();
    });
    cluster.until("the learner is up to date", |cluster| {
        let lag = cluster.group(leader, PARTITION).replication().unwrap();
        lag.get(&replica(4, 1)).is_some_and(|lag| lag.matched.is_some() && lag.entries == 0)
    });
    let wanted = voters.clone();
    cluster.call(leader, move |host| async move {
        host.group(PARTITION).unwrap().change_voters(&wanted).await.unwrap();
    });
    assert_eq!(cluster.group(leader, PARTITION).membership().voters, voters);
    let gone = replica(leaving, 1);
    cluster.call(leaving, move |host| async move {
        host.remove_replica(PARTITION, gone).await.unwrap();
        assert!(!host.has_replica(PARTITION, gone).unwrap());
    });
    cluster.write(30);
    let holders: Vec<u64> = (1..=4).filter(|node| *node != leaving).collect();
    cluster.check(&holders);
    assert!(cluster.log_start(4, PARTITION) >= start);
}

#[test]
fn next_leader_completes_an_interrupted_change_of_voters() {
    let mut cluster = Cluster::new(13, 4);
    cluster.form(PARTITION, &[1, 2, 3]);
    cluster.place(PARTITION, 4, 1);
    cluster.write(30);
    let leader = cluster.leader(PARTITION);
    cluster.call(leader, |host| async move {
        host.group(PARTITION).unwrap().add_learner(replica(4, 1)).await.unwrap();
    });
    cluster.settle(PARTITION, &[1, 2, 3, 4]);
    let leaving = (1..=3).find(|node| *node != leader).unwrap();
    let from: BTreeSet<ReplicaId> = (1..=3).map(|node| replica(node, 1)).collect();
    let mut to = from.clone();
    to.remove(&replica(leaving, 1));
    to.insert(replica(4, 1));
    let change = |cluster: &mut Cluster, node, (from, to): (&BTreeSet<_>, &BTreeSet<_>)| {
        let (from, to) = (from.clone(), to.clone());
        cluster.spawn(node, move |host| async move {
            host.group(PARTITION).unwrap().change_voters_from(&from, &to).await
        })
    };
    let cut_short = change(&mut cluster, leader, (&from, &to));
    cluster.until("the new voters and the old ones decide together", |cluster| {
        cluster.group(4, PARTITION).membership().voters.len() == 4
    });
    cluster.crash(leader, None);
    drop(cut_short);
    let next = cluster.leader_but(PARTITION, leader);
    assert!(!cluster.group(next, PARTITION).is_membership_settled());
    let finished = change(&mut cluster, next, (&from, &to));
    assert_eq!(cluster.wait(finished), Ok(()));
    cluster.start(leader);
    let now = cluster.leader(PARTITION);
    let back = change(&mut cluster, now, (&from, &from));
    assert_eq!(cluster.wait(back), Err(ChangeError::Outdated), "the voters have changed since");
    let holders: Vec<u64> = (1..=4).filter(|node| *node != leaving).collect();
    cluster.write(10);
    cluster.check(&holders);
    assert_eq!(cluster.group(now, PARTITION).membership().voters, to);
}

#[test]
fn writes_continue_after_a_leadership_transfer() {
    let mut cluster = Cluster::of_three(13);
    cluster.write(30);
    for _ in 0..3 {
        cluster.settle(PARTITION, &[1, 2, 3]);
        let leader = cluster.leader(PARTITION);
        let target = cluster.followers(PARTITION)[1];
        let to = replica(target, 1);
        cluster.call(leader, move |host| async move {
            host.group(PARTITION).unwrap().transfer_leader(to).await.unwrap();
        });
        assert_eq!(cluster.leader(PARTITION), target);
        cluster.write(10);
    }
    cluster.check(&[1, 2, 3]);
    let follower = cluster.followers(PARTITION)[0];
    let leader = replica(cluster.leader(PARTITION), 1);
    let refused = cluster.call(follower, move |host| async move {
        host.group(PARTITION).unwrap().transfer_leader(leader).await
    });
    assert_eq!(refused, Err(TransferError::NotLeader { leader: Some(leader) }));
}

#[test]
fn leadership_is_not_transferred_to_a_replica_that_is_down_or_lacks_entries() {
    let mut cluster = Cluster::of_three(14);
    cluster.write(10);
    let leader = cluster.leader(PARTITION);
    let [behind, down] = cluster.followers(PARTITION)[..] else { panic!("two followers") };
    let try_transfer = move |cluster: &mut Cluster, target| {
        let to = replica(target, 1);
        let refused = cluster.call(leader, move |host| async move {
            host.group(PARTITION).unwrap().transfer_leader(to).await
        });
        (refused, to)
    };
    cluster.node(leader).gate.hang_busiest(&address(behind));
    cluster.write(limits::TRANSFER_LAG_ENTRIES_MAX + 10);
    let (refused, _) = try_transfer(&mut cluster, behind);
    assert!(matches!(refused, Err(TransferError::Behind { .. })), "{refused:?}");
    cluster.node(leader).gate.release();
    cluster.settle(PARTITION, &[1, 2, 3]);
    cluster.crash(down, None);
    cluster.pass(limits::ELECTION_TIMEOUT_MIN);
    let (refused, to) = try_transfer(&mut cluster, down);
    assert_eq!(refused, Err(TransferError::Silent { to }));
    cluster.write(10);
    assert_eq!(cluster.leader(PARTITION), leader, "nothing was tried");
}

#[test]
fn stopping_node_leads_only_if_no_other_node_does() {
    let mut cluster = Cluster::of_three(16);
    cluster.write(10);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let (leader, followers) = (cluster.leader(PARTITION), cluster.followers(PARTITION));
    let term = cluster.group(leader, PARTITION).status().term;
    for node in &followers {
        cluster.call(*node, |host| async move { host.announce_stop() });
    }
    cluster.pass(limits::ELECTION_TIMEOUT_MIN);
    let to = replica(followers[0], 1);
    let refused = cluster.call(leader, move |host| async move {
        host.group(PARTITION).unwrap().transfer_leader(to).await
    });
    assert_eq!(refused, Err(TransferError::Stopping { to }));
    cluster.write(10);
    cluster.crash(leader, None);
    cluster.pass(limits::ELECTION_TIMEOUT_MIN * 2);
    for node in followers {
        assert_eq!(cluster.group(node, PARTITION).status().term, term);
    }
    cluster.leader_but(PARTITION, leader);
    cluster.write(10);
}

#[test]
fn lagging_follower_knows_the_commit_index_of_its_leader() {
    let mut cluster = Cluster::of_three(14);
    cluster.write(10);
    let (leader, behind) = (cluster.leader(PARTITION), cluster.followers(PARTITION)[0]);
    cluster.node(leader).gate.hang_busiest(&address(behind));
    cluster.write(10);
    cluster.pass(limits::ELECTION_TIMEOUT_MIN);
    let applied = |node| cluster.group(node, PARTITION).progress().borrow().applied_end;
    assert!(applied(behind) < applied(leader));
    assert_eq!(cluster.group(behind, PARTITION).leader_commit_end(), applied(leader));
}

#[test]
fn group_elects_a_leader_after_a_failed_transfer() {
    let mut cluster = Cluster::of_three(15);
    cluster.write(30);
    cluster.settle(PARTITION, &[1, 2, 3]);
    let leader = cluster.leader(PARTITION);
    let target = cluster.followers(PARTITION)[0];
    let others: Vec<u64> = (1..=3).filter(|node| *node != target).collect();
    let term = cluster.group(leader, PARTITION).status().term;
    // The leader has not noticed yet that the target is unreachable.
    cluster.cut(target, &others);
    let to = replica(target, 1);
    let transfer = cluster.spawn(leader, move |host| async move {
        host.group(PARTITION).unwrap().transfer_leader(to).await
    });
    cluster.pass(limits::HEARTBEAT_INTERVAL);
    let lease =
        cluster.call(leader, |host| async move { host.group(PARTITION).unwrap().read_lease() });
    assert_eq!(lease, None, "the voters may elect another leader at any time");
    let failed = cluster.wait(transfer);
    assert_eq!(failed, Err(TransferError::TimedOut { to }));
    cluster.until("a leader of a new term", |cluster| {
        others.iter().any(|node| {
            cluster.group(*node, PARTITION).serving_term().is_some_and(|serving| serving > term)
        })
    });
    cluster.write(20);
    cluster.heal(target, &others);
    cluster.write(20);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn isolated_leader_steps_down_and_drops_uncommitted_entries() {
    let mut cluster = Cluster::of_three(16);
    cluster.write(30);
    let old = cluster.leader(PARTITION);
    let others: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    cluster.cut(old, &others);
    let (first, lost) = cluster.start_writing(old, PARTITION, 20);
    let new = cluster.leader_but(PARTITION, old);
    assert!(cluster.group(old, PARTITION).replica.log.end_index() > LogIndex::new(50), "appended");
    cluster.write(30);
    let (late, refused) = cluster.start_writing(old, PARTITION, 5);
    let refused = cluster.wait(refused);
    assert!(
        refused.iter().all(|one| matches!(one, Err(ProposeError::NotLeader { .. }))),
        "{refused:?}"
    );
    assert_eq!(cluster.note(late, &refused), 0);
    cluster.heal(old, &others);
    let lost = cluster.wait(lost);
    assert_eq!(cluster.note(first, &lost), 0);
    assert!(lost.iter().all(|one| *one.as_ref().unwrap_err() == ProposeError::Unknown));
    cluster.write(10);
    cluster.check(&[1, 2, 3]);
    assert!(!cluster.group(old, PARTITION).status().is_leader || cluster.leader(PARTITION) == old);
    assert!(cluster.group(new, PARTITION).status().term > Term::new(1));
}

#[test]
fn follower_that_starts_elections_does_not_disturb_a_healthy_leader() {
    let mut cluster = Cluster::of_three(17);
    cluster.write(10);
    let leader = cluster.leader(PARTITION);
    let status = cluster.group(leader, PARTITION).status();
    for follower in cluster.followers(PARTITION) {
        for _ in 0..3 {
            cluster.call(follower, |host| async move {
                host.group(PARTITION).unwrap().raft().trigger().elect(true).await.unwrap();
            });
            cluster.pass(Duration::from_millis(200));
        }
    }
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.group(leader, PARTITION).status(), status);
    cluster.write(10);
    cluster.check(&[1, 2, 3]);
}

#[test]
fn follower_that_restarts_before_its_first_cover_hears_its_leader_again() {
    for phase in 0..8 {
        let mut cluster = Cluster::of_three(22);
        cluster.write(1);
        cluster.pass(phase * limits::TICK);
        let (old, next) = (cluster.leader(PARTITION), cluster.followers(PARTITION)[0]);
        hand_over(&mut cluster, PARTITION, next);
        cluster.settle(PARTITION, &[1, 2, 3]);
        cluster.pass(Duration::from_millis(10));
        cluster.crash(old, None);
        cluster.start(old);
        cluster.until("it hears its leader", |it| it.group(old, PARTITION).has_serving_leader());
    }
}

#[test]
fn idle_group_keeps_its_leader() {
    let mut cluster = Cluster::of_three(18);
    let leader = cluster.leader(PARTITION);
    let status = cluster.group(leader, PARTITION).status();
    cluster.pass(Duration::from_secs(20));
    assert_eq!(cluster.group(leader, PARTITION).status(), status);
    // The lease is still valid: the first write after the pause is accepted.
    cluster.write(1);
}

/// The first election must succeed. If voters rejected it because they have just heard from the
/// dead leader, it would cost another timeout.
#[test]
fn first_election_after_a_crash_succeeds() {
    for seed in 0..8 {
        let mut cluster = Cluster::of_three(190 + seed);
        cluster.write(10);
        let dead = cluster.leader(PARTITION);
        cluster.crash(dead, None);
        let died = cluster.elapsed();
        cluster.leader_but(PARTITION, dead);
        let took = cluster.elapsed() - died;
        assert!(took < limits::ELECTION_TIMEOUT_MAX + limits::HEARTBEAT_INTERVAL, "{took:?}");
    }
}

#[test]
fn group_with_slow_syncs_does_not_cost_other_groups_their_leases() {
    let mut cluster = Cluster::of_three(17);
    let quiet = GroupId::Partition(TopicPartition {
        topic: TopicId::from_bytes([8; 16]),
        partition: PartitionId::new(0),
    });
    cluster.form(quiet, &[1, 2, 3]);
    let leader = cluster.leader(quiet);
    assert_eq!(cluster.leader(PARTITION), leader, "both send their heartbeats over one link");
    let followers = cluster.followers(quiet);
    cluster.settle(quiet, &[1, 2, 3]);
    cluster.crash(followers[0], None);
    let held = hold_syncs(&mut cluster, followers[1]);
    let (first, pending) = cluster.start_writing(leader, PARTITION, 3);
    cluster.pass(Duration::from_millis(100));
    let heartbeats = [PARTITION, quiet].map(|id| pb::Heartbeat {
        group: Some(wire::group_to_wire(id, 0, replica(followers[1], 1).get())),
        vote: Some(wire::vote_to_wire(&cluster.group(leader, id).vote())),
        ..pb::Heartbeat::default()
    });
    let batch = pb::HeartbeatBatch { id: 1, heartbeats: heartbeats.into(), in_parts: true };
    let reply = cluster.call(followers[1], move |host| async move {
        let groups = Arc::new(RaftGroups::default());
        host.groups().into_iter().for_each(|group| groups.insert(group));
        answer_heartbeats(&groups, batch).next().await
    });
    let Some(Frame::HeartbeatReplies(reply)) = reply else { panic!("no reply") };
    assert_eq!(reply.places, [1], "only the group without unsynced entries responds");
    for _ in 0..20 {
        cluster.pass(Duration::from_millis(100));
        let led_ago = cluster.group(leader, quiet).led_ago();
        assert!(led_ago.is_some_and(|ago| ago < limits::LEADER_LEASE), "{led_ago:?}");
    }
    assert!(!pending.is_ready());
    drop(held);
    let outcomes = cluster.wait(pending);
    cluster.note(first, &outcomes);
}

/// Hands the leadership of a group to a node.
fn hand_over(cluster: &mut Cluster, id: GroupId, node: u64) {
    let leader = cluster.leader(id);
    if leader != node {
        cluster.settle(id, &[1, 2, 3]);
        cluster.call(leader, move |host| async move {
            host.group(id).unwrap().transfer_leader(replica(node, 1)).await.unwrap();
        });
    }
    cluster.until("it leads", |cluster| cluster.try_leader(id) == Some(node));
}

#[test]
fn follower_that_waits_for_disk_space_does_not_block_other_groups_on_its_link() {
    let mut cluster = Cluster::of_three(18);
    let other = GroupId::Partition(TopicPartition {
        topic: TopicId::from_bytes([8; 16]),
        partition: PartitionId::new(0),
    });
    cluster.form(other, &[1, 2, 3]);
    hand_over(&mut cluster, other, 1);
    hand_over(&mut cluster, PARTITION, 2);
    // Node 3 has no space for the vote for the next leader, so its replica responds to nothing.
    let full = Fault::new(DiskCall::Write).path_contains("hardstate");
    cluster.node(3).disk.inject(full.error(ErrorKind::StorageFull).times(u64::MAX));
    hand_over(&mut cluster, PARTITION, 1);
    let term = cluster.group(1, other).status().term;
    // Long enough for more unanswered requests than a node keeps for a link.
    let requests = u32::try_from(limits::LINK_APPENDS_PARKED_MAX).unwrap();
    cluster.pass(limits::HEARTBEAT_INTERVAL * requests + Duration::from_secs(10));
    cluster.crash(2, None);
    cluster.pass(limits::LEADER_LEASE * 4);
    let led_ago = cluster.group(1, other).led_ago();
    assert!(led_ago.is_some_and(|ago| ago < limits::LEADER_LEASE), "{led_ago:?}");
    let (_, pending) = cluster.start_writing(1, other, 3);
    assert!(cluster.wait(pending).iter().all(Result::is_ok));
    assert_eq!(cluster.group(1, other).status().term, term);
}

#[test]
fn transfer_in_a_later_term_does_not_renew_a_read_lease() {
    let mut cluster = Cluster::of_three(141);
    cluster.write(1);
    let leader = cluster.leader(PARTITION);
    cluster.call(leader, |host| async move {
        let group = host.group(PARTITION).unwrap();
        let (term, _) = group.read_lease().unwrap();
        for term in [term.get(), term.get() + 1] {
            group.hand_over(term);
            assert_eq!(group.read_lease(), None);
        }
    });
}
