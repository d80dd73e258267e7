//! The loads of the nodes, and the moves between them.

use std::collections::BTreeMap;

use duramen_proto::v1;
use duramen_types::{NodeId, PartitionId};

use super::{Admin, some_node};
use crate::ClientError;

/// The loads of the nodes, and moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalanceDescription {
    /// Whether the balancer is paused.
    pub paused: bool,
    /// The loads of the nodes that have answered.
    pub nodes: BTreeMap<NodeId, NodeLoad>,
    /// The moves.
    pub moves: Vec<PartitionMove>,
}

/// The load of a node, as reported by the node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLoad {
    /// The number of partitions that it leads.
    pub leaders: u64,
    /// The size of its replicas.
    pub bytes: u64,
    /// What is written to its replicas, over the last minutes.
    pub bytes_per_second: u64,
    /// Free bytes on its disk.
    pub free_bytes: u64,
}

/// The move of a replica or of a preferred leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMove {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionId,
    /// `leader`, or why a replica moves: `balance`, `drain`, `resize`, `repair` or `manual`.
    pub kind: String,
    /// The current node; `None` if a replica is added.
    pub from: Option<NodeId>,
    /// The new node; `None` if a replica is removed, or if the node is not chosen yet.
    pub to: Option<NodeId>,
    /// The bytes that are left to copy.
    pub bytes: u64,
}

impl Admin {
    /// Returns the loads of the nodes and the moves under way.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn describe_balance(&self) -> Result<BalanceDescription, ClientError> {
        self.balance(false).await
    }

    /// Returns the loads of the nodes and the balancer's next moves, also while it is paused.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn plan_balance(&self) -> Result<BalanceDescription, ClientError> {
        self.balance(true).await
    }

    /// Pauses or resumes the balancer. Moves under way continue.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn set_balance_paused(&self, paused: bool) -> Result<(), ClientError> {
        let asked = self.cluster.call_any("pause or resume the balancer", |node| async move {
            node.admin().pause_balance(v1::PauseBalanceRequest { paused }).await
        });
        self.cluster.saw_metadata_index(asked.await?.metadata_index);
        Ok(())
    }

    async fn balance(&self, plan: bool) -> Result<BalanceDescription, ClientError> {
        let metadata_index = self.cluster.metadata_index();
        let asked = self.cluster.call_any("describe the balance", |node| async move {
            node.admin().describe_balance(v1::DescribeBalanceRequest { metadata_index, plan }).await
        });
        let v1::DescribeBalanceResponse { paused, nodes, moves } = asked.await?;
        let nodes = nodes.into_iter().map(|load| {
            let v1::NodeLoad { node_id, leaders, bytes, bytes_per_second, free_bytes } = load;
            (NodeId::new(node_id), NodeLoad { leaders, bytes, bytes_per_second, free_bytes })
        });
        let moves = moves.into_iter().map(|it| PartitionMove {
            topic: it.topic,
            partition: PartitionId::new(it.partition),
            kind: it.kind,
            from: some_node(it.from),
            to: some_node(it.to),
            bytes: it.bytes,
        });
        Ok(BalanceDescription { paused, nodes: nodes.collect(), moves: moves.collect() })
    }
}
