//! Carries the calls of the layer above to other nodes. It does not look into them.

use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_net::ChannelError;
use duramen_net::limits::MESSAGE_BYTES_MAX;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_types::{NodeId, TopicPartition};

use crate::leadership::bounds::likely_leader;
use crate::limits;
use crate::local_node::LocalNode;

/// Why a call to another node has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The call has not left this node.
    NotSent,
    /// The other node may have executed the call.
    Lost,
}

/// Sends a call to [`crate::Services::answer`] of another node, once. That node may take `wait`
/// longer than usual.
#[boxed]
pub async fn forward(
    local: &LocalNode,
    node: NodeId,
    call: Bytes,
    wait: Duration,
) -> Result<Bytes, Unanswered> {
    let address = local.host.node_address(node).ok_or(Unanswered::NotSent)?;
    let channel = local.channels.channel(&local.env, node, &address, !wait.is_zero());
    let mut client = PeerServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let cluster_id = Bytes::copy_from_slice(local.writer.cluster.as_bytes());
    let calling = client.forward(pb::ForwardRequest { cluster_id, call });
    match tokio::time::timeout(wait + limits::LEADER_CALL_TIMEOUT, calling).await {
        Ok(Ok(response)) => Ok(response.into_inner().result),
        Ok(Err(status)) if ChannelError::is_unsent(&status) => Err(Unanswered::NotSent),
        Ok(Err(_)) | Err(_) => Err(Unanswered::Lost),
    }
}

/// Remembers the leader that a node has named in its answer, for [`choose_node`].
pub fn note_leader(local: &LocalNode, id: TopicPartition, leader: Option<NodeId>) {
    local.channels.set_leader(id, leader);
}

/// Returns the reachable node that most likely leads a partition.
pub fn choose_node(local: &LocalNode, id: TopicPartition) -> Option<NodeId> {
    let own = local.host.identity().node;
    if local.replicas.get(id).is_some_and(|handle| handle.group.serving_term().is_some()) {
        return Some(own);
    }
    let is_up = |node: &NodeId| {
        *node != own && local.host.is_node_up(*node) && !local.host.is_node_frozen(*node)
    };
    local.channels.leader(id).filter(is_up).or_else(|| likely_leader(local, id).filter(is_up))
}
