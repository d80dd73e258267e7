//! Plans the cluster's automatic changes: each partition gets as many replicas as its topic asks
//! for, and a node that is being removed loses its replicas.
//!
//! The leader of the metadata group calls [`plan_replication`] periodically. Each command is one
//! small change, so a new leader continues where the last one stopped.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use duramen_types::{FeatureLevel, NodeId, ReplicaId, TopicPartition};

use crate::command::{Command, RemoveNode, ReplaceReplicas, TopicChange};
use crate::config::Settings;
use crate::limits::REPLACEMENTS_MAX;
use crate::placement::{Candidate, place_more};
use crate::plan::internal_replicas;
use crate::replace::{cancel, draw};
use crate::report::Reports;
use crate::stalls::Stalls;
use crate::state::State;
use crate::topic::{Partition, Replacement, Replica, Topic};

/// The state of the nodes as observed by the leader of the metadata group. It is not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reachability {
    /// Nodes that do not answer.
    pub down: BTreeSet<NodeId>,
    /// The voters of the metadata group.
    pub voters: BTreeSet<ReplicaId>,
    /// Nodes that cannot receive replicas: they have been down for long, or their disks are full.
    pub unfit: BTreeSet<NodeId>,
    /// The latest reports. A node without one is assumed to have room.
    pub reports: Reports,
    /// New replicas that do not catch up. Their nodes get no further ones.
    pub stalls: Stalls,
}

impl Reachability {
    fn is_stuck(&self, new: &Replica) -> bool {
        self.unfit.contains(&new.node) || self.stalls.replicas.contains(&new.id)
    }

    /// Whether a majority of these replicas is on nodes that answer.
    fn has_majority<'a>(&self, replicas: impl Iterator<Item = &'a Replica>) -> bool {
        let (mut all, mut up) = (0, 0);
        for replica in replicas {
            all += 1;
            up += usize::from(!self.down.contains(&replica.node));
        }
        up > all / 2
    }
}

/// Plans the next change, or returns `None` if there is nothing to do at the moment.
///
/// 1. Internal topics get three replicas once there are three nodes.
/// 2. A removed node without replicas and without a vote is unregistered.
/// 3. A replacement that is no longer wanted is cancelled, and so is an automatic one to an unfit
///    node or without progress.
/// 4. A partition gets missing replicas, or loses surplus ones and those on removed nodes. Only
///    [`REPLACEMENTS_MAX`] partitions change at the same time. Changes that wait for a node that
///    is down do not count.
pub fn plan_replication(
    state: &State,
    nodes: &Reachability,
    random: &mut dyn FnMut() -> u64,
) -> Option<Command> {
    if state.level() < FeatureLevel::ONE || state.staying_nodes() == 0 {
        return None;
    }
    extend_internal(state)
        .or_else(|| forget_node(state, nodes))
        .or_else(|| change_partition(state, nodes, random))
}

fn extend_internal(state: &State) -> Option<Command> {
    let least = internal_replicas(state.staying_nodes());
    let topic = state.topics().find(|it| it.replication_factor < least && it.is_reserved());
    topic.map(|topic| {
        Command::AlterTopic(TopicChange {
            name: topic.name.clone(),
            topic: topic.id,
            set: Settings::new(),
            unset: Vec::new(),
            replication_factor: Some(least),
        })
    })
}

fn forget_node(state: &State, nodes: &Reachability) -> Option<Command> {
    let is_used =
        |node| state.partitions().any(|(_, found)| found.members().any(|held| held.node == node));
    let mut leaving = state.nodes().filter(|node| state.is_leaving(node.id));
    let unused =
        leaving.find(|node| !nodes.voters.contains(&node.incarnation) && !is_used(node.id))?;
    let (node, incarnation) = (unused.id, unused.incarnation);
    Some(Command::RemoveNode(RemoveNode { node, incarnation, is_last: true }))
}

fn change_partition(
    state: &State,
    nodes: &Reachability,
    random: &mut dyn FnMut() -> u64,
) -> Option<Command> {
    let mut under_way = 0;
    for topic in state.topics() {
        for (partition, placed) in topic.partitions() {
            let Some(now) = &placed.replacement else { continue };
            let has_next_majority =
                nodes.has_majority(placed.members().filter(|held| !now.old.contains(&held.id)));
            // If replicas are only removed, a new plan can keep those that are up.
            let keeps_wrong_replicas = now.new.is_empty() && !has_next_majority;
            let is_stuck = now.automatic && now.new.iter().any(|new| nodes.is_stuck(new));
            if !now.promoting
                && (keeps_wrong_replicas || is_stuck || is_unwanted(state, topic, placed, now))
            {
                return Some(cancel(TopicPartition { topic: topic.id, partition }, now));
            }
            let is_up = |new: &Replica| !nodes.down.contains(&new.node);
            let is_moving = nodes.has_majority(placed.replicas.iter()) && now.new.iter().all(is_up);
            under_way += usize::from(is_moving && has_next_majority);
        }
    }
    if under_way >= REPLACEMENTS_MAX {
        return None;
    }
    let candidates = state.candidates(&(&(&nodes.down | &nodes.unfit) | &nodes.stalls.nodes));
    let room = nodes.reports.room(state);
    let mut due = Vec::new();
    for topic in state.topics() {
        for (partition, placed) in topic.partitions() {
            if placed.formed && placed.replacement.is_none() && needs_resize(state, topic, placed) {
                let id = TopicPartition { topic: topic.id, partition };
                due.push((topic, partition, placed, nodes.reports.bytes(id, placed)));
            }
        }
    }
    // Consumer groups come first: they are small, and all topics need them. The largest partitions
    // follow, before smaller ones take the only room into which they fit.
    due.sort_by_key(|(topic, .., bytes)| (!topic.is_internal(), Reverse(*bytes)));
    for (topic, partition, placed, bytes) in due {
        let replicas = wanted_replicas(state, topic);
        let mut candidates = candidates.clone();
        for candidate in &mut candidates {
            candidate.avoid |= room.get(&candidate.node).is_some_and(|room| *room <= bytes);
        }
        let change = resize(state, nodes, (placed, replicas), &mut candidates, random);
        let Some((old, places)) = change else { continue };
        let mut new: Vec<Replica> = Vec::with_capacity(places.len());
        for node in places {
            new.push(draw(state, (placed, &new), node, random));
        }
        let (topic, instead_of) = (topic.id, None);
        let replace = ReplaceReplicas { topic, partition, old, new, instead_of };
        return Some(if state.level() < FeatureLevel::FOUR {
            Command::ReplaceReplicas(replace)
        } else {
            Command::ReplaceAutomatically(replace)
        });
    }
    None
}

/// Whether a node is being removed, or a partition has to change its number of replicas.
#[must_use]
pub fn is_resizing(state: &State) -> bool {
    !state.leaving.is_empty()
        || state
            .topics()
            .any(|topic| topic.partitions.iter().any(|found| needs_resize(state, topic, found)))
}

fn needs_resize(state: &State, topic: &Topic, partition: &Partition) -> bool {
    partition.replicas.len() != wanted_replicas(state, topic)
        || partition.replicas.iter().any(|held| state.is_leaving(held.node))
}

/// Returns the topic's replication factor, limited by the number of nodes.
fn wanted_replicas(state: &State, topic: &Topic) -> usize {
    let asked = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    asked.clamp(1, state.staying_nodes().max(1))
}

/// Whether a replacement is obsolete: it targets a removed node, or its result differs from the
/// topic's current replication factor.
fn is_unwanted(state: &State, topic: &Topic, partition: &Partition, now: &Replacement) -> bool {
    let is_resize = now.old.len() != now.new.len();
    let replicas = partition.next_replica_ids().len();
    now.new.iter().any(|new| state.is_leaving(new.node))
        || (is_resize && replicas != wanted_replicas(state, topic))
}

/// Returns the replicas to remove from a partition, and the nodes for new replicas.
/// Returns `None` if the nodes for the change are down or have no room.
fn resize(
    state: &State,
    nodes: &Reachability,
    (partition, wanted): (&Partition, usize),
    candidates: &mut [Candidate],
    random: &mut dyn FnMut() -> u64,
) -> Option<(Vec<ReplicaId>, Vec<NodeId>)> {
    let (leaving, mut staying): (Vec<Replica>, Vec<Replica>) =
        partition.replicas.iter().copied().partition(|held| state.is_leaving(held.node));
    let mut old: Vec<ReplicaId> = leaving.iter().map(|held| held.id).collect();
    let load = |node| candidates.iter().find(|c| c.node == node).map_or(0, |found| found.replicas);
    while staying.len() > wanted {
        // The first replica is the preferred leader, so it stays as long as the others are no
        // better.
        let cost = |at: &usize| {
            let node = staying[*at].node;
            let in_rack =
                |held: &&Replica| held.node == node || shares_rack(state, held.node, node);
            (nodes.down.contains(&node), staying.iter().filter(in_rack).count(), load(node), *at)
        };
        let surplus = (0..staying.len()).max_by_key(cost)?;
        old.push(staying.remove(surplus).id);
    }
    let held: Vec<NodeId> = staying.iter().map(|held| held.node).collect();
    let missing = wanted - staying.len();

    // All missing replicas join at once: a group of two voters would stop when either is lost.
    let new = place_more(candidates, &held, missing, random())?;
    let up = staying.iter().filter(|held| !nodes.down.contains(&held.node)).count() + new.len();
    let is_possible = nodes.has_majority(partition.replicas.iter()) && up > wanted / 2;
    is_possible.then_some((old, new))
}

fn shares_rack(state: &State, one: NodeId, other: NodeId) -> bool {
    let both = state.node(one).zip(state.node(other));
    both.is_some_and(|(one, other)| !one.rack.is_empty() && one.rack == other.rack)
}

#[cfg(test)]
mod tests {
    use duramen_types::{ClusterId, MetadataIndex, PartitionId, Timestamp, TopicId};

    use super::*;
    use crate::command::{AdvanceReplacement, FormedMark, NewTopic, ReplacementStep};
    use crate::limits::{GROUPS_TOPIC, SCHEMAS_TOPIC};
    use crate::outcome::Outcome;
    use crate::report::ReplicaLoad;
    use crate::topic::Node;

    /// A cluster whose replacements are completed as soon as they are planned.
    struct Cluster {
        state: State,
        nodes: Reachability,
        random: u64,
    }

    impl Cluster {
        fn new(nodes: u64) -> Self {
            let mut cluster =
                Self { state: State::default(), nodes: Reachability::default(), random: 5_000 };
            let (id, level) = (ClusterId::from_bytes([1; 16]), FeatureLevel::ONE);
            cluster.apply(&Command::FormCluster { cluster: id, level });
            (1..=nodes).for_each(|id| cluster.join(id));
            cluster
        }

        fn apply(&mut self, command: &Command) {
            let index = MetadataIndex::new(self.state.applied().get() + 1);
            let outcome = self.state.apply(index, command);
            assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
        }

        fn join(&mut self, id: u64) {
            self.apply(&Command::RegisterNode(Node {
                id: NodeId::new(id),
                incarnation: ReplicaId::new(100 + id),
                client_address: String::new(),
                peer_address: String::new(),
                http_address: String::new(),
                rack: String::new(),
                version: String::new(),
                replicas_max: 0,
                external: Default::default(),
                kafka_address: String::new(),
            }));
        }

        /// Creates a topic of formed partitions on these nodes.
        fn create(&mut self, name: &str, id: u8, partitions: u32, nodes: &[u64]) {
            let topic = TopicId::from_bytes([id; 16]);
            let replica = |partition: u32, node: &u64| Replica {
                node: NodeId::new(*node),
                id: ReplicaId::new(u64::from(id) * 1_000 + u64::from(partition) * 10 + node),
                formed: false,
            };
            let placed = |partition| Partition {
                replicas: nodes.iter().map(|node| replica(partition, node)).collect(),
                ..Partition::default()
            };
            self.apply(&Command::CreateTopic(NewTopic {
                name: name.into(),
                id: topic,
                replication_factor: u32::try_from(nodes.len()).unwrap(),
                partitions: (0..partitions).map(placed).collect(),
                settings: Settings::new(),
                created_at: Timestamp::EPOCH,
            }));
            let mark = |id| FormedMark { topic, partition: PartitionId::new(id), replica: None };
            self.apply(&Command::MarkFormed((0..partitions).map(mark).collect()));
        }

        fn alter(&mut self, name: &str, replicas: u32) {
            let topic = self.state.topic(name).unwrap().id;
            self.apply(&Command::AlterTopic(TopicChange {
                name: name.into(),
                topic,
                set: Settings::new(),
                unset: Vec::new(),
                replication_factor: Some(replicas),
            }));
        }

        fn remove(&mut self, node: u64) {
            let incarnation = ReplicaId::new(100 + node);
            let node = NodeId::new(node);
            self.apply(&Command::RemoveNode(RemoveNode { node, incarnation, is_last: false }));
        }

        fn plan(&mut self) -> Option<Command> {
            let mut random = || {
                self.random += 1;
                self.random
            };
            plan_replication(&self.state, &self.nodes, &mut random)
        }

        /// Applies the next change without completing it.
        fn start(&mut self) -> Option<Command> {
            let command = self.plan()?;
            self.apply(&command);
            Some(command)
        }

        /// Plans and completes changes until there are none.
        fn settle(&mut self) {
            for _ in 0..1_000 {
                let Some(command) = self.start() else { return };
                let Command::ReplaceReplicas(replace) = command else { continue };
                for step in [ReplacementStep::Promote, ReplacementStep::Finish] {
                    self.apply(&Command::AdvanceReplacement(AdvanceReplacement {
                        topic: replace.topic,
                        partition: replace.partition,
                        old: replace.old.first().copied().unwrap_or(ReplicaId::ZERO),
                        new: replace.new.first().map_or(ReplicaId::ZERO, |new| new.id),
                        step,
                    }));
                }
            }
            panic!("the changes never end");
        }

        /// The nodes of each partition's replicas.
        fn places(&self, name: &str) -> Vec<Vec<u64>> {
            let partitions = &self.state.topic(name).unwrap().partitions;
            let nodes = |partition: &Partition| {
                let mut nodes: Vec<_> = partition.replicas.iter().map(|r| r.node.get()).collect();
                nodes.sort_unstable();
                nodes
            };
            partitions.iter().map(nodes).collect()
        }
    }

    #[test]
    fn consumer_groups_get_three_replicas_when_the_third_node_joins() {
        let mut cluster = Cluster::new(1);
        cluster.create(GROUPS_TOPIC, 1, 16, &[1]);
        cluster.create("a", 2, 1, &[1]);
        cluster.create(SCHEMAS_TOPIC, 3, 1, &[1]);
        cluster.join(2);
        assert_eq!(cluster.plan(), None);
        cluster.join(3);
        cluster.settle();
        assert_eq!(cluster.places(GROUPS_TOPIC), vec![vec![1, 2, 3]; 16]);
        assert_eq!(cluster.places(SCHEMAS_TOPIC), [[1, 2, 3]]);
        assert_eq!(cluster.places("a"), [[1]], "other topics change only on request");
        cluster.join(4);
        assert_eq!(cluster.plan(), None);
    }

    #[test]
    fn topic_gets_the_replicas_that_it_asks_for() {
        let mut cluster = Cluster::new(4);
        cluster.create("a", 1, 8, &[1]);
        cluster.alter("a", 3);
        cluster.settle();
        for places in cluster.places("a") {
            assert_eq!((places.len(), places[0]), (3, 1));
        }
        let held = |node| cluster.state.replicas_on(NodeId::new(node)).count();
        assert!((2..=4).all(|node| (5..=6).contains(&held(node))), "the load is uneven");
        cluster.alter("a", 2);
        cluster.settle();
        assert!(cluster.places("a").iter().all(|places| places.len() == 2));
    }

    #[test]
    fn only_a_few_partitions_change_at_the_same_time() {
        let mut cluster = Cluster::new(3);
        cluster.create("a", 1, 8, &[1]);
        cluster.alter("a", 3);
        for _ in 0..REPLACEMENTS_MAX {
            assert!(matches!(cluster.start(), Some(Command::ReplaceReplicas(_))));
        }
        assert_eq!(cluster.plan(), None);
        // Changes that wait for node 3 do not block those of other partitions.
        cluster.nodes.down = BTreeSet::from([NodeId::new(3)]);
        cluster.create("b", 2, 1, &[1]);
        cluster.alter("b", 2);
        assert!(matches!(cluster.start(), Some(Command::ReplaceReplicas(_))));
    }

    #[test]
    fn no_replica_joins_or_leaves_while_nodes_for_a_majority_are_down() {
        let mut cluster = Cluster::new(3);
        cluster.create("a", 1, 1, &[1]);
        cluster.alter("a", 3);
        cluster.nodes.down = BTreeSet::from([NodeId::new(3)]);
        assert_eq!(cluster.plan(), None, "two voters are worse than one");
        cluster.nodes.down.clear();
        cluster.settle();
        cluster.alter("a", 1);
        cluster.nodes.down = BTreeSet::from([NodeId::new(1)]);
        cluster.settle();
        assert_ne!(cluster.places("a"), [[1]], "the node that is down loses its replica");
        cluster.alter("a", 3);
        assert_eq!(cluster.plan(), None);
    }

    #[test]
    fn replicas_move_away_from_a_removed_node() {
        let mut cluster = Cluster::new(4);
        cluster.create(GROUPS_TOPIC, 1, 16, &[1, 2, 3]);
        cluster.create("a", 2, 4, &[1]);
        cluster.nodes.voters = BTreeSet::from([ReplicaId::new(101)]);
        cluster.remove(1);
        cluster.settle();
        assert_eq!(cluster.places(GROUPS_TOPIC), vec![vec![2, 3, 4]; 16]);
        assert!(cluster.places("a").iter().all(|places| places != &[1]));
        assert!(cluster.state.node(NodeId::new(1)).is_some(), "it still votes");
        cluster.nodes.voters.clear();
        cluster.settle();
        assert_eq!(cluster.state.node(NodeId::new(1)), None);
        cluster.remove(2);
        cluster.settle();
        assert_eq!(cluster.places(GROUPS_TOPIC), vec![vec![3, 4]; 16]);
    }

    #[test]
    fn outdated_change_is_cancelled() {
        let mut cluster = Cluster::new(4);
        cluster.create("a", 1, 1, &[1]);
        cluster.alter("a", 3);
        cluster.start();
        cluster.alter("a", 1);
        let cancelled = cluster.start();
        let Some(Command::AdvanceReplacement(advance)) = cancelled else { panic!("{cancelled:?}") };
        assert_eq!(advance.step, ReplacementStep::Cancel);
        assert_eq!(cluster.plan(), None);
        cluster.alter("a", 2);
        let Some(Command::ReplaceReplicas(replace)) = cluster.start() else { panic!("no change") };
        cluster.remove(replace.new[0].node.get());
        assert!(matches!(cluster.start(), Some(Command::AdvanceReplacement(_))));
        cluster.settle();
        assert_eq!(cluster.places("a")[0].len(), 2);
    }

    #[test]
    fn cluster_of_an_earlier_feature_level_is_left_alone() {
        let mut cluster = Cluster::new(3);
        cluster.create("a", 1, 1, &[1]);
        cluster.alter("a", 3);
        cluster.state.level = FeatureLevel::BASE;
        assert_eq!(cluster.plan(), None);
    }

    #[test]
    fn reduction_is_planned_again_when_the_remaining_replica_goes_down() {
        let mut cluster = Cluster::new(3);
        cluster.create("a", 1, 1, &[1, 2, 3]);
        cluster.alter("a", 1);
        cluster.start();
        cluster.nodes.down = BTreeSet::from([NodeId::new(1)]);
        cluster.settle();
        assert_eq!(cluster.places("a"), [[2]]);
    }

    #[test]
    fn move_that_does_not_catch_up_is_cancelled_and_its_target_is_avoided() {
        let mut cluster = Cluster::new(2);
        cluster.state.level = FeatureLevel::FOUR;
        cluster.create("a", 1, 1, &[1]);
        cluster.remove(1);
        cluster.start().unwrap();
        let id = cluster.state.partitions().next().unwrap().0;
        let check = |cluster: &mut Cluster, sizes: &[u64]| {
            let mut reports = Reports::default();
            for (node, &bytes) in (1..).zip(sizes) {
                let load = ReplicaLoad { bytes, rate: None, leads: node == 1 };
                reports.0.entry(NodeId::new(node)).or_default().replicas.insert(id, load);
            }
            cluster.nodes.stalls.check(&cluster.state, &reports);
            cluster.start()
        };
        assert_eq!(check(&mut cluster, &[100, 10]), None);
        assert_eq!(check(&mut cluster, &[100]), None, "a report is missing");
        assert_eq!(check(&mut cluster, &[100, 20]), None);
        assert_eq!(check(&mut cluster, &[200, 121]), None, "it has come closer");
        assert!(matches!(check(&mut cluster, &[300, 221]), Some(Command::AdvanceReplacement(_))));
        assert_eq!(cluster.plan(), None, "node 2 is avoided until the next check");
        assert!(matches!(check(&mut cluster, &[300]), Some(Command::ReplaceAutomatically(_))));
    }

    #[test]
    fn largest_replica_of_a_removed_node_gets_the_only_room_into_which_it_fits() {
        let mut cluster = Cluster::new(3);
        cluster.create("a", 1, 2, &[3]);
        let loads = cluster.state.partitions().zip([40, 90]);
        let loads = loads.map(|((id, _), bytes)| (id, ReplicaLoad { bytes, ..Default::default() }));
        let reports = &mut cluster.nodes.reports.0;
        reports.entry(NodeId::new(3)).or_default().replicas = loads.collect();
        for (node, room) in [(1, 100), (2, 50)] {
            reports.entry(NodeId::new(node)).or_default().room_bytes = room;
        }
        cluster.create("b", 2, 5, &[2]);
        crate::check_room(&cluster.state, NodeId::new(3), &cluster.nodes.reports).unwrap();
        cluster.remove(3);
        assert!(cluster.start().is_some() && cluster.start().is_some());
    }
}
