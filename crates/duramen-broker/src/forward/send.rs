//! Sends calls to other nodes, and finds the leaders of partitions.

use std::time::Duration;

use bytes::Bytes;
use duramen_net::ChannelError;
use duramen_net::limits::MESSAGE_BYTES_MAX;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_types::{NodeId, TopicPartition};
use tokio::time::{Instant, sleep};

use super::format::{self, Answer, Failure, LeaderCall, PeerCall};
use crate::error::BrokerError;
use crate::groups::bounds::likely_leader;
use crate::limits;
use crate::local_node::LocalNode;
use crate::partition::Produced;
use crate::produce;

/// Appends batches at their partition's leader. They are not sent again if the outcome is unknown.
pub(crate) async fn produce(
    local: &LocalNode,
    id: TopicPartition,
    batches: Bytes,
) -> Result<Produced, BrokerError> {
    let here = || async { produce::append(local, id, batches.clone()).await.map(Answer::Produced) };
    match route(local, id, &LeaderCall::Produce(batches.clone()), limits::LEADER_WAIT, here).await?
    {
        Answer::Produced(produced) => Ok(produced),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
}

/// Sends a call to the leader of a partition, or runs `here` if this node leads it. Repeats the
/// call for up to `leader_wait` while there is no leader.
pub(crate) async fn route<F: Future<Output = Result<Answer, BrokerError>>>(
    local: &LocalNode,
    id: TopicPartition,
    call: &LeaderCall,
    leader_wait: Duration,
    here: impl Fn() -> F,
) -> Result<Answer, BrokerError> {
    let deadline = Instant::now() + leader_wait;
    let (mut may_redirect, mut error) = (true, BrokerError::NoLeader);
    loop {
        let result = match choose_node(local, id) {
            Some(node) if node == local.host.identity().node => here().await.map_err(Failure::from),
            Some(node) => Box::pin(send(local, node, PeerCall::Leader(id, call.clone()))).await,
            None => Err(Failure::NotLeader(None)),
        };
        let leader = match result {
            Err(Failure::NotLeader(leader)) => leader,
            Err(Failure::UnknownOutcome) if !matches!(call, LeaderCall::Produce(_)) => {
                error = BrokerError::UnknownOutcome;
                None
            }
            result => return Ok(result?),
        };
        local.peers.set_leader(id, leader);
        if leader.is_some() && std::mem::take(&mut may_redirect) {
            continue;
        }
        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(limits::FORWARD_RETRY).await;
    }
}

/// Returns the reachable node that most likely leads a partition.
fn choose_node(local: &LocalNode, id: TopicPartition) -> Option<NodeId> {
    let own = local.host.identity().node;
    if local.replicas.get(id).is_some_and(|handle| handle.group.serving_term().is_some()) {
        return Some(own);
    }
    let is_up = |node: &NodeId| *node != own && local.host.is_node_up(*node);
    local.peers.leader(id).filter(is_up).or_else(|| likely_leader(local, id).filter(is_up))
}

/// Sends a call to another node once.
pub(crate) async fn send(
    local: &LocalNode,
    node: NodeId,
    call: PeerCall,
) -> Result<Answer, Failure> {
    let address = local.host.node_address(node).ok_or(Failure::NotLeader(None))?;
    let wait = match &call {
        PeerCall::Leader(_, call) => call.wait(),
        PeerCall::WorkerReplies(_) => Duration::ZERO,
    };
    let channel = local.peers.channel(&local.env, node, &address, !wait.is_zero());
    let mut client = PeerServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let cluster_id = Bytes::copy_from_slice(local.writer.cluster.as_bytes());
    let calling = client.forward(pb::ForwardRequest { cluster_id, call: format::encode(&call) });
    match tokio::time::timeout(wait + limits::LEADER_CALL_TIMEOUT, calling).await {
        Ok(Ok(response)) => format::decode(&response.into_inner().result)?,
        Ok(Err(status)) => match ChannelError::of(&status) {
            Some(ChannelError::Lost { .. }) | None => Err(Failure::UnknownOutcome),
            Some(_not_sent) => Err(Failure::NotLeader(None)),
        },
        Err(_) => Err(Failure::UnknownOutcome),
    }
}
