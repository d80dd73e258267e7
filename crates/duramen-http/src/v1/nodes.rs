//! Describes the nodes, removes them, and moves their leaderships away.

use std::time::Duration;

use duramen_broker::{Broker, ClusterDescription, NodeDescription, Operation, Resource, Session};
use duramen_report::numbers::rounded;
use duramen_report::objects::{ClusterJson, NodeJson};
use duramen_types::{MetadataIndex, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::peers::Question;
use super::route::{Nothing, Reply};
use super::{ApiError, Context};
use crate::limits;

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct NodeList {
    this_node: u64,
    controller: Option<u64>,
    nodes: Vec<NodeRow>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct NodeRow {
    #[serde(flatten)]
    node: NodeJson,
    /// Null if the node did not answer.
    report: Option<NodeStatus>,
}

/// What a node says about itself.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct NodeStatus {
    /// The nodes to which it has a connection, and itself.
    reaches: Vec<u64>,
    /// The partitions that it leads, among the topics that the caller may describe.
    leaders: u32,
    /// The size of its replicas of those topics.
    bytes: u64,
    free_bytes: Option<u64>,
    sync_p99_ms: Option<f64>,
    records_per_second: Option<f32>,
    bytes_per_second: Option<f32>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Leaving {
    node: u64,
    leaving: bool,
}

/// The numbers of leaderships.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct HandedOver {
    node: u64,
    moved: usize,
    failed: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Status {}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HandOver {}

pub(super) async fn cluster(context: Context, _: Nothing, _: Nothing) -> Reply<ClusterJson> {
    Ok(cluster_json(
        context.broker.admin().describe_cluster(&context.session, MetadataIndex::ZERO).await?,
    ))
}

pub(super) async fn list(context: Context, _: Nothing, _: Nothing) -> Reply<NodeList> {
    context.session.authorize(Operation::Describe, Resource::Cluster)?;
    let _turn = context.shared.start_survey().await?;
    let mut reports = context.ask_all(&Status {}).await?.answers;
    let ClusterJson { this_node, controller, nodes, .. } =
        cluster(context, Nothing {}, Nothing {}).await?;
    let rows = nodes.into_iter().map(|mut node| {
        let found = reports.iter().position(|(id, _)| *id == node.node);
        let report = found.map(|at| reports.swap_remove(at).1);
        // A node of an earlier release tells its number only when it is asked.
        node.leaders = report.as_ref().map_or(node.leaders, |it| it.leaders.max(node.leaders));
        NodeRow { node, report }
    });
    Ok(NodeList { this_node, controller, nodes: rows.collect() })
}

pub(super) async fn remove(context: Context, _: Nothing, _: Nothing) -> Reply<Leaving> {
    let node = context.path("node")?;
    context.broker.admin().remove_node(&context.session, NodeId::new(node)).await?;
    Ok(Leaving { node, leaving: true })
}

pub(super) async fn keep(context: Context, _: Nothing, _: Nothing) -> Reply<Leaving> {
    let node = context.path("node")?;
    context.broker.admin().keep_node(&context.session, NodeId::new(node)).await?;
    Ok(Leaving { node, leaving: false })
}

pub(super) async fn hand_over(context: Context, _: Nothing, _: Nothing) -> Reply<HandedOver> {
    let node = NodeId::new(context.path("node")?);
    if !context.broker.peers().node_ids(&context.session)?.1.contains(&node) {
        return Err(ApiError::invalid(format_args!("the cluster has no node {node}")));
    }
    context.ask(node, &HandOver {}).await
}

impl Question for Status {
    const NAME: &str = "status";
    type Answer = NodeStatus;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<NodeStatus> {
        let own = broker.admin().describe_node(session, false).await?;
        let nodes = broker.admin().describe_cluster(session, MetadataIndex::ZERO).await?.nodes;
        let partitions = || own.topics.iter().flat_map(|(_, partitions)| partitions);
        let latest = broker.admin().node_history(session)?.pop().map(|(_, sample)| sample);
        Ok(NodeStatus {
            reaches: nodes.iter().filter(|it| it.alive).map(|it| it.node.id.get()).collect(),
            leaders: count(partitions().filter(|it| !it.in_sync.is_empty()).count()),
            bytes: partitions().map(|it| it.bytes).sum(),
            free_bytes: own.disk_free_bytes,
            sync_p99_ms: own.sync_p99.map(|time| rounded(time.as_secs_f64() * 1e3)),
            records_per_second: latest.map(|[records, ..]| records),
            bytes_per_second: latest.map(|[_, bytes, ..]| bytes),
        })
    }
}

impl Question for HandOver {
    const NAME: &str = "hand-over";
    type Answer = HandedOver;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<HandedOver> {
        let led = broker.admin().hand_over(session, None).await?;
        let moved = led.iter().filter(|(_, is_moved)| *is_moved).count();
        Ok(HandedOver {
            node: broker.peers().node_ids(session)?.0.get(),
            moved,
            failed: led.len() - moved,
        })
    }

    fn timeout(&self) -> Duration {
        limits::WORK_TIMEOUT
    }
}

pub(super) fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

pub(super) fn ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.get()).collect()
}

pub(super) fn cluster_json(cluster: ClusterDescription) -> ClusterJson {
    let node = |found: NodeDescription| NodeJson {
        node: found.node.id.get(),
        grpc: found.node.client_address,
        http: found.node.http_address,
        peer: found.node.peer_address,
        rack: found.node.rack,
        version: found.node.version,
        alive: found.alive,
        metadata_voter: found.metadata_voter,
        leaders: count(found.leaders),
        replicas: count(found.replicas),
        level: found.level.map(|level| level.get()),
        leaving: found.leaving,
        disk_full: found.disk_full,
        clock_ahead_ms: found.clock_ahead_ms,
        sickness: found.sickness.map(|it| it.to_string()),
        copy_bytes: found.copying.bytes,
        copy_ms: found.copying.time.and_then(|it| it.as_millis().try_into().ok()),
    };
    ClusterJson {
        cluster_id: cluster.cluster.to_string(),
        this_node: cluster.this_node.get(),
        controller: cluster.controller.map(NodeId::get),
        topics: count(cluster.topics),
        partitions: count(cluster.partitions),
        leaderless_partitions: count(cluster.leaderless),
        level: cluster.level.get(),
        nodes: cluster.nodes.into_iter().map(node).collect(),
    }
}
