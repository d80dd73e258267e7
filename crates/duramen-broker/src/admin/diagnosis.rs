//! Reports the state of this node for diagnosis. A report sends no Raft messages, so it needs no
//! leader and wakes no partition.

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_metadata::{Node, Topic};
use duramen_node::identify;
use duramen_raft::{GroupId, Sickness};
use duramen_types::{NodeId, PartitionId, TopicPartition};
use futures::future::join_all;

use super::Admin;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::log::partition::WriteQueue;
use crate::log::traffic::Traffic;
use crate::queues::owners::{self, DeadLetterReport};
use crate::{limits, topics};

/// The state of a node, according to the node itself.
#[derive(Clone, Debug)]
pub struct NodeDiagnosis {
    /// The node's monotonic time.
    pub uptime: Duration,
    /// Whether the node leads the metadata group with a majority, or hears its leader.
    pub has_metadata_leader: bool,
    /// Whether an operator has paused the balancer.
    pub balance_paused: bool,
    /// The free disk space, if it has been measured.
    pub disk_free_bytes: Option<u64>,
    /// The free space below which records are rejected.
    pub disk_reserve_bytes: u64,
    /// How fast the free space shrinks; 0 if it does not, or if that is not known yet.
    pub disk_growth_bytes_per_day: u64,
    /// The kind of the file system, if it is in memory or on the network. Needs a probe.
    pub unsuitable_file_system: Option<&'static str>,
    /// The 99th percentile of the latest syncs, if there were enough.
    pub sync_p99: Option<Duration>,
    /// The number of replicas that the limit of open files allows.
    pub replicas_max: u64,
    /// The remaining validity of the node's certificate, if it has one.
    pub certificate_expires_in_ms: Option<i64>,
    /// Connected nodes that do not answer at their address for clients. Needs a probe.
    pub unreachable_nodes: Vec<NodeId>,
    /// Whether a majority of the nodes answers too late for the leases of leaders.
    pub has_slow_links: bool,
    /// The topics by name, including partitions without a replica on this node.
    pub topics: Vec<(String, Vec<PartitionReport>)>,
    /// Whether topics were left out because the caller may not describe them.
    pub has_hidden_topics: bool,
    /// The first dead-letter settings without a working owner. Needs a probe.
    pub dead_letter_settings: Vec<DeadLetterReport>,
    /// Settings that are stored but not enforced.
    pub unenforced_settings: Vec<String>,
}

/// A partition and the node's replica of it.
#[derive(Clone, Debug)]
pub struct PartitionReport {
    /// The partition.
    pub id: PartitionId,
    /// The nodes of its replicas.
    pub replicas: Vec<NodeId>,
    /// The nodes whose replicas are caught up; empty unless this node leads.
    pub in_sync: Vec<NodeId>,
    /// Why the replica is out of service.
    pub problem: Option<String>,
    /// The size of the replica's log.
    pub bytes: u64,
    /// The traffic of clients.
    pub traffic: Traffic,
}

impl Admin {
    /// Reports the state of this node. With `probe`, also examines its file system and calls the
    /// other nodes as a client would.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the node has not joined its cluster.
    #[boxed]
    pub async fn describe_node(
        &self,
        session: &Session,
        probe: bool,
    ) -> Result<NodeDiagnosis, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        let (unreachable_nodes, unsuitable_file_system) = if probe {
            tokio::join!(probe_nodes(local), probe_file_system(local))
        } else {
            (Vec::new(), None)
        };
        let state = local.metadata().state().clone();
        let (visible, hidden): (Vec<_>, Vec<_>) = state
            .topics()
            .partition(|it| it.is_internal() || local.is_topic_visible(session, &it.name));
        let metadata = local.host.group(GroupId::Metadata);
        let expiry = local.options.security.peers.certificate_expires_at_ms();
        let now_ms = local.env.clock.now().as_millis();
        Ok(NodeDiagnosis {
            uptime: local.env.clock.monotonic(),
            has_metadata_leader: metadata
                .is_some_and(|group| group.is_led_within(limits::LEADER_SILENCE)),
            balance_paused: state.is_balance_paused(),
            disk_free_bytes: local.free_space.bytes(),
            disk_reserve_bytes: local.options.disk_reserve_bytes,
            disk_growth_bytes_per_day: local.free_space.loss_per_day(),
            unsuitable_file_system,
            sync_p99: local.host.sync_p99(),
            replicas_max: local.node().replicas_max,
            certificate_expires_in_ms: expiry.map(|at_ms| at_ms.saturating_sub(now_ms)),
            unreachable_nodes,
            has_slow_links: local.host.has_slow_links(),
            topics: visible
                .into_iter()
                .map(|it| (it.name.clone(), partitions(local, it)))
                .collect(),
            has_hidden_topics: !hidden.is_empty(),
            unenforced_settings: if probe {
                super::unenforced::report(local, &state, session, self.dialects)
            } else {
                Vec::new()
            },
            dead_letter_settings: if probe { owners::reports(local, session) } else { Vec::new() },
        })
    }
}

fn partitions(local: &ServingNode, topic: &Arc<Topic>) -> Vec<PartitionReport> {
    // The only replica of a partition keeps its leadership, although it can store nothing.
    let hangs = local.sickness() == Some(Sickness::DiskHangs);
    let reports = topic.partitions().map(|(partition, placement)| {
        let id = TopicPartition { topic: topic.id, partition };
        let handle = local.replicas.get(id);
        let found = ResolvedPartition { topic: Arc::clone(topic), id };
        PartitionReport {
            id: partition,
            replicas: placement.replicas.iter().map(|replica| replica.node).collect(),
            in_sync: if hangs { Vec::new() } else { topics::in_sync(local, &found) },
            problem: local.replicas.problem(id),
            bytes: handle.iter().flat_map(|it| it.group.segments()).map(|it| it.bytes).sum(),
            traffic: handle.map(|handle| WriteQueue::of(&handle).traffic.get()).unwrap_or_default(),
        }
    });
    reports.collect()
}

async fn probe_nodes(local: &ServingNode) -> Vec<NodeId> {
    let own = local.host.identity().node;
    let mut nodes: Vec<Node> = local.metadata().state().nodes().cloned().collect();
    nodes.retain(|node| node.id != own && local.host.is_node_up(node.id));
    let probes = nodes.into_iter().map(|node| async move {
        let asked = identify(&local.env, &node.client_address);
        let answer = tokio::time::timeout(limits::PROBE_TIMEOUT, asked).await;
        (!matches!(answer, Ok(Ok(found)) if found.node_id == node.id.get())).then_some(node.id)
    });
    join_all(probes).await.into_iter().flatten().collect()
}

async fn probe_file_system(local: &ServingNode) -> Option<&'static str> {
    let (disk, dir) = (local.env.disk.clone(), local.options.dir.clone());
    let found = local.env.tasks.blocking("file-system", move || disk.unsuitable_file_system(&dir));
    tokio::time::timeout(limits::PROBE_TIMEOUT, found).await.ok()?
}
