//! Transfers the leadership of partitions, on this node or by a call to their leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use duramen_net::Channel;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_raft::RaftGroup;
use duramen_types::{NodeId, PartitionId, TopicId, TopicPartition};
use futures::future::join_all;

use super::successors::{caught_up_followers, fit_nodes};
use crate::limits;
use crate::local_node::LocalNode;

/// Transfers the leadership of a partition from this node to another one. Returns whether that
/// succeeded.
pub async fn lead(local: &LocalNode, id: TopicPartition, to: NodeId) -> bool {
    let replica = {
        let state = local.metadata().state();
        state.partition(id).and_then(|it| it.replica_on(to)).map(|replica| replica.id)
    };
    let (Some(handle), Some(replica)) = (local.replicas.get(id), replica) else { return false };
    let transferred = handle.group.transfer_leader(replica).await;
    if let Err(error) = &transferred {
        tracing::info!(partition = %id, %to, %error, "could not transfer the leadership");
    }
    transferred.is_ok()
}

/// Transfers the leadership of each group that has a fit successor on one of the nodes. Returns how
/// many have moved.
pub async fn hand_over(
    local: &LocalNode,
    groups: &[Arc<RaftGroup>],
    nodes: &BTreeSet<NodeId>,
) -> usize {
    let nodes = &fit_nodes(local) & nodes;
    let mut moved = 0;
    for groups in groups.chunks(limits::TRANSFERS_IN_PARALLEL) {
        let mut transfers = Vec::new();
        for group in groups {
            // Replica ids are random, so this spreads the leaders over the nodes.
            let successor = caught_up_followers(group)
                .into_keys()
                .find(|id| group.node_of(*id).is_some_and(|node| nodes.contains(&node)));
            transfers.extend(successor.map(|to| group.transfer_leader(to)));
        }
        moved += join_all(transfers).await.iter().filter(|it| it.is_ok()).count();
    }
    moved
}

/// Asks the leader of a partition to transfer the leadership. Returns whether that succeeded.
pub async fn ask_to_lead(
    local: &LocalNode,
    leader: NodeId,
    id: TopicPartition,
    to: NodeId,
) -> bool {
    let Some(address) = local.host.node_address(leader) else { return false };
    let mut client = PeerServiceClient::new(Channel::new(&local.env, &address));
    let asked = client.lead(pb::LeadRequest {
        cluster_id: Bytes::copy_from_slice(local.writer.cluster.as_bytes()),
        topic_id: Bytes::copy_from_slice(id.topic.as_bytes()),
        partition: id.partition.get(),
        node_id: to.get(),
    });
    match tokio::time::timeout(limits::LEAD_TIMEOUT, asked).await {
        Ok(Ok(answer)) => answer.get_ref().moved,
        Ok(Err(error)) => {
            tracing::info!(partition = %id, %leader, %error, "could not ask the leader");
            false
        }
        Err(_) => false,
    }
}

/// Answers the request of another node to transfer the leadership.
pub(crate) async fn answer(local: &LocalNode, request: pb::LeadRequest) -> pb::LeadResponse {
    let Some(topic) = TopicId::from_slice(&request.topic_id) else {
        return pb::LeadResponse::default();
    };
    let id = TopicPartition { topic, partition: PartitionId::new(request.partition) };
    pb::LeadResponse { moved: lead(local, id, NodeId::new(request.node_id)).await }
}
