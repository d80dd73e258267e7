//! Descriptions of the cluster.

use duramen_boxed::boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use duramen_metadata::{
    Command, Node, Outcome, Refusal, RemoveError, check_room, plan_finalize, plan_remove_node,
};
use duramen_node::reports;
use duramen_raft::{ClockState, Copying, GroupId, Sickness};
use duramen_types::label::{POSITION_IDS_PENDING, POSITION_IDS_UNTIL};
use duramen_types::{ClusterId, FeatureLevel, MetadataIndex, NodeId};

use super::Admin;
use super::partition_counts::PartitionCounts;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};

/// The state of the cluster, as known to one node.
#[derive(Clone, Debug)]
pub struct ClusterDescription {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The cluster's nodes.
    pub nodes: Vec<NodeDescription>,
    /// The node that created the description.
    pub this_node: NodeId,
    /// Leader of the metadata group, if known.
    pub controller: Option<NodeId>,
    /// The metadata index of the description.
    pub metadata_index: MetadataIndex,
    /// Number of topics.
    pub topics: usize,
    /// Number of partitions of all topics.
    pub partitions: usize,
    /// Number of partitions with a replica on this node but without a known leader.
    pub leaderless: usize,
    /// Its feature level.
    pub level: FeatureLevel,
}

/// The result of raising the cluster's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finalized {
    /// The current level.
    pub level: FeatureLevel,
    /// The previous level; equal to the current one if nothing changed.
    pub previous: FeatureLevel,
    /// The metadata index of this information.
    pub metadata_index: MetadataIndex,
}

/// The state of a node, as known to another one.
#[derive(Clone, Debug)]
pub struct NodeDescription {
    /// The node's id and addresses.
    pub node: Node,
    /// Whether it votes in the metadata group.
    pub metadata_voter: bool,
    /// Whether the describing node can reach it.
    pub alive: bool,
    /// Number of partitions that it leads, if known to the describing node.
    pub leaders: usize,
    /// Number of replicas placed on it.
    pub replicas: usize,
    /// The newest feature level that the node supports; `None` if the answering node cannot reach
    /// it.
    pub level: Option<FeatureLevel>,
    /// Whether it is being removed from the cluster.
    pub leaving: bool,
    /// Whether it rejects records because its disk is nearly full.
    pub disk_full: bool,
    /// How far its clock is ahead of those of a majority, in milliseconds. `None` if its clock is
    /// not known, or if no majority agrees.
    pub clock_ahead_ms: Option<i64>,
    /// Why it has stepped aside.
    pub sickness: Option<Sickness>,
    /// What its replicas have left to copy.
    pub copying: Copying,
}

impl Admin {
    /// Describes the cluster. Every user may call this, because clients need the nodes.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the node is not ready.
    #[boxed]
    pub async fn describe_cluster(
        &self,
        session: &Session,
        index: MetadataIndex,
    ) -> Result<ClusterDescription, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.metadata().wait_for(index).await?;
        let state = local.metadata().state().clone();
        let voters = local
            .host
            .group(GroupId::Metadata)
            .map(|group| group.established_voters())
            .unwrap_or_default();
        let size = (state.applied(), state.partition_count());
        let counts = self.partition_counts.get(size, || PartitionCounts::of(local, &state));
        let clocks = local.clocks();
        let is_time_known = clocks.state != ClockState::Unknown;
        let nodes = state.nodes().map(|node| NodeDescription {
            node: node.clone(),
            metadata_voter: voters.contains(&node.incarnation),
            alive: local.host.is_node_up(node.id),
            leaders: counts.leaders.get(&node.id).copied().unwrap_or(0),
            replicas: counts.replicas.get(&node.id).copied().unwrap_or(0),
            level: local.host.node_level(node.id),
            disk_full: local.is_disk_full(node.id),
            leaving: state.is_leaving(node.id),
            clock_ahead_ms: clocks.ahead_ms.get(&node.id).copied().filter(|_| is_time_known),
            sickness: local.host.sickness(node.id),
            copying: local.host.copying(node.id),
        });
        Ok(ClusterDescription {
            cluster: local.writer.cluster,
            nodes: nodes.collect(),
            this_node: local.host.identity().node,
            controller: local.controller(),
            metadata_index: state.applied(),
            topics: state.topic_count(),
            partitions: state.partition_count(),
            leaderless: counts.leaderless,
            level: state.level(),
        })
    }

    /// Raises the cluster's feature level to the newest one that all nodes support.
    ///
    /// # Errors
    /// [`BrokerError::Finalize`] if a node is too old or cannot be reached.
    #[boxed]
    pub async fn finalize_cluster(&self, session: &Session) -> Result<Finalized, BrokerError> {
        let local = self.gate.admit_operator(session, "finalize the feature level")?;
        let state = local.metadata().state().clone();
        let (previous, metadata_index) = (state.level(), state.applied());
        let nodes = state.nodes().map(|node| node.id);
        let asked = |node| {
            if is_planted(Planted::FinalizeDespiteOldNodes) { local.options.id } else { node }
        };
        let supported = nodes.filter_map(|node| Some((node, local.host.node_level(asked(node))?)));
        let Some(command) = plan_finalize(&state, &supported.collect())? else {
            end_position_ids(local).await?;
            return Ok(Finalized { level: previous, previous, metadata_index });
        };
        match local.writer.propose(&command).await? {
            (metadata_index, Outcome::LevelFinalized { level }) => {
                Rare::LevelIsRaised.reach();
                tracing::info!(%level, %previous, "the cluster's feature level was raised");
                end_position_ids(local).await?;
                Ok(Finalized { level, previous, metadata_index })
            }
            (_, Outcome::Refused(refusal)) => Err(refusal.into()),
            (metadata_index, _) => Ok(Finalized { level: previous, previous, metadata_index }),
        }
    }

    /// Cancels the removal of a node. Returns the metadata index of the change.
    ///
    /// # Errors
    /// [`BrokerError::Remove`] if the node is gone.
    #[boxed]
    pub async fn keep_node(
        &self,
        session: &Session,
        node: NodeId,
    ) -> Result<MetadataIndex, BrokerError> {
        let local =
            self.gate.admit_operator(session, &format!("cancel the removal of node {node}"))?;
        match local.writer.propose(&Command::KeepNode(node)).await? {
            (index, Outcome::NodeRegistered { .. }) => Ok(index),
            (_, Outcome::Refused(Refusal::UnknownNode { node })) => {
                Err(RemoveError::UnknownNode { node }.into())
            }
            (_, outcome) => Err(refused(outcome)),
        }
    }

    /// Starts to remove a node. The cluster then moves its replicas to other nodes and unregisters
    /// it. Returns the metadata index of the change.
    ///
    /// # Errors
    /// [`BrokerError::Remove`] if the other nodes cannot take over the node's replicas.
    #[boxed]
    pub async fn remove_node(
        &self,
        session: &Session,
        node: NodeId,
    ) -> Result<MetadataIndex, BrokerError> {
        let local = self.gate.admit_operator(session, &format!("remove node {node}"))?;
        let reports = reports::collect(local).await;
        // Another node may just have started or cancelled a removal.
        duramen_node::catch_up(local).await?;
        let state = local.metadata().state().clone();
        let command = plan_remove_node(&state, node, &local.nodes_down(&state))?;
        let Some(command) = command else { return Ok(state.applied()) };
        check_room(&state, node, &reports)?;
        match local.writer.propose(&command).await? {
            (index, Outcome::NodeRemoved { .. }) => {
                tracing::info!(%node, "the node is being removed from the cluster");
                Ok(index)
            }
            (_, outcome) => Err(refused(outcome)),
        }
    }
}

/// Lets Pub/Sub show new records with the ids of the other protocols. The command that raises the level
/// has no time, so this is a second step, which a repeated `cluster finalize` completes.
async fn end_position_ids(local: &ServingNode) -> Result<(), BrokerError> {
    if local.metadata().state().label(POSITION_IDS_UNTIL) == Some(&POSITION_IDS_PENDING.to_string())
    {
        let until =
            local.host.time().now().saturating_add_millis(crate::limits::POSITION_IDS_MARGIN_MS);
        local
            .writer
            .propose(&Command::SetLabel(
                POSITION_IDS_UNTIL.to_owned(),
                until.as_millis().to_string(),
            ))
            .await?;
    }
    Ok(())
}
