//! Raises the cluster's feature level.
//!
//! Nodes without feature levels do not know [`Command::FinalizeLevel`]. It is only planned if each
//! registered node has reported over its peer link that it supports the new level. The supported
//! levels are not part of the replicated state: nodes with an earlier version drop unknown fields,
//! so the copies of the state would differ after an upgrade.

use std::collections::BTreeMap;

use duramen_types::{FeatureLevel, NodeId};

use crate::command::Command;
use crate::state::State;

/// Why the cluster's feature level cannot rise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FinalizeError {
    /// The cluster has no id yet.
    #[error("the cluster is not formed yet")]
    NotFormed,
    /// A node is not reachable, so its supported levels are unknown.
    #[error(
        "node {node} is not reachable, so its version is unknown: start it, or remove it from the \
         cluster, and finalize again"
    )]
    Unreachable {
        /// The node.
        node: NodeId,
    },
    /// A node supports a lower level than the others.
    #[error(
        "node {node} supports feature levels up to {supported}, but other nodes support {newest}: \
         upgrade node {node} and finalize again"
    )]
    Outdated {
        /// The node.
        node: NodeId,
        /// The newest level that it supports.
        supported: FeatureLevel,
        /// The newest level that any node supports.
        newest: FeatureLevel,
    },
}

/// Plans the command that raises the cluster's feature level to the newest one that all nodes
/// support. `supported` contains the newest level of each reachable node. Returns `None` if the
/// cluster already has the newest level.
///
/// # Errors
/// [`FinalizeError`].
pub fn plan_finalize(
    state: &State,
    supported: &BTreeMap<NodeId, FeatureLevel>,
) -> Result<Option<Command>, FinalizeError> {
    let mut levels = Vec::new();
    for node in state.nodes().map(|node| node.id) {
        let level = supported.get(&node).ok_or(FinalizeError::Unreachable { node })?;
        levels.push((*level, node));
    }
    let (Some((lowest, node)), Some((newest, _))) = (levels.iter().min(), levels.iter().max())
    else {
        return Err(FinalizeError::NotFormed);
    };
    if *lowest > state.level() {
        return Ok(Some(Command::FinalizeLevel { level: *lowest }));
    }
    if lowest < newest {
        let (node, supported, newest) = (*node, *lowest, *newest);
        return Err(FinalizeError::Outdated { node, supported, newest });
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use duramen_types::{ClusterId, MetadataIndex, ReplicaId};

    use super::*;
    use crate::outcome::Outcome;
    use crate::topic::Node;

    fn cluster(level: FeatureLevel) -> State {
        let mut state = State::default();
        let cluster = ClusterId::from_bytes([1; 16]);
        state.apply(MetadataIndex::new(1), &Command::FormCluster { cluster, level });
        for id in 1..=3 {
            let node = Node {
                id: NodeId::new(id),
                incarnation: ReplicaId::new(10 + id),
                client_address: String::new(),
                peer_address: String::new(),
                http_address: String::new(),
                external: Default::default(),
                kafka_address: String::new(),
                rack: String::new(),
                version: String::new(),
                replicas_max: 0,
            };
            state.apply(MetadataIndex::new(1 + id), &Command::RegisterNode(node));
        }
        state
    }

    fn supported(levels: &[(u64, u32)]) -> BTreeMap<NodeId, FeatureLevel> {
        levels.iter().map(|(id, level)| (NodeId::new(*id), FeatureLevel::new(*level))).collect()
    }

    #[test]
    fn level_rises_to_the_newest_that_all_nodes_support() {
        let mut state = cluster(FeatureLevel::BASE);
        let command = plan_finalize(&state, &supported(&[(1, 3), (2, 1), (3, 2)])).unwrap();
        let level = FeatureLevel::ONE;
        assert_eq!(command, Some(Command::FinalizeLevel { level }));
        let outcome = state.apply(MetadataIndex::new(9), &command.unwrap());
        assert_eq!((outcome, state.level()), (Outcome::LevelFinalized { level }, level));
        assert_eq!(plan_finalize(&state, &supported(&[(1, 1), (2, 1), (3, 1)])), Ok(None));
    }

    #[test]
    fn old_or_unreachable_node_prevents_a_higher_level() {
        let state = cluster(FeatureLevel::BASE);
        let error = plan_finalize(&state, &supported(&[(1, 1), (2, 0), (3, 1)])).unwrap_err();
        assert!(error.to_string().contains("upgrade node 2"), "{error}");
        let error = plan_finalize(&state, &supported(&[(1, 1), (2, 1)])).unwrap_err();
        assert_eq!(error, FinalizeError::Unreachable { node: NodeId::new(3) });
        assert_eq!(
            plan_finalize(&State::default(), &supported(&[])),
            Err(FinalizeError::NotFormed)
        );
    }

    #[test]
    fn level_never_falls() {
        let mut state = cluster(FeatureLevel::ONE);
        let lower = Command::FinalizeLevel { level: FeatureLevel::BASE };
        state.apply(MetadataIndex::new(9), &lower);
        let cluster = ClusterId::from_bytes([1; 16]);
        let again = Command::FormCluster { cluster, level: FeatureLevel::BASE };
        state.apply(MetadataIndex::new(10), &again);
        assert_eq!(state.level(), FeatureLevel::ONE);
        assert!(state.require(FeatureLevel::ONE).is_ok());
        let error = state.require(FeatureLevel::new(2)).unwrap_err();
        assert!(error.to_string().contains("duramen cluster finalize"), "{error}");
    }
}
