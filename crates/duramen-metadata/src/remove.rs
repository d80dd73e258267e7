//! Planning of the removal of a node.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use duramen_types::{NodeId, PartitionId, TopicPartition};

use crate::command::{Command, RemoveNode};
use crate::report::Reports;
use crate::state::State;

/// Number of partitions that an error names.
const EXAMPLES: usize = 10;

/// Why a node cannot be removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoveError {
    /// The node does not exist.
    #[error("node {node} does not exist")]
    UnknownNode {
        /// The node.
        node: NodeId,
    },
    /// No other node would be left.
    #[error("the last node of a cluster cannot be removed")]
    LastNode,
    /// A topic has as many replicas as there are nodes.
    #[error(
        "topic {topic:?} has {replicas} replicas, and {left} nodes would be left: add a node first, \
         or run `duramen topic alter --replicas {left} -- {topic}`"
    )]
    Needed {
        /// The topic.
        topic: Box<str>,
        /// Its number of replicas.
        replicas: u32,
        /// The number of nodes without the removed one.
        left: usize,
    },
    /// The other nodes lack disk space, or may not open enough files.
    #[error(
        "{replicas} replicas with {bytes} bytes have no room on the other nodes, among them \
         {examples}: add a node, free disk space, or raise the limit for open files (ulimit -n)"
    )]
    NoRoom {
        /// The number of replicas without room.
        replicas: usize,
        /// Their size.
        bytes: u64,
        /// The largest of them, as `TOPIC/PARTITION`.
        examples: Box<str>,
    },
    /// The node is down, and no majority of a partition's replicas is left that could replace it.
    #[error(
        "partition {partition} of topic {topic:?} has no majority without node {node}, which is down: \
         start the node, delete the topic, or see `duramen cluster recover --help`"
    )]
    NoMajority {
        /// The topic.
        topic: Box<str>,
        /// The partition.
        partition: PartitionId,
        /// The node.
        node: NodeId,
    },
}

/// Plans the removal of a node: no new replicas are placed on it, its replicas move to other nodes,
/// and then the cluster unregisters it (see [`crate::plan_replication`]). `down` are the nodes that
/// do not answer. Returns `None` if the node is being removed already.
///
/// # Errors
/// [`RemoveError`] if the other nodes cannot take over the node's replicas.
pub fn plan_remove_node(
    state: &State,
    node: NodeId,
    down: &BTreeSet<NodeId>,
) -> Result<Option<Command>, RemoveError> {
    let incarnation = state.node(node).ok_or(RemoveError::UnknownNode { node })?.incarnation;
    if state.is_leaving(node) {
        return Ok(None);
    }
    let left = state.staying_nodes() - 1;
    if left == 0 {
        return Err(RemoveError::LastNode);
    }
    for topic in state.topics() {
        let (name, replicas) = (topic.name.as_str(), topic.replication_factor);
        // The replicas of internal topics follow the number of nodes.
        if !topic.is_reserved() && usize::try_from(replicas).is_ok_and(|asked| asked > left) {
            return Err(RemoveError::Needed { topic: name.into(), replicas, left });
        }
        for (partition, placed) in topic.partitions().filter(|_| down.contains(&node)) {
            let up = placed.replicas.iter().filter(|held| !down.contains(&held.node)).count();
            if placed.replica_on(node).is_some() && up <= placed.replicas.len() / 2 {
                return Err(RemoveError::NoMajority { topic: name.into(), partition, node });
            }
        }
    }
    Ok(Some(Command::RemoveNode(RemoveNode { node, incarnation, is_last: false })))
}

/// Checks that the other nodes have room for the replicas of a node, and for those of the nodes
/// that are leaving already. A node without a report is assumed to have disk space.
///
/// # Errors
/// [`RemoveError::NoRoom`].
pub fn check_room(state: &State, node: NodeId, reports: &Reports) -> Result<(), RemoveError> {
    let room = reports.room(state);
    let others = state.candidates(&BTreeSet::new()).into_iter().filter(|it| it.node != node);
    let mut others: Vec<_> =
        others.map(|it| (room.get(&it.node).copied().unwrap_or(u64::MAX), it)).collect();
    let mut due = Vec::new();
    for topic in state.topics() {
        let wanted = others.len().min(topic.replication_factor as usize);
        for (partition, placed) in topic.partitions() {
            let (leaving, held): (Vec<_>, Vec<_>) = placed
                .next_replicas()
                .iter()
                .map(|held| held.node)
                .partition(|it| *it == node || state.is_leaving(*it));
            if !leaving.is_empty() {
                let bytes = reports.bytes(TopicPartition { topic: topic.id, partition }, placed);
                due.push((Reverse(bytes), &topic.name, partition, held, wanted));
            }
        }
    }
    due.sort_unstable();
    let (mut names, mut total) = (Vec::new(), 0_u64);
    for (Reverse(bytes), topic, partition, mut held, wanted) in due {
        for _ in 0..wanted.saturating_sub(held.len()) {
            let fitting = others.iter_mut().filter(|(room, it)| {
                *room > bytes && !it.is_overfull(1) && !held.contains(&it.node)
            });
            if let Some((room, target)) = fitting.max_by_key(|(room, _)| *room) {
                *room -= bytes;
                target.replicas += 1;
                held.push(target.node);
            } else {
                names.push(format!("{topic}/{partition}"));
                total = total.saturating_add(bytes);
            }
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    let examples = names[..names.len().min(EXAMPLES)].join(", ").into();
    Err(RemoveError::NoRoom { replicas: names.len(), bytes: total, examples })
}

#[cfg(test)]
mod tests {
    use duramen_types::{ClusterId, FeatureLevel, MetadataIndex, ReplicaId, Timestamp};

    use super::*;
    use crate::plan::{TopicRequest, plan_create_topic};
    use crate::topic::Node;

    /// Three nodes, and a topic with one partition.
    fn cluster(replicas: u32) -> State {
        let mut state = State::default();
        let (cluster, level) = (ClusterId::from_bytes([1; 16]), FeatureLevel::ONE);
        state.apply(MetadataIndex::new(1), &Command::FormCluster { cluster, level });
        for id in 1..=3 {
            let node = Node {
                id: NodeId::new(id),
                incarnation: ReplicaId::new(10 + id),
                client_address: String::new(),
                peer_address: String::new(),
                http_address: String::new(),
                rack: String::new(),
                version: String::new(),
                replicas_max: 0,
                external: Default::default(),
                kafka_address: String::new(),
            };
            state.apply(MetadataIndex::new(1 + id), &Command::RegisterNode(node));
        }
        let request = TopicRequest {
            name: "a".into(),
            replication_factor: replicas,
            ..TopicRequest::default()
        };
        let topic = plan_create_topic(&state, &request, Timestamp::EPOCH, &mut || 7).unwrap();
        state.apply(MetadataIndex::new(9), &topic);
        state
    }

    fn holder(state: &State) -> NodeId {
        state.topic("a").unwrap().partitions[0].replicas[0].node
    }

    #[test]
    fn node_is_removed_if_the_others_can_take_over() {
        let mut state = cluster(2);
        let node = holder(&state);
        let planned = plan_remove_node(&state, node, &BTreeSet::new()).unwrap().unwrap();
        state.apply(MetadataIndex::new(10), &planned);
        assert_eq!(plan_remove_node(&state, node, &BTreeSet::new()), Ok(None));
        let unknown = NodeId::new(9);
        let refused = plan_remove_node(&state, unknown, &BTreeSet::new()).unwrap_err();
        assert_eq!(refused, RemoveError::UnknownNode { node: unknown });
    }

    #[test]
    fn removal_is_rejected_if_too_few_nodes_would_remain() {
        let state = cluster(3);
        let refused = plan_remove_node(&state, NodeId::new(1), &BTreeSet::new()).unwrap_err();
        assert!(refused.to_string().contains("topic alter --replicas 2 -- a"), "{refused}");
    }

    #[test]
    fn dead_node_with_the_only_replica_cannot_be_removed() {
        let state = cluster(1);
        let node = holder(&state);
        let refused = plan_remove_node(&state, node, &BTreeSet::from([node])).unwrap_err();
        assert!(matches!(refused, RemoveError::NoMajority { .. }), "{refused}");
        assert!(plan_remove_node(&state, node, &BTreeSet::new()).unwrap().is_some());
    }

    #[test]
    fn last_node_cannot_be_removed() {
        let mut state = cluster(1);
        for id in 1..=2 {
            let planned = plan_remove_node(&state, NodeId::new(id), &BTreeSet::new()).unwrap();
            state.apply(MetadataIndex::new(10 + id), &planned.unwrap());
        }
        let refused = plan_remove_node(&state, NodeId::new(3), &BTreeSet::new()).unwrap_err();
        assert_eq!(refused, RemoveError::LastNode);
    }
}
