//! The cluster and its nodes.

use duramen_proto::v1::{self, ErrorCode};
use duramen_types::{ClusterId, NodeId};

use super::{Admin, is_in_doubt, some_node};
use crate::ClientError;
use crate::cluster::Cluster;
use crate::retry::Attempts;

/// A description of the cluster, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDescription {
    /// The id, which was assigned when the cluster was founded.
    pub id: ClusterId,
    /// The nodes.
    pub nodes: Vec<NodeDescription>,
    /// The node that responded.
    pub this_node: NodeId,
    /// The leader of the metadata group, if known.
    pub controller: Option<NodeId>,
    /// The number of topics.
    pub topics: u32,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of partitions on the responding node that currently have no leader.
    pub leaderless_partitions: u32,
    /// The feature level: which formats the nodes may write.
    pub level: u32,
}

/// The cluster's feature level before and after it was finalized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finalized {
    /// The current level.
    pub level: u32,
    /// The previous level; equal to `level` if nothing changed.
    pub previous: u32,
}

/// A description of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDescription {
    /// The node's id.
    pub id: NodeId,
    /// The address (`host:port`) for clients.
    pub address: String,
    /// The address (`host:port`) for metrics and health checks; empty if disabled.
    pub http_address: String,
    /// The address (`host:port`) for other nodes.
    pub peer_address: String,
    /// The rack or zone.
    pub rack: String,
    /// The node's version of Duramen.
    pub version: String,
    /// Whether the node is a voter in the metadata group.
    pub metadata_voter: bool,
    /// Whether the responding node has recently received a message from it.
    pub alive: bool,
    /// The number of partitions that it leads.
    pub leaders: u32,
    /// The number of partitions of which it has a replica.
    pub replicas: u32,
    /// The newest feature level that it supports; `None` if the answering node cannot reach it.
    pub level: Option<u32>,
    /// Whether it is being removed from the cluster.
    pub leaving: bool,
    /// Whether it rejects records because its disk is nearly full.
    pub disk_full: bool,
    /// How far its clock is ahead of those of a majority of the nodes, in milliseconds; `None` if that
    /// is not known.
    pub clock_ahead_ms: Option<i64>,
}

/// Whether a node is sick or catching up, as far as the responding node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeHealth {
    /// The node's id.
    pub id: NodeId,
    /// Why the node has stepped aside, such as "its disk hangs".
    pub sickness: Option<String>,
    /// An estimate of what its replicas have left to copy.
    pub copy_bytes: u64,
    /// The expected time for that in milliseconds, if the bytes are falling.
    pub copy_ms: Option<u64>,
}

impl Admin {
    /// Describes the health of each node.
    ///
    /// # Errors
    /// [`ClientError::Timeout`].
    pub async fn describe_health(&self) -> Result<Vec<NodeHealth>, ClientError> {
        let health = |node: v1::ClusterNode| NodeHealth {
            id: NodeId::new(node.node.unwrap_or_default().id),
            sickness: node.sickness,
            copy_bytes: node.copy_bytes,
            copy_ms: node.copy_ms,
        };
        Ok(self.cluster.describe_cluster().await?.nodes.into_iter().map(health).collect())
    }

    /// Describes the cluster.
    ///
    /// # Errors
    /// [`ClientError::Timeout`].
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, ClientError> {
        let answer = self.cluster.describe_cluster().await?;
        Ok(ClusterDescription {
            id: Cluster::cluster_id(&answer),
            nodes: answer.nodes.into_iter().map(describe_node).collect(),
            this_node: NodeId::new(answer.this_node),
            controller: some_node(answer.controller),
            topics: answer.topics,
            partitions: answer.partitions,
            leaderless_partitions: answer.leaderless_partitions,
            level: answer.level,
        })
    }

    /// Raises the cluster's feature level to the newest one that all nodes support. Afterwards no
    /// node can go back to an earlier version.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `INVALID_REQUEST` if a node is too old or cannot be reached.
    pub async fn finalize_cluster(&self) -> Result<Finalized, ClientError> {
        let answer = self
            .cluster
            .call_any("finalize the cluster", |node| async move {
                node.admin().finalize_cluster(v1::FinalizeClusterRequest {}).await
            })
            .await?;
        self.cluster.saw_metadata_index(answer.metadata_index);
        Ok(Finalized { level: answer.level, previous: answer.previous })
    }

    /// Cancels the removal of a node. The balancer then fills it again.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `INVALID_REQUEST` if the node is gone.
    pub async fn keep_node(&self, node: NodeId) -> Result<(), ClientError> {
        let node_id = node.get();
        let asked = self.cluster.call_any("cancel the removal", |node| async move {
            node.admin().keep_node(v1::KeepNodeRequest { node_id }).await
        });
        self.cluster.saw_metadata_index(asked.await?.metadata_index);
        Ok(())
    }

    /// Starts to remove a node. The cluster moves its replicas to other nodes in the background.
    /// The removal is complete when [`Admin::describe_cluster`] no longer lists the node.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `INVALID_REQUEST` if the node does not exist, or if the other
    /// nodes cannot take over its replicas.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), ClientError> {
        let node_id = node.get();
        let mut attempts = Attempts::new("remove the node", self.cluster.options.request_timeout);
        let result = self
            .cluster
            .call_any_counted(&mut attempts, |node| async move {
                node.admin().remove_node(v1::RemoveNodeRequest { node_id }).await
            })
            .await;
        match result {
            Ok(answer) => {
                self.cluster.saw_metadata_index(answer.metadata_index);
                Ok(())
            }
            Err(error) if is_in_doubt(&error, &attempts, &[ErrorCode::InvalidRequest]) => {
                let nodes = self.describe_cluster().await?.nodes;
                let is_removed = nodes.iter().all(|known| known.id != node || known.leaving);
                if is_removed { Ok(()) } else { Err(error) }
            }
            Err(error) => Err(error),
        }
    }
}

pub(crate) fn describe_node(node: v1::ClusterNode) -> NodeDescription {
    let reach = node.node.unwrap_or_default();
    NodeDescription {
        id: NodeId::new(reach.id),
        address: reach.address,
        http_address: reach.http_address,
        peer_address: node.peer_address,
        rack: reach.rack,
        version: node.version,
        metadata_voter: node.metadata_voter,
        alive: node.alive,
        leaders: node.leaders,
        replicas: node.replicas,
        level: node.level,
        leaving: node.leaving,
        disk_full: node.disk_full,
        clock_ahead_ms: node.clock_ahead_ms,
    }
}
