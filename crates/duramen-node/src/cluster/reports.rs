//! Collects the loads of all nodes, and reports that of this one.

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::{NodeReport, ReplicaLoad, Reports};
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_types::{FeatureLevel, NodeId, PartitionId, TopicId, TopicPartition};
use futures::future::join_all;
use tokio::time::Instant;

use crate::limits;
use crate::local_node::LocalNode;

/// Asks all nodes. Those that are down, slow or of an earlier version are left out.
#[boxed]
pub async fn collect(local: &LocalNode) -> Reports {
    let nodes: Vec<NodeId> = local.metadata().state().nodes().map(|node| node.id).collect();
    let answers = join_all(nodes.iter().map(|node| ask(local, *node))).await;
    let reports = nodes.into_iter().zip(answers).filter_map(|(node, it)| Some((node, read(&it?))));
    Reports(reports.collect())
}

async fn ask(local: &LocalNode, node: NodeId) -> Option<pb::ReportResponse> {
    if node == local.host.identity().node {
        return Some(answer(local));
    }
    local.host.node_level(node).filter(|level| *level >= FeatureLevel::FOUR)?;
    let address = local.host.node_address(node)?;
    let mut client =
        PeerServiceClient::new(local.channels.channel(&local.env, node, &address, false));
    let cluster_id = Bytes::copy_from_slice(local.writer.cluster.as_bytes());
    let asked = client.report(pb::ReportRequest { cluster_id });
    Some(tokio::time::timeout(limits::REPORT_TIMEOUT, asked).await.ok()?.ok()?.into_inner())
}

/// Converts the report of another node.
pub fn read(answer: &pb::ReportResponse) -> NodeReport {
    let replicas = answer.replicas.iter().filter_map(|it| {
        let topic = TopicId::from_slice(&it.topic_id)?;
        let id = TopicPartition { topic, partition: PartitionId::new(it.partition) };
        Some((id, ReplicaLoad { bytes: it.bytes, rate: it.rate, leads: it.leads }))
    });
    let pb::ReportResponse { free_bytes, room_bytes, .. } = *answer;
    NodeReport { free_bytes, room_bytes, replicas: replicas.collect() }
}

/// Reports the load of this node. It wakes no partition and does not touch the disk.
pub(crate) fn answer(local: &LocalNode) -> pb::ReportResponse {
    let (now, state) = (Instant::now(), local.metadata().state().clone());
    let replicas = local.replicas.all().into_iter().map(|(id, handle)| {
        let segments = handle.group.segments();
        let bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
        // What a new replica copies is not load of its partition.
        let replacement = state.partition(id).and_then(|found| found.replacement.as_ref());
        let is_new = replacement.is_some_and(|it| it.adds(handle.group.replica()));
        let ends = segments.first().zip(segments.last()).filter(|_| !is_new);
        let rate = ends.map_or((!is_new).then_some(0), |(first, last)| {
            let records = last.end_offset.get().saturating_sub(first.base_offset.get());
            lock(&handle.write_rate).sample(now, last.end_offset, bytes / records.max(1))
        });
        pb::ReportedReplica {
            topic_id: Bytes::copy_from_slice(id.topic.as_bytes()),
            partition: id.partition.get(),
            bytes,
            rate,
            leads: handle.group.serving_term().is_some(),
        }
    });
    let free_bytes = local.free_space.bytes().unwrap_or(0);
    let room_bytes = free_bytes.saturating_sub(local.options.disk_reserve_bytes);
    pb::ReportResponse { free_bytes, room_bytes, replicas: replicas.collect() }
}
