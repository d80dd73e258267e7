//! Tests of preferred leaders, and of the fields that nodes with feature level 3 do not know.

use super::queues::apply;
use super::*;
use crate::command::NewPartitions;
use crate::limits::PREFERRED_LEADERS_MAX;
use crate::plan::plan_register_node;
use crate::topic::ExternalAddresses;

/// Creates a topic on the nodes 1 to 3. Only the first of its two partitions is formed.
fn with_topic() -> Log {
    let mut log = Log::formed();
    log.apply(Command::FinalizeLevel { level: FeatureLevel::FOUR });
    log.apply(Command::CreateTopic(new_topic("t", 1, &[1, 2, 3])));
    let mark = FormedMark { topic: topic_id(1), partition: PartitionId::ZERO, replica: None };
    log.apply(Command::MarkFormed(vec![mark]));
    log
}

fn leader(topic: u8, partition: u32, node: u64) -> (TopicPartition, NodeId) {
    let (topic, partition) = (topic_id(topic), PartitionId::new(partition));
    (TopicPartition { topic, partition }, NodeId::new(node))
}

fn order(log: &Log, partition: usize) -> Vec<u64> {
    let replicas = &log.state.topic("t").unwrap().partitions[partition].replicas;
    replicas.iter().map(|replica| replica.node.get()).collect()
}

#[test]
fn preferred_leader_moves_to_the_front_and_stale_entries_are_skipped() {
    let mut log = with_topic();
    let leaders =
        [leader(2, 0, 2), leader(1, 7, 2), leader(1, 0, 9), leader(1, 1, 2), leader(1, 0, 3)];
    for _ in 0..2 {
        let outcome = apply(&mut log, Command::PreferLeaders(leaders.into()));
        assert_eq!(outcome, Outcome::MarksSet { unknown: 4 });
        assert_eq!([order(&log, 0), order(&log, 1)], [[3, 1, 2], [1, 2, 3]]);
    }
}

#[test]
fn preferred_leaders_above_the_limit_are_skipped() {
    let mut log = with_topic();
    let mut leaders = vec![leader(1, 0, 2); PREFERRED_LEADERS_MAX];
    leaders.push(leader(1, 0, 3));
    assert_eq!(log.apply(Command::PreferLeaders(leaders)), Outcome::MarksSet { unknown: 1 });
    assert_eq!(order(&log, 0), [2, 1, 3]);
}

#[test]
fn preferred_leaders_and_snapshots_have_format_version_five() {
    let golden = [&b"\x08\x05\x9a\x01\x18\x0a\x16\x0a\x10"[..], &[1; 16], b"\x10\x02\x18\x03"];
    assert_eq!(Command::PreferLeaders(vec![leader(1, 2, 3)]).encode(), golden.concat());
    assert!(with_topic().state.encode().starts_with(b"\x08\x05"));
}

#[test]
fn external_addresses_are_registered_from_level_four() {
    let mut log = Log::formed();
    log.apply(Command::FinalizeLevel { level: FeatureLevel::THREE });
    let external = ExternalAddresses { client: "x:1".into(), kafka: "x:2".into() };
    let node = Node { external, ..node(1, 11) };
    assert_eq!(plan_register_node(&log.state, &node), None);
    log.apply(Command::FinalizeLevel { level: FeatureLevel::FOUR });
    let register = plan_register_node(&log.state, &node).unwrap();
    let bytes = register.encode();
    assert!(bytes.starts_with(b"\x08\x05") && bytes.ends_with(b"\x52\x03x:1\x5a\x03x:2"));
    apply(&mut log, register);
    assert_eq!(log.state.node(node.id), Some(&node));
}

#[test]
fn time_of_added_partitions_needs_level_four() {
    let NewTopic { name, id: topic, partitions, created_at, .. } = new_topic("t", 1, &[1]);
    let mut new = NewPartitions { name, topic, first: PartitionId::new(2), partitions };
    assert_eq!(Command::AddPartitions(new.clone()).needs(), FeatureLevel::ONE);
    new.set_time(created_at);
    assert_eq!(Command::AddPartitions(new.clone()).needs(), FeatureLevel::FOUR);
    let mut log = with_topic();
    apply(&mut log, Command::AddPartitions(new));
    let times = log.state.topic("t").unwrap().partitions.iter().map(|it| it.added_at);
    assert!(times.eq([None, None, Some(created_at), Some(created_at)]));
}
