//! Properties of the balancer, and the other plans that use reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_types::{ClusterId, MetadataIndex, PartitionId, ReplicaId, Timestamp, TopicId};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::{
    AdvanceReplacement, FormedMark, NewTopic, Node, NodeReport, Outcome, PREFERRED_LEADERS_MAX,
    Partition, Reachability, RemoveError, ReplacementStep, Replica, ReplicaLoad, Settings,
    check_room, plan_move_replica, plan_remove_node, plan_replication,
};

const TOPIC: TopicId = TopicId::from_bytes([7; 16]);
const GIB: u64 = 1 << 30;

/// The nodes, bytes and rate of a partition.
type Placed = (Vec<u64>, u64, u64);

struct Cluster {
    state: State,
    placed: Vec<Placed>,
    /// The room of each node that answers.
    room: BTreeMap<u64, u64>,
}

impl Cluster {
    fn new(racks: &[&str], placed: Vec<Placed>) -> Self {
        let mut ids = (100..).map(ReplicaId::new);
        let mut replica = |node: &u64| Replica {
            node: NodeId::new(*node),
            id: ids.next().unwrap(),
            formed: false,
        };
        let partitions = placed.iter().map(|it| Partition {
            replicas: it.0.iter().map(&mut replica).collect(),
            ..Partition::default()
        });
        let topic = NewTopic {
            name: "a".into(),
            id: TOPIC,
            replication_factor: u32::try_from(placed[0].0.len()).unwrap(),
            partitions: partitions.collect(),
            settings: Settings::new(),
            created_at: Timestamp::EPOCH,
        };
        let mark = |id| FormedMark { topic: TOPIC, partition: PartitionId::new(id), replica: None };
        let marks = (0..).map(mark).take(placed.len()).collect();
        let mut new = Self { state: State::default(), placed, room: BTreeMap::new() };
        let (cluster, level) = (ClusterId::from_bytes([1; 16]), FeatureLevel::FOUR);
        new.apply(&Command::FormCluster { cluster, level });
        for (id, rack) in (1..).zip(racks) {
            new.room.insert(id, u64::MAX);
            new.apply(&Command::RegisterNode(Node {
                id: NodeId::new(id),
                incarnation: ReplicaId::new(id),
                rack: (*rack).into(),
                ..Node::default()
            }));
        }
        new.apply(&Command::CreateTopic(topic));
        new.apply(&Command::MarkFormed(marks));
        new
    }

    /// Five nodes, of which the first three have all partitions.
    fn grown(partitions: usize) -> Self {
        Self::new(&[""; 5], vec![(vec![1, 2, 3], GIB, 0); partitions])
    }

    fn apply(&mut self, command: &Command) {
        assert_eq!(&Command::decode(&command.encode()).unwrap(), command);
        let outcome = self.state.apply(MetadataIndex::new(self.state.applied().get() + 1), command);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
        assert_eq!(Outcome::decode(&outcome.encode()).unwrap(), outcome);
    }

    fn reports(&self) -> Reports {
        let reports = self.room.iter().map(|(node, room)| {
            let node = NodeId::new(*node);
            let replicas = self.state.replicas_on(node).map(|(id, _)| {
                let (_, bytes, rate) = self.placed[id.partition.get() as usize];
                (id, ReplicaLoad { bytes, rate: Some(rate), leads: true })
            });
            (
                node,
                NodeReport { free_bytes: *room, room_bytes: *room, replicas: replicas.collect() },
            )
        });
        Reports(reports.collect())
    }

    fn plan(&self, has_started: bool) -> BalancePlan {
        let reports = self.reports();
        plan_balance(&self.state, &reports, has_started, free_moves(&self.state, &reports))
    }

    fn start(&mut self, plan: &BalancePlan) {
        if let Some(command) = plan.prefer_leaders() {
            self.apply(&command);
        }
        for planned in plan.steps.concat() {
            let id = self.state.applied().get() << 20;
            self.apply(&start_move(&self.state, &planned, &mut || id).unwrap());
        }
    }

    fn finish(&mut self) {
        for (TopicPartition { topic, partition }, found) in self.state.clone().partitions() {
            let Some((old, new)) = found.replacement.as_ref().map(|it| it.key()) else { continue };
            for step in [ReplacementStep::Promote, ReplacementStep::Finish] {
                self.apply(&Command::AdvanceReplacement(AdvanceReplacement {
                    topic,
                    partition,
                    old,
                    new,
                    step,
                }));
            }
        }
    }

    fn places(&self) -> Vec<Vec<NodeId>> {
        self.state
            .partitions()
            .map(|(_, it)| it.replicas.iter().map(|held| held.node).collect())
            .collect()
    }

    /// The number of racks of each partition.
    fn racks(&self) -> Vec<usize> {
        let rack = |id: &NodeId| {
            let rack = &self.state.node(*id).unwrap().rack;
            (rack, rack.is_empty().then_some(*id))
        };
        self.places().iter().map(|it| it.iter().map(rack).collect::<BTreeSet<_>>().len()).collect()
    }

    /// Follows plans until there is none, and checks each. Returns the number of moved replicas.
    fn settle(&mut self) -> usize {
        let (mut seen, mut moved) = (BTreeSet::new(), 0);
        for round in 0..200 {
            assert!(seen.insert(self.places()), "a placement came back");
            let (plan, racks) = (self.plan(round > 0), self.racks());
            if plan.is_empty() {
                assert!(self.plan(false).is_empty(), "it would start again");
                return moved;
            }
            let moves = plan.steps.concat();
            moved += moves.len();
            for planned in moves.iter().chain(&plan.leaders) {
                assert!(self.room[&planned.to.get()] > planned.bytes, "{planned:?}");
                let held = &self.state.partition(planned.partition).unwrap().replicas;
                assert!(held.iter().all(|it| self.room.contains_key(&it.node.get())));
            }
            self.start(&plan);
            let again = self.plan(true).steps.concat();
            assert!(moves.len() + again.len() <= BALANCE_MOVES_MAX);
            assert!(again.iter().all(|a| moves.iter().all(|b| a.partition != b.partition)));
            self.finish();
            assert!(self.racks().iter().zip(racks).all(|(now, before)| *now >= before));
        }
        panic!("the moves never end");
    }

    /// Checks that leaders, replicas, bytes and rates are within a tenth of their means.
    fn assert_balanced(&self) {
        let mut sums: BTreeMap<_, _> = self.room.keys().map(|node| (*node, [0; 4])).collect();
        for (nodes, (_, bytes, rate)) in self.places().iter().zip(&self.placed) {
            for node in nodes {
                let load = [u64::from(*node == nodes[0]), 1, *bytes, *rate];
                let sum = sums.get_mut(&node.get()).unwrap();
                *sum = std::array::from_fn(|at| sum[at] + load[at]);
            }
        }
        for at in 0..4 {
            let total: u64 = sums.values().map(|sum| sum[at]).sum();
            let is_near =
                |sum: &[u64; 4]| (sum[at] * sums.len() as u64).abs_diff(total) <= total / 10;
            assert!(sums.values().all(is_near), "{sums:?}");
        }
    }

    fn remove(&mut self, node: u64) {
        let planned = plan_remove_node(&self.state, NodeId::new(node), &BTreeSet::new());
        self.apply(&planned.unwrap().unwrap());
    }

    fn replicate(&self, unfit: &[u64]) -> Option<Command> {
        let unfit = unfit.iter().copied().map(NodeId::new).collect();
        let nodes = Reachability { unfit, reports: self.reports(), ..Reachability::default() };
        plan_replication(&self.state, &nodes, &mut || self.state.applied().get() << 20)
    }
}

fn placed(nodes: u64, replicas: usize) -> impl Strategy<Value = Placed> {
    let nodes = prop::sample::subsequence((1..=nodes).collect::<Vec<_>>(), replicas);
    (nodes.prop_shuffle(), 0..8 * GIB, 0..GIB)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_cluster_settles_without_repeating_a_placement_or_breaking_a_rule(
        racks in vec(prop::sample::select(vec!["", "a", "b", "c"]), 5..8),
        placed in (1..4_usize).prop_flat_map(|replicas| vec(placed(5, replicas), 1..50)),
        (dead, full, small) in (1..14_u64, 1..14_u64, 1..14_u64),
    ) {
        let mut cluster = Cluster::new(&racks, placed);
        cluster.room.extend([(small, 4 * GIB), (full, 0)]);
        cluster.room.remove(&dead);
        cluster.settle();
    }

    #[test]
    fn grown_cluster_ends_within_a_tenth_of_the_mean(placed in vec(placed(3, 3), 50..70)) {
        let mut cluster = Cluster::new(&[""; 5], placed);
        cluster.settle();
        cluster.assert_balanced();
    }
}

#[test]
fn new_nodes_are_filled_without_needless_moves() {
    let mut cluster = Cluster::grown(40);
    assert_eq!(cluster.settle(), 46, "23 each is within a twentieth of the mean");
    cluster.assert_balanced();
}

#[test]
fn balancer_moves_only_a_few_replicas_at_the_same_time() {
    let mut cluster = Cluster::grown(40);
    let plan = cluster.plan(false);
    assert_eq!(plan.steps.concat().len(), BALANCE_MOVES_MAX);
    cluster.start(&plan);
    assert!(cluster.plan(true).steps.is_empty());
}

#[test]
fn balancer_continues_below_the_distance_at_which_it_starts() {
    for (first, starts, continues) in [(111, true, true), (110, false, true), (105, false, false)] {
        let placed = (0..200).map(|at| (vec![1 + u64::from(at >= first)], 0, 0));
        let cluster = Cluster::new(&[""; 2], placed.collect());
        assert_eq!([false, true].map(|it| !cluster.plan(it).is_empty()), [starts, continues]);
    }
}

#[test]
fn large_or_busy_replicas_are_exchanged_and_small_ones_are_not() {
    for (bytes, rate, moves) in
        [(GIB, 0, 2), (0, GIB, 2), (u64::MAX >> 4, u64::MAX, 2), (1 << 20, 1 << 10, 0)]
    {
        let placed = [vec![(vec![1], bytes, rate); 2], vec![(vec![2], 0, 0); 2]].concat();
        assert_eq!(Cluster::new(&[""; 2], placed).settle(), moves);
    }
}

#[test]
fn plan_for_five_thousand_partitions_fits_into_its_commands() {
    let plan = Cluster::grown(5_000).plan(false);
    assert_eq!((plan.leaders.len(), plan.steps.len()), (PREFERRED_LEADERS_MAX, BALANCE_MOVES_MAX));
}

#[test]
fn balancer_waits_until_a_removal_ends_or_is_cancelled() {
    let mut cluster = Cluster::grown(10);
    cluster.remove(5);
    assert!(cluster.plan(true).is_empty());
    let forget = cluster.replicate(&[]).unwrap();
    cluster.apply(&Command::KeepNode(NodeId::new(5)));
    assert!(!cluster.plan(false).is_empty());
    assert!(matches!(cluster.state.apply(MetadataIndex::new(99), &forget), Outcome::Refused(_)));
}

#[test]
fn only_automatic_moves_to_an_unfit_node_are_cancelled() {
    let mut cluster = Cluster::grown(10);
    let nodes = (NodeId::new(1), NodeId::new(4));
    let manual = plan_move_replica(&cluster.state, ("a", PartitionId::ZERO), nodes, &mut || 9);
    cluster.apply(&manual.unwrap().unwrap());
    cluster.start(&cluster.plan(false));
    cluster.apply(&Command::PauseBalance(true));
    assert_eq!(State::decode(&cluster.state.encode()).unwrap(), cluster.state);
    assert_eq!(cluster.replicate(&[]), None);
    while let Some(cancel) = cluster.replicate(&[4, 5]) {
        cluster.apply(&cancel);
    }
    let left = cluster.state.partitions().filter(|(_, it)| it.replacement.is_some());
    assert_eq!(left.map(|(id, _)| id.partition).collect::<Vec<_>>(), [PartitionId::ZERO]);
}

#[test]
fn removal_names_the_replicas_without_room_and_uses_the_nodes_with_room() {
    let mut cluster = Cluster::grown(3);
    let check = |cluster: &Cluster| check_room(&cluster.state, NodeId::new(1), &cluster.reports());
    let refused = Err(RemoveError::NoRoom { replicas: 1, bytes: GIB, examples: "a/2".into() });
    cluster.room.extend([(4, GIB / 2), (5, 2 * GIB + 1)]);
    assert_eq!(check(&cluster), refused);
    cluster.room.insert(5, 4 * GIB);
    for (replicas_max, expected) in [(2, refused), (3, Ok(()))] {
        cluster.state.nodes.get_mut(&NodeId::new(5)).unwrap().replicas_max = replicas_max;
        assert_eq!(check(&cluster), expected);
    }
    cluster.remove(1);
    while let Some(command) = cluster.replicate(&[]) {
        cluster.apply(&command);
    }
    cluster.finish();
    assert_eq!(cluster.state.replicas_on(NodeId::new(5)).count(), 3);
}

#[test]
fn rates_are_not_balanced_until_all_are_measured() {
    let cluster = Cluster::new(&[""; 2], [1, 1, 2, 2].map(|node| (vec![node], 0, GIB)).into());
    for (rate, steps) in [(None, 0), (Some(0), 1)] {
        let mut reports = cluster.reports();
        let moved = &mut reports.0.get_mut(&NodeId::new(2)).unwrap().replicas;
        moved.values_mut().for_each(|load| load.rate = rate);
        assert_eq!(plan_balance(&cluster.state, &reports, true, 8).steps.len(), steps);
    }
}

#[test]
fn concurrent_removals_leave_enough_nodes_for_all_replicas() {
    let mut cluster = Cluster::grown(1);
    let plan = |node| plan_remove_node(&cluster.state, NodeId::new(node), &BTreeSet::new());
    let [first, second, third] = [1, 2, 3].map(|node| plan(node).unwrap().unwrap());
    for command in [&first, &second, &second] {
        cluster.apply(command);
    }
    assert!(matches!(cluster.state.apply(MetadataIndex::new(99), &third), Outcome::Refused(_)));
}

#[test]
fn fewer_replicas_stay_in_different_racks() {
    let mut cluster = Cluster::new(&["a", "a", "b", "b", "c"], vec![(vec![1, 2, 3, 4, 5], 0, 0)]);
    Arc::make_mut(cluster.state.topics.get_mut(&TOPIC).unwrap()).replication_factor = 3;
    cluster.apply(&cluster.replicate(&[]).unwrap());
    cluster.finish();
    assert_eq!(cluster.places(), [[1, 3, 5].map(NodeId::new)]);
}

#[test]
fn commands_of_the_balancer_keep_their_bytes() {
    assert_eq!(Command::PauseBalance(true).encode()[..], *b"\x08\x05\xa8\x01\x01");
    assert_eq!(Command::PauseBalance(false).encode()[..], *b"\x08\x05\xa8\x01\x00");
    assert_eq!(Command::KeepNode(NodeId::new(3)).encode()[..], *b"\x08\x05\xb0\x01\x03");
    assert!(Outcome::ClusterChanged.encode().ends_with(b"\x78\x01"));
    let partition = TopicPartition { topic: TOPIC, partition: PartitionId::new(1) };
    let planned = Move { partition, from: NodeId::new(1), to: NodeId::new(4), bytes: 0 };
    let command = start_move(&Cluster::grown(2).state, &planned, &mut || 9).unwrap();
    let golden = [
        &b"\x08\x05\xa2\x01\x2a\x0a\x10"[..],
        &[7; 16],
        b"\x10\x01\x19",
        &103_u64.to_le_bytes(),
        b"\x22\x0b\x08\x04\x11",
        &9_u64.to_le_bytes(),
    ];
    assert_eq!(command.encode(), golden.concat());
}
