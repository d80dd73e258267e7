//! Tests of the metadata state machine with fixed and random sequences of commands.

mod access;
mod level_four;
mod lifetime;
mod queues;

use duramen_types::{Timestamp, TopicPartition};

use super::*;
use crate::command::{AdvanceReplacement, RemoveNode, ReplaceReplicas, ReplacementStep};
use crate::config::Settings;
use crate::topic::Replica;

const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

fn node(id: u64, incarnation: u64) -> Node {
    Node {
        id: NodeId::new(id),
        incarnation: ReplicaId::new(incarnation),
        client_address: format!("n{id}:9093"),
        peer_address: format!("n{id}:9094"),
        http_address: String::new(),
        external: Default::default(),
        kafka_address: String::new(),
        rack: String::new(),
        version: "0.1.0".into(),
        replicas_max: 0,
    }
}

fn topic_id(number: u8) -> TopicId {
    TopicId::from_bytes([number; 16])
}

fn new_topic(name: &str, id: u8, nodes: &[u64]) -> NewTopic {
    let replica = |node: &u64| Replica {
        node: NodeId::new(*node),
        id: ReplicaId::new(1000 + node),
        formed: false,
    };
    let replicas = nodes.iter().map(replica).collect();
    let partition = Partition { replicas, ..Partition::default() };
    NewTopic {
        name: name.into(),
        id: topic_id(id),
        replication_factor: u32::try_from(nodes.len()).unwrap(),
        partitions: vec![partition.clone(), partition],
        settings: Settings::new(),
        created_at: Timestamp::from_millis(1_700_000_000_000),
    }
}

/// Applies commands in sequence.
struct Log {
    state: State,
    index: u64,
}

impl Log {
    fn new() -> Self {
        Self { state: State::default(), index: 0 }
    }

    /// Creates a cluster of three nodes with the incarnations 11 to 13.
    fn formed() -> Self {
        let mut log = Self::new();
        log.apply(Command::FormCluster { cluster: CLUSTER, level: FeatureLevel::BASE });
        for id in 1..=3 {
            log.apply(Command::RegisterNode(node(id, 10 + id)));
        }
        log
    }

    fn apply(&mut self, command: Command) -> Outcome {
        self.index += 1;
        self.state.apply(MetadataIndex::new(self.index), &command)
    }

    fn refused(&mut self, command: Command) -> Refusal {
        let before = self.state.clone();
        let Outcome::Refused(refusal) = self.apply(command) else { panic!("not refused") };
        let after = State { applied: before.applied, ..self.state.clone() };
        assert_eq!(after, before, "a refused command changed the state");
        refusal
    }
}

#[test]
fn commands_are_rejected_before_the_cluster_is_formed() {
    let mut log = Log::new();
    assert_eq!(log.refused(Command::RegisterNode(node(1, 11))), Refusal::NotFormed);
    let form = Command::FormCluster { cluster: CLUSTER, level: FeatureLevel::BASE };
    assert_eq!(log.apply(form.clone()), Outcome::ClusterFormed { cluster: CLUSTER });
    assert_eq!(log.apply(form), Outcome::ClusterFormed { cluster: CLUSTER });
    let other =
        Command::FormCluster { cluster: ClusterId::from_bytes([2; 16]), level: FeatureLevel::BASE };
    assert_eq!(log.refused(other), Refusal::AlreadyFormed { cluster: CLUSTER });
}

#[test]
fn wiped_node_needs_a_new_incarnation() {
    let mut log = Log::formed();
    let outcome = log.apply(Command::RegisterNode(node(2, 99)));
    assert_eq!(outcome, Outcome::NodeRegistered { previous: Some(ReplicaId::new(12)) });
    assert!(log.state.is_retired(ReplicaId::new(12)));
    assert_eq!(log.state.node_of_incarnation(ReplicaId::new(99)).unwrap().id, NodeId::new(2));
    let old = Command::RegisterNode(node(2, 12));
    assert_eq!(log.refused(old), Refusal::IncarnationRetired);
    let copied = Command::RegisterNode(node(4, 99));
    assert_eq!(log.refused(copied), Refusal::IncarnationInUse { node: NodeId::new(2) });
    assert_eq!(log.refused(Command::RegisterNode(node(0, 5))), Refusal::InvalidNode);
}

#[test]
fn topic_is_created_once_and_found_by_name_and_id() {
    let mut log = Log::formed();
    let create = Command::CreateTopic(new_topic("orders", 1, &[1, 2, 3]));
    assert_eq!(log.apply(create.clone()), Outcome::TopicCreated { topic: topic_id(1) });
    assert_eq!(log.apply(create), Outcome::TopicCreated { topic: topic_id(1) });
    assert_eq!(log.state.topic("orders").unwrap().id, topic_id(1));
    assert_eq!(log.state.topic_by_id(topic_id(1)).unwrap().name, "orders");
    assert_eq!((log.state.topic_count(), log.state.partition_count()), (1, 2));
    assert_eq!(log.state.replicas_on(NodeId::new(2)).count(), 2);
    let again = Command::CreateTopic(new_topic("orders", 2, &[1]));
    assert_eq!(log.refused(again), Refusal::TopicExists { topic: topic_id(1) });
    let same_id = Command::CreateTopic(new_topic("other", 1, &[1]));
    assert_eq!(log.refused(same_id), Refusal::TopicIdUsed);
}

#[test]
fn placement_is_checked_when_the_command_is_applied() {
    let mut log = Log::formed();
    let on_missing = Command::CreateTopic(new_topic("a", 1, &[1, 7]));
    assert_eq!(log.refused(on_missing), Refusal::UnknownNode { node: NodeId::new(7) });
    let first = Refusal::BadPlacement { partition: PartitionId::new(0) };
    assert_eq!(log.refused(Command::CreateTopic(new_topic("a", 1, &[2, 2]))), first);
    assert_eq!(log.refused(Command::CreateTopic(new_topic("a", 1, &[]))), first);
    let none = NewTopic { partitions: Vec::new(), ..new_topic("a", 1, &[1]) };
    assert_eq!(log.refused(Command::CreateTopic(none)), first);
}

#[test]
fn recreated_topic_has_a_new_identity() {
    let mut log = Log::formed();
    let delete = |id| Command::DeleteTopic { name: "a".into(), topic: topic_id(id) };
    log.apply(Command::CreateTopic(new_topic("a", 1, &[1])));
    assert_eq!(log.apply(delete(1)), Outcome::TopicDeleted { topic: topic_id(1) });
    assert_eq!(log.apply(delete(1)), Outcome::TopicDeleted { topic: topic_id(1) });
    assert!(log.state.is_deleted(topic_id(1)));
    assert_eq!(log.refused(delete(2)), Refusal::UnknownTopic);
    let revived = Command::CreateTopic(new_topic("a", 1, &[1]));
    assert_eq!(log.refused(revived), Refusal::TopicIdUsed);
    log.apply(Command::CreateTopic(new_topic("a", 2, &[1])));
    assert_eq!(log.refused(delete(3)), Refusal::TopicReplaced { current: topic_id(2) });
    assert_eq!(log.apply(delete(1)), Outcome::TopicDeleted { topic: topic_id(1) });
    assert_eq!(log.state.topic("a").unwrap().id, topic_id(2), "a late retry does not delete it");
}

#[test]
fn settings_can_be_set_and_reset() {
    let mut log = Log::formed();
    log.apply(Command::CreateTopic(new_topic("a", 1, &[1])));
    let change = |set: &[(&str, &str)], unset: &[&str]| {
        Command::AlterTopic(TopicChange {
            name: "a".into(),
            topic: topic_id(1),
            set: set.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
            unset: unset.iter().map(|key| (*key).into()).collect(),
            replication_factor: None,
        })
    };
    log.apply(change(&[("retention.ms", "1000"), ("segment.ms", "5")], &[]));
    assert_eq!(log.state.topic("a").unwrap().config().retention_ms, Some(1000));
    log.apply(change(&[("segment.ms", "6")], &["retention.ms", "segment.ms"]));
    let config = log.state.topic("a").unwrap().config();
    assert_eq!((config.retention_ms, config.segment_ms), (Some(604_800_000), 6));
}

#[test]
fn formed_marks_are_permanent() {
    let mut log = Log::formed();
    let mut topic = new_topic("a", 1, &[1, 2]);
    topic.partitions[1].formed = true;
    log.apply(Command::CreateTopic(topic));
    let id = TopicPartition { topic: topic_id(1), partition: PartitionId::new(1) };
    assert!(!log.state.partition(id).unwrap().formed, "no replica of a new topic is formed");
    let mark = |topic, partition, replica: Option<u64>| FormedMark {
        topic: topic_id(topic),
        partition: PartitionId::new(partition),
        replica: replica.map(ReplicaId::new),
    };
    let marks = vec![
        mark(1, 1, Some(1002)),
        mark(1, 1, None),
        mark(1, 1, Some(5)),
        mark(1, 2, None),
        mark(2, 0, None),
    ];
    assert_eq!(log.apply(Command::MarkFormed(marks)), Outcome::MarksSet { unknown: 3 });
    let partition = log.state.partition(id).unwrap();
    let formed: Vec<bool> = partition.replicas.iter().map(|replica| replica.formed).collect();
    assert_eq!((partition.formed, formed), (true, vec![false, true]));
}

#[test]
fn producer_ids_are_unique_and_limited() {
    let mut log = Log::formed();
    let mut take = |count| log.apply(Command::AllocateProducers { count });
    let block = |first, count| Outcome::ProducersAllocated { first: ProducerId::new(first), count };
    assert_eq!(take(1000), block(0, 1000));
    assert_eq!(take(5), block(1000, 5));
    assert_eq!(take(u64::MAX), Outcome::Refused(Refusal::ProducersExhausted));
    assert_eq!(take(PRODUCER_ID_END - 1005), block(1005, PRODUCER_ID_END - 1005));
    assert_eq!(take(1), Outcome::Refused(Refusal::ProducersExhausted));
}

#[test]
fn oldest_members_are_removed_at_the_limit() {
    let mut memory = Remembered::default();
    for number in [3, 1, 2, 1] {
        memory.push(number, 2);
    }
    assert_eq!(memory.iter().collect::<Vec<_>>(), [1, 2]);
    assert!(!memory.contains(&3));
}

fn place() -> TopicPartition {
    TopicPartition { topic: topic_id(1), partition: PartitionId::new(1) }
}

/// A replacement in partition 1 of topic 1.
fn replace(old: u64, node: u64, new: u64, instead_of: Option<u64>) -> Command {
    resize(&[old], &[(node, new)], instead_of)
}

/// A change of the replicas of partition 1 of topic 1. New replicas are given as node and id.
fn resize(old: &[u64], new: &[(u64, u64)], instead_of: Option<u64>) -> Command {
    let replica = |(node, id): &(u64, u64)| Replica {
        node: NodeId::new(*node),
        id: ReplicaId::new(*id),
        formed: true,
    };
    Command::ReplaceReplicas(ReplaceReplicas {
        topic: topic_id(1),
        partition: PartitionId::new(1),
        old: old.iter().copied().map(ReplicaId::new).collect(),
        new: new.iter().map(replica).collect(),
        instead_of: instead_of.map(ReplicaId::new),
    })
}

fn advance(old: u64, new: u64, step: ReplacementStep) -> Command {
    Command::AdvanceReplacement(AdvanceReplacement {
        topic: topic_id(1),
        partition: PartitionId::new(1),
        old: ReplicaId::new(old),
        new: ReplicaId::new(new),
        step,
    })
}

fn set(replica: u64) -> Outcome {
    Outcome::ReplacementSet { replica: ReplicaId::new(replica) }
}

/// Four nodes, and a topic on the first three.
fn log_with_topic() -> Log {
    let mut log = Log::formed();
    log.apply(Command::RegisterNode(node(4, 14)));
    log.apply(Command::CreateTopic(new_topic("a", 1, &[1, 2, 3])));
    log
}

fn replicas(log: &Log) -> Vec<(u64, u64)> {
    let partition = log.state.partition(place()).unwrap();
    partition.replicas.iter().map(|held| (held.node.get(), held.id.get())).collect()
}

#[test]
fn replacement_keeps_the_position_and_its_steps_can_be_repeated() {
    use ReplacementStep::{Finish, Promote};
    let mut log = log_with_topic();
    for _ in 0..2 {
        assert_eq!(log.apply(replace(1001, 4, 7, None)), set(7));
    }
    let partition = log.state.partition(place()).unwrap();
    assert!(!partition.replacement.as_ref().unwrap().new[0].formed, "its log is not formed yet");
    assert_eq!(partition.served_on(NodeId::new(4)).unwrap().id, ReplicaId::new(7));
    assert_eq!(partition.served_on(NodeId::new(1)).unwrap().id, ReplicaId::new(1001));
    let mark = FormedMark {
        topic: topic_id(1),
        partition: PartitionId::new(1),
        replica: Some(ReplicaId::new(7)),
    };
    assert_eq!(log.apply(Command::MarkFormed(vec![mark])), Outcome::MarksSet { unknown: 0 });
    assert_eq!(log.refused(advance(1001, 7, Finish)), Refusal::NoReplacement);
    for step in [Promote, Promote, Finish, Finish, Promote] {
        assert_eq!(log.apply(advance(1001, 7, step)), set(7), "{step:?}");
    }
    assert_eq!(replicas(&log), [(4, 7), (2, 1002), (3, 1003)]);
    let partition = log.state.partition(place()).unwrap();
    assert_eq!((&partition.replacement, partition.replicas[0].formed), (&None, true));
    assert!(log.state.is_removed(ReplicaId::new(1001)));
    assert_eq!(log.apply(replace(1001, 4, 7, None)), set(7), "a late retry");
    let gone = Refusal::UnknownReplica { replica: ReplicaId::new(1001) };
    assert_eq!(log.refused(replace(1001, 1, 8, None)), gone);
    assert_eq!(
        log.refused(replace(7, 1, 1001, None)),
        Refusal::BadReplacement,
        "an id used before"
    );
}

#[test]
fn only_one_replica_is_replaced_at_a_time_on_a_separate_node() {
    let mut log = log_with_topic();
    assert_eq!(log.refused(replace(1001, 2, 7, None)), Refusal::BadReplacement);
    assert_eq!(log.refused(replace(1001, 1, 1002, None)), Refusal::BadReplacement);
    assert_eq!(log.refused(replace(1001, 1, 0, None)), Refusal::BadReplacement);
    assert_eq!(
        log.refused(replace(1001, 9, 7, None)),
        Refusal::UnknownNode { node: NodeId::new(9) }
    );
    assert_eq!(log.refused(replace(1001, 1, 7, Some(6))), Refusal::NoReplacement);
    log.apply(replace(1001, 1, 7, None));
    let under_way = Refusal::ReplacementUnderWay { replica: ReplicaId::new(7) };
    assert_eq!(log.refused(replace(1002, 2, 8, None)), under_way);
    assert_eq!(log.refused(replace(1002, 2, 8, Some(7))), under_way);
    assert_eq!(log.refused(replace(1001, 1, 8, Some(6))), under_way);
}

#[test]
fn replacement_can_be_cancelled_until_the_new_replica_may_vote() {
    use ReplacementStep::{Cancel, Promote};
    let mut log = log_with_topic();
    log.apply(replace(1001, 4, 7, None));
    assert_eq!(log.apply(replace(1001, 4, 8, Some(7))), set(8));
    assert!(log.state.is_removed(ReplicaId::new(7)));
    assert_eq!(log.refused(advance(1001, 7, Promote)), Refusal::NoReplacement);
    for _ in 0..2 {
        assert_eq!(log.apply(advance(1001, 8, Cancel)), set(8));
    }
    assert_eq!(log.refused(advance(1001, 8, Promote)), Refusal::NoReplacement);
    assert_eq!(replicas(&log), [(1, 1001), (2, 1002), (3, 1003)]);
    log.apply(replace(1001, 4, 9, None));
    log.apply(advance(1001, 9, Promote));
    assert_eq!(log.refused(advance(1001, 9, Cancel)), Refusal::ReplacementPromoting);
    let under_way = Refusal::ReplacementUnderWay { replica: ReplicaId::new(9) };
    assert_eq!(log.refused(replace(1001, 4, 10, Some(9))), under_way);
}

#[test]
fn partition_gets_more_and_fewer_replicas() {
    use ReplacementStep::{Cancel, Finish, Promote};
    let mut log = Log::formed();
    log.apply(Command::CreateTopic(new_topic("a", 1, &[1])));
    assert_eq!(log.refused(resize(&[], &[], None)), Refusal::BadReplacement);
    assert_eq!(log.refused(resize(&[1001], &[], None)), Refusal::BadReplacement, "none is left");
    assert_eq!(log.refused(resize(&[], &[(2, 7), (2, 8)], None)), Refusal::BadReplacement);
    for _ in 0..2 {
        assert_eq!(log.apply(resize(&[], &[(2, 7), (3, 8)], None)), set(7));
    }
    for step in [Promote, Promote, Finish, Finish] {
        assert_eq!(log.apply(advance(0, 7, step)), set(7), "{step:?}");
    }
    assert_eq!(replicas(&log), [(1, 1001), (2, 7), (3, 8)]);
    assert_eq!(log.apply(resize(&[], &[(2, 7), (3, 8)], None)), set(7), "a late retry");

    assert_eq!(log.apply(resize(&[7], &[], None)), set(7));
    assert_eq!(log.apply(advance(7, 0, Cancel)), set(7));
    assert_eq!(log.refused(advance(7, 0, Finish)), Refusal::NoReplacement);
    log.apply(resize(&[1001, 8], &[], None));
    for step in [Promote, Finish, Finish] {
        assert_eq!(log.apply(advance(1001, 0, step)), set(1001), "{step:?}");
    }
    assert_eq!(replicas(&log), [(2, 7)]);
    assert!(log.state.is_removed(ReplicaId::new(8)));
    assert_eq!(log.apply(resize(&[1001, 8], &[], None)), set(1001), "a late retry");
}

fn remove_node(node: u64, is_last: bool) -> Command {
    let (node, incarnation) = (NodeId::new(node), ReplicaId::new(10 + node));
    Command::RemoveNode(RemoveNode { node, incarnation, is_last })
}

#[test]
fn node_is_forgotten_once_it_has_no_replicas() {
    let mut log = log_with_topic();
    let gone = |node| Outcome::NodeRemoved { node: NodeId::new(node) };
    assert_eq!(log.refused(remove_node(4, true)), Refusal::NodeInUse { node: NodeId::new(4) });
    for node in [1, 4] {
        assert_eq!(log.apply(remove_node(node, false)), gone(node));
        assert!(log.state.is_leaving(NodeId::new(node)));
    }
    assert_eq!(log.refused(remove_node(1, true)), Refusal::NodeInUse { node: NodeId::new(1) });
    for _ in 0..2 {
        assert_eq!(log.apply(remove_node(4, true)), gone(4));
    }
    assert_eq!(log.state.node(NodeId::new(4)), None);
    let returned = Command::RegisterNode(node(4, 14));
    assert_eq!(log.refused(returned), Refusal::IncarnationRetired);
    log.apply(Command::RegisterNode(node(4, 99)));
    assert_eq!(log.apply(remove_node(4, false)), gone(4), "a late retry");
    assert!(!log.state.is_leaving(NodeId::new(4)), "another machine has the id now");
    for node in [2, 3] {
        log.apply(remove_node(node, false));
    }
    let last = RemoveNode { node: NodeId::new(4), incarnation: ReplicaId::new(99), is_last: false };
    assert_eq!(log.refused(Command::RemoveNode(last)), Refusal::LastNode);
}

mod random {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn command() -> impl Strategy<Value = Command> {
        let name = proptest::sample::select(vec!["a", "b", "c"]);
        let id = 0..4u8;
        let new = (name.clone(), id.clone(), vec(0..5u64, 0..4))
            .prop_map(|(name, id, nodes)| Command::CreateTopic(new_topic(name, id, &nodes)));
        let alter = (name.clone(), id.clone(), 0..3u8).prop_map(|(name, id, value)| {
            Command::AlterTopic(TopicChange {
                name: name.into(),
                topic: topic_id(id),
                set: Settings::from([("retention.ms".into(), value.to_string())]),
                unset: vec!["segment.ms".into()],
                replication_factor: Some(value.into()).filter(|factor| *factor > 0),
            })
        });
        let mark = (id.clone(), 0..3u32, proptest::option::of(1000..1005u64)).prop_map(
            |(id, partition, replica)| {
                Command::MarkFormed(vec![FormedMark {
                    topic: topic_id(id),
                    partition: PartitionId::new(partition),
                    replica: replica.map(ReplicaId::new),
                }])
            },
        );
        let small = || (0..4u64).prop_map(|n| [1001, 1002, 7, 8][usize::try_from(n).unwrap()]);
        let replaced = (small(), 0..5u64, small(), proptest::option::of(small()))
            .prop_map(|(old, node, new, instead_of)| replace(old, node, new, instead_of));
        let resized = (vec(small(), 0..3), vec((0..5u64, small()), 0..3))
            .prop_map(|(old, new)| resize(&old, &new, None));
        let step = proptest::sample::select(vec![
            ReplacementStep::Promote,
            ReplacementStep::Finish,
            ReplacementStep::Cancel,
        ]);
        let some = || prop_oneof![3 => small(), 1 => Just(0)];
        let advanced = (some(), some(), step).prop_map(|(old, new, step)| advance(old, new, step));
        let removed =
            (0..5u64, 0..20u64, any::<bool>()).prop_map(|(node, incarnation, is_last)| {
                let (node, incarnation) = (NodeId::new(node), ReplicaId::new(incarnation));
                Command::RemoveNode(RemoveNode { node, incarnation, is_last })
            });
        prop_oneof![
            6 => replaced,
            6 => resized,
            8 => advanced,
            2 => removed,
            1 => (1..3u8).prop_map(|n| Command::FormCluster {
                cluster: ClusterId::from_bytes([n; 16]),
                level: FeatureLevel::BASE,
            }),
            4 => (0..5u64, 0..8u64).prop_map(|(id, inc)| Command::RegisterNode(node(id, inc))),
            6 => new,
            2 => alter,
            3 => (name, id).prop_map(|(name, id)| Command::DeleteTopic {
                name: name.into(),
                topic: topic_id(id),
            }),
            2 => mark,
            1 => (0..10u64).prop_map(|count| Command::AllocateProducers { count }),
            1 => (0..2u32).prop_map(|level| Command::FinalizeLevel {
                level: FeatureLevel::new(level),
            }),
        ]
    }

    /// Checks the invariants of the partition whose replicas are replaced.
    fn check_replacements(state: &State) -> Result<(), TestCaseError> {
        for (id, partition) in state.partitions().filter(|(id, _)| *id == place()) {
            let members: Vec<_> = partition.members().collect();
            let ids: BTreeSet<_> = members.iter().map(|held| held.id).collect();
            prop_assert_eq!(ids.len(), members.len(), "repeated replica id in {}", id);
            prop_assert!(ids.iter().all(|id| !state.is_removed(*id)), "a removed id is used again");
            let nodes: BTreeSet<_> = partition.replicas.iter().map(|held| held.node).collect();
            prop_assert_eq!(
                nodes.len(),
                partition.replicas.len(),
                "several replicas on one node in {}",
                id
            );
            if let Some(now) = &partition.replacement {
                let ids = partition.replica_ids();
                prop_assert!(now.old.iter().all(|old| ids.contains(old)));
            }
            prop_assert!(!partition.replicas.is_empty());
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn replacements_keep_the_placement_valid(commands in vec(command(), 0..120)) {
            let mut log = log_with_topic();
            for command in commands {
                let before = log.state.clone();
                let outcome = log.apply(command);
                check_replacements(&log.state)?;
                if let Outcome::Refused(_) = outcome {
                    let after = State { applied: before.applied, ..log.state.clone() };
                    prop_assert_eq!(after, before, "a refused command changed the state");
                }
            }
        }

        #[test]
        fn state_from_a_snapshot_behaves_like_the_original(
            before in vec(command(), 0..40),
            after in vec(command(), 0..20),
        ) {
            let mut log = Log::new();
            log.apply(Command::FormCluster { cluster: CLUSTER, level: FeatureLevel::BASE });
            for command in before {
                log.apply(command);
            }
            let state = State::decode(&log.state.encode()).unwrap();
            prop_assert_eq!(&state, &log.state);
            let mut restored = Log { state, index: log.index };
            for command in after {
                let decoded = Command::decode(&command.encode()).unwrap();
                let outcome = restored.apply(decoded);
                prop_assert_eq!(outcome, log.apply(command));
                prop_assert_eq!(Outcome::decode(&outcome.encode()), Ok(outcome));
            }
            prop_assert_eq!(restored.state.encode(), log.state.encode());
        }
    }
}
