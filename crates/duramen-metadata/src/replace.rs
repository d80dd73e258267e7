//! Planning of replacements: repairs of lost replicas, and moves requested by an operator.

use std::collections::BTreeSet;

use duramen_types::{NodeId, PartitionId, ReplicaId, TopicId, TopicPartition};

use crate::command::{AdvanceReplacement, Command, ReplaceReplicas, ReplacementStep};
use crate::state::State;
use crate::topic::{Partition, Replacement, Replica};

/// Smallest replication factor at which a lost replica can be repaired. Below it, the remaining
/// ones are not a majority.
const REPAIRABLE_MIN: usize = 3;

/// Why a replica cannot be moved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplaceError {
    /// The topic or partition does not exist.
    #[error("partition {partition} of topic {name:?} does not exist")]
    UnknownPartition {
        /// The topic's name.
        name: Box<str>,
        /// The partition.
        partition: PartitionId,
    },
    /// The node has no replica of the partition.
    #[error("node {node} has no replica of the partition")]
    NoReplica {
        /// The node.
        node: NodeId,
    },
    /// The node already has a replica of the partition.
    #[error("node {node} already has a replica of the partition")]
    HasReplica {
        /// The node.
        node: NodeId,
    },
    /// The node does not exist.
    #[error("node {node} does not exist")]
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// The node is being removed from the cluster.
    #[error("node {node} is being removed from the cluster")]
    Leaving {
        /// The node.
        node: NodeId,
    },
    /// The replicas of the partition are being changed. Only one change is possible at a time.
    #[error("replicas of the partition are already being changed, on node {node}")]
    UnderWay {
        /// The node of the new replica, or of the one that leaves if there is no new one.
        node: NodeId,
    },
    /// The number of nodes differs from the number of replicas, which is the same for all
    /// partitions of a topic.
    #[error(
        "the partition has {replicas} replicas, not {asked}: change the topic's number of replicas"
    )]
    OtherCount {
        /// The number of different nodes in the request.
        asked: usize,
        /// The number of replicas.
        replicas: usize,
    },
    /// There is no change to cancel.
    #[error("the partition's replicas are not being changed")]
    NoChange,
    /// There is no such move to cancel.
    #[error("no replica of the partition is being moved from node {from} to node {to}")]
    NoMove {
        /// The node of the old replica.
        from: NodeId,
        /// The node of the new replica.
        to: NodeId,
    },
}

/// Plans the replacement of a lost or damaged replica by a new one on the same node. Returns `None`
/// if this is currently unnecessary or impossible: a replica of the partition is already being
/// replaced, or the remaining replicas have no majority to add a new one.
pub fn plan_repair(
    state: &State,
    id: TopicPartition,
    lost: ReplicaId,
    random: &mut dyn FnMut() -> u64,
) -> Option<Command> {
    let partition = state.partition(id)?;
    let (old, node, instead_of) = match &partition.replacement {
        // The new replica was lost before it could vote, so another one supersedes it.
        Some(now) if now.adds(lost) && !now.promoting => match (&now.old[..], &now.new[..]) {
            ([old], [new]) => (*old, new.node, Some(lost)),
            // Further replicas are planned again, perhaps on other nodes.
            _ => return Some(cancel(id, now)),
        },
        Some(_) => return None,
        None => {
            let held = partition.replicas.iter().find(|held| held.id == lost)?;
            if !partition.formed || partition.replicas.len() < REPAIRABLE_MIN {
                return None;
            }
            (lost, held.node, None)
        }
    };
    if state.is_leaving(node) {
        return None;
    }
    let new = vec![draw(state, (partition, &[]), node, random)];
    let (topic, partition) = (id.topic, id.partition);
    let old = vec![old];
    Some(Command::ReplaceReplicas(ReplaceReplicas { topic, partition, old, new, instead_of }))
}

/// Cancels a replacement.
pub(crate) fn cancel(id: TopicPartition, now: &Replacement) -> Command {
    let (topic, partition, (old, new)) = (id.topic, id.partition, now.key());
    let step = ReplacementStep::Cancel;
    Command::AdvanceReplacement(AdvanceReplacement { topic, partition, old, new, step })
}

/// Plans the move of a replica to a node without a replica of the partition. Returns `None` if the
/// move is already in progress.
///
/// # Errors
/// Returns a [`ReplaceError`] if the replica cannot be moved.
pub fn plan_move_replica(
    state: &State,
    (name, id): (&str, PartitionId),
    (from, to): (NodeId, NodeId),
    random: &mut dyn FnMut() -> u64,
) -> Result<Option<Command>, ReplaceError> {
    let (topic, partition) = find(state, name, id)?;
    state.node(to).ok_or(ReplaceError::UnknownNode { node: to })?;
    if state.is_leaving(to) {
        return Err(ReplaceError::Leaving { node: to });
    }
    let held = partition.replica_on(from).ok_or(ReplaceError::NoReplica { node: from })?;
    if partition.replica_on(to).is_some() {
        return Err(ReplaceError::HasReplica { node: to });
    }
    if let Some(now) = &partition.replacement {
        if is_move(now, held.id, to) {
            return Ok(None);
        }
        return Err(under_way(partition, now));
    }
    let (old, new) = (vec![held.id], vec![draw(state, (partition, &[]), to, random)]);
    let replace = ReplaceReplicas { topic, partition: id, old, new, instead_of: None };
    Ok(Some(Command::ReplaceReplicas(replace)))
}

fn under_way(partition: &Partition, now: &Replacement) -> ReplaceError {
    let leaving = partition.replicas.iter().find(|held| now.old.contains(&held.id));
    let node = now.new.first().or(leaving).map_or(NodeId::ZERO, |replica| replica.node);
    ReplaceError::UnderWay { node }
}

/// Plans the move of a partition to exactly these nodes, in any order. Returns `None` if the
/// partition is already there or moving there.
///
/// # Errors
/// Returns a [`ReplaceError`] if the partition cannot move there.
pub fn plan_reassign(
    state: &State,
    (name, id): (&str, PartitionId),
    nodes: &[NodeId],
    random: &mut dyn FnMut() -> u64,
) -> Result<Option<Command>, ReplaceError> {
    let (topic, partition) = find(state, name, id)?;
    let wanted: BTreeSet<NodeId> = nodes.iter().copied().collect();
    let (asked, replicas) = (wanted.len(), partition.replicas.len());
    if asked != replicas {
        return Err(ReplaceError::OtherCount { asked, replicas });
    }
    for node in &wanted {
        state.node(*node).ok_or(ReplaceError::UnknownNode { node: *node })?;
        if state.is_leaving(*node) {
            return Err(ReplaceError::Leaving { node: *node });
        }
    }
    let leaving = partition.replicas.iter().filter(|held| !wanted.contains(&held.node));
    let old: Vec<ReplicaId> = leaving.map(|held| held.id).collect();
    let joining = wanted.into_iter().filter(|node| partition.replica_on(*node).is_none());
    let joining: Vec<NodeId> = joining.collect();
    if let Some(now) = &partition.replacement {
        let is_same = now.old == old && now.new.iter().map(|new| new.node).eq(joining);
        return if is_same { Ok(None) } else { Err(under_way(partition, now)) };
    }
    let mut new = Vec::with_capacity(joining.len());
    for node in joining {
        new.push(draw(state, (partition, &new), node, random));
    }
    let replace = ReplaceReplicas { topic, partition: id, old, new, instead_of: None };
    Ok((!replace.old.is_empty()).then_some(Command::ReplaceReplicas(replace)))
}

/// Plans the cancellation of the current change of a partition's replicas.
///
/// # Errors
/// Returns a [`ReplaceError`] if there is none.
pub fn plan_cancel_change(
    state: &State,
    (name, id): (&str, PartitionId),
) -> Result<Command, ReplaceError> {
    let (topic, partition) = find(state, name, id)?;
    let now = partition.replacement.as_ref().ok_or(ReplaceError::NoChange)?;
    Ok(cancel(TopicPartition { topic, partition: id }, now))
}

/// Whether a replacement moves this replica to this node.
fn is_move(now: &Replacement, from: ReplicaId, to: NodeId) -> bool {
    now.old == [from] && now.new.len() == 1 && now.new[0].node == to
}

/// Plans the cancellation of a move.
///
/// # Errors
/// Returns a [`ReplaceError`] if there is no such move.
pub fn plan_cancel_move(
    state: &State,
    (name, id): (&str, PartitionId),
    (from, to): (NodeId, NodeId),
) -> Result<Command, ReplaceError> {
    let (topic, partition) = find(state, name, id)?;
    let none = ReplaceError::NoMove { from, to };
    let old = partition.replica_on(from).ok_or(none.clone())?.id;
    let now = partition.replacement.as_ref().filter(|now| is_move(now, old, to)).ok_or(none)?;
    Ok(cancel(TopicPartition { topic, partition: id }, now))
}

fn find<'a>(
    state: &'a State,
    name: &str,
    partition: PartitionId,
) -> Result<(TopicId, &'a Partition), ReplaceError> {
    let found = state.topic(name).and_then(|topic| Some((topic.id, topic.partition(partition)?)));
    found.ok_or_else(|| ReplaceError::UnknownPartition { name: name.into(), partition })
}

/// Creates a replica with an unused id. `others` join the partition at the same time.
pub(crate) fn draw(
    state: &State,
    (partition, others): (&Partition, &[Replica]),
    node: NodeId,
    random: &mut dyn FnMut() -> u64,
) -> Replica {
    let mut id = ReplicaId::new(random());
    let is_used = |id| {
        id == ReplicaId::ZERO
            || partition.member(id).is_some()
            || others.iter().any(|other| other.id == id)
            || state.is_removed(id)
    };
    while is_used(id) {
        id = ReplicaId::new(id.get().wrapping_add(1));
    }
    Replica { node, id, formed: false }
}

#[cfg(test)]
mod tests {
    use duramen_types::{ClusterId, FeatureLevel, MetadataIndex, Timestamp};

    use super::*;
    use crate::command::{FormedMark, NewTopic};
    use crate::config::Settings;
    use crate::topic::Node;

    const ID: TopicPartition =
        TopicPartition { topic: TopicId::from_bytes([1; 16]), partition: PartitionId::new(0) };

    /// Four nodes, and a topic on the first `replicas` of them whose Raft group is formed.
    fn state(replicas: u64) -> State {
        let mut commands = vec![Command::FormCluster {
            cluster: ClusterId::from_bytes([1; 16]),
            level: FeatureLevel::BASE,
        }];
        commands.extend((1..=4).map(|id| {
            Command::RegisterNode(Node {
                id: NodeId::new(id),
                incarnation: ReplicaId::new(100 + id),
                client_address: String::new(),
                peer_address: String::new(),
                http_address: String::new(),
                external: Default::default(),
                kafka_address: String::new(),
                rack: String::new(),
                version: String::new(),
                replicas_max: 0,
            })
        }));
        let replica = |node| Replica {
            node: NodeId::new(node),
            id: ReplicaId::new(1000 + node),
            formed: false,
        };
        let replicas = (1..=replicas).map(replica).collect();
        commands.push(Command::CreateTopic(NewTopic {
            name: "a".into(),
            id: ID.topic,
            replication_factor: 3,
            partitions: vec![Partition { replicas, ..Partition::default() }],
            settings: Settings::new(),
            created_at: Timestamp::EPOCH,
        }));
        let (topic, partition) = (ID.topic, ID.partition);
        commands.push(Command::MarkFormed(vec![FormedMark { topic, partition, replica: None }]));
        let mut state = State::default();
        for (index, command) in (1..).zip(commands) {
            state.apply(MetadataIndex::new(index), &command);
        }
        state
    }

    fn apply(state: &mut State, command: &Command) {
        let index = MetadataIndex::new(state.applied().get() + 1);
        let outcome = state.apply(index, command);
        assert!(!matches!(outcome, crate::Outcome::Refused(_)), "{outcome:?}");
    }

    fn repair(state: &State, lost: u64, random: u64) -> Option<ReplaceReplicas> {
        match plan_repair(state, ID, ReplicaId::new(lost), &mut || random) {
            Some(Command::ReplaceReplicas(replace)) => Some(replace),
            Some(other) => panic!("{other:?}"),
            None => None,
        }
    }

    fn step(new: u64, step: ReplacementStep) -> Command {
        let (topic, partition) = (ID.topic, ID.partition);
        let (old, new) = (ReplicaId::new(1002), ReplicaId::new(new));
        Command::AdvanceReplacement(AdvanceReplacement { topic, partition, old, new, step })
    }

    #[test]
    fn lost_replica_is_replaced_on_its_node_with_a_new_id() {
        let mut state = state(3);
        let planned = repair(&state, 1002, 1001).unwrap();
        assert_eq!(planned.new[0].node, NodeId::new(2));
        assert_eq!(planned.new[0].id, ReplicaId::new(1004), "existing ids are skipped");
        assert_eq!(repair(&state, 0, 5), None);
        apply(&mut state, &Command::ReplaceReplicas(planned));
        assert_eq!(repair(&state, 1002, 5), None, "already in progress");
        assert_eq!(repair(&state, 1001, 5), None, "one at a time");
        let again = repair(&state, 1004, 5).unwrap();
        assert_eq!(again.old, [ReplicaId::new(1002)]);
        assert_eq!(again.instead_of, Some(ReplicaId::new(1004)));
        apply(&mut state, &Command::ReplaceReplicas(again));
        apply(&mut state, &step(5, ReplacementStep::Promote));
        assert_eq!(
            repair(&state, 5, 6),
            None,
            "a replica that may vote is replaced only after its promotion"
        );
        apply(&mut state, &step(5, ReplacementStep::Finish));
        assert_eq!(repair(&state, 5, 6).unwrap().old, [ReplicaId::new(5)]);
    }

    #[test]
    fn partition_moves_to_the_given_nodes() {
        let mut state = state(3);
        let mut random = 0;
        let mut plan = |state: &State, nodes: &[u64]| {
            let nodes: Vec<_> = nodes.iter().copied().map(NodeId::new).collect();
            let mut random = || {
                random += 1;
                random
            };
            plan_reassign(state, ("a", ID.partition), &nodes, &mut random)
        };
        assert_eq!(plan(&state, &[3, 1, 2]), Ok(None), "the order does not matter");
        for (nodes, expected) in [
            (&[1, 2][..], ReplaceError::OtherCount { asked: 2, replicas: 3 }),
            (&[1, 2, 2], ReplaceError::OtherCount { asked: 2, replicas: 3 }),
            (&[1, 2, 9], ReplaceError::UnknownNode { node: NodeId::new(9) }),
        ] {
            assert_eq!(plan(&state, nodes), Err(expected), "{nodes:?}");
        }
        assert_eq!(plan_cancel_change(&state, ("a", ID.partition)), Err(ReplaceError::NoChange));
        let replace = plan(&state, &[4, 2, 3]).unwrap().unwrap();
        apply(&mut state, &replace);
        assert_eq!(plan(&state, &[2, 3, 4]), Ok(None), "already in progress");
        let other = plan(&state, &[1, 2, 3]);
        assert_eq!(other, Err(ReplaceError::UnderWay { node: NodeId::new(4) }));
        let cancel = plan_cancel_change(&state, ("a", ID.partition)).unwrap();
        apply(&mut state, &cancel);
        assert_eq!(plan(&state, &[1, 2, 3]), Ok(None));
    }

    #[test]
    fn replacement_requires_a_majority() {
        assert_eq!(repair(&state(2), 1002, 5), None);
        assert_eq!(repair(&state(1), 1001, 5), None);
    }

    #[test]
    fn move_requires_a_node_without_a_replica_and_can_be_cancelled() {
        let mut state = state(3);
        let node = NodeId::new;
        let id = PartitionId::new(0);
        let plan = |state: &State, from, to| {
            plan_move_replica(state, ("a", id), (node(from), node(to)), &mut || 77)
        };
        assert_eq!(plan(&state, 1, 2), Err(ReplaceError::HasReplica { node: node(2) }));
        assert_eq!(plan(&state, 1, 1), Err(ReplaceError::HasReplica { node: node(1) }));
        assert_eq!(plan(&state, 4, 1), Err(ReplaceError::NoReplica { node: node(4) }));
        assert_eq!(plan(&state, 1, 9), Err(ReplaceError::UnknownNode { node: node(9) }));
        let command = plan(&state, 1, 4).unwrap().unwrap();
        apply(&mut state, &command);
        assert_eq!(plan(&state, 1, 4), Ok(None), "already in progress");
        assert_eq!(plan(&state, 2, 4), Err(ReplaceError::UnderWay { node: node(4) }));
        let cancel =
            |state: &State, from, to| plan_cancel_move(state, ("a", id), (node(from), node(to)));
        assert!(matches!(cancel(&state, 2, 4), Err(ReplaceError::NoMove { .. })));
        let command = cancel(&state, 1, 4).unwrap();
        apply(&mut state, &command);
        assert!(matches!(cancel(&state, 1, 4), Err(ReplaceError::NoMove { .. })));
        let missing = plan_move_replica(&state, ("b", id), (node(1), node(4)), &mut || 7);
        assert!(matches!(missing, Err(ReplaceError::UnknownPartition { .. })));
    }
}
