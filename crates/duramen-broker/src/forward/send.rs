//! Sends calls to other nodes, and finds the leaders of partitions.

use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_net::ChannelError;
use duramen_net::limits::MESSAGE_BYTES_MAX;
use duramen_proto::internal as pb;
use duramen_proto::internal::peer_service_client::PeerServiceClient;
use duramen_types::{FeatureLevel, MetadataIndex, NodeId, TopicPartition};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::format::{self, Answer, Failure, LeaderCall, PeerCall};
use crate::authorize::Caller;
use crate::error::BrokerError;
use crate::groups::bounds::likely_leader;
use crate::limits;
use crate::local_node::LocalNode;
use crate::partition::Produced;
use crate::produce;

/// Appends batches at their partition's leader. They are not sent again if the outcome is unknown.
pub(crate) async fn produce(
    local: &LocalNode,
    caller: Option<&Caller>,
    id: TopicPartition,
    batches: Bytes,
) -> Result<Produced, BrokerError> {
    let here = || async { produce::append(local, id, batches.clone()).await.map(Answer::Produced) };
    let call = LeaderCall::Produce(batches.clone());
    match route(local, caller, id, &call, limits::LEADER_WAIT, here).await? {
        Answer::Produced(produced) => Ok(produced),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
}

/// Sends a call to the leader of a partition, or runs `here` if this node leads it. Repeats the
/// call for up to `leader_wait` while there is no leader. A node's own work has no caller.
pub(crate) async fn route<F: Future<Output = Result<Answer, BrokerError>>>(
    local: &LocalNode,
    caller: Option<&Caller>,
    id: TopicPartition,
    call: &LeaderCall,
    leader_wait: Duration,
    here: impl Fn() -> F,
) -> Result<Answer, BrokerError> {
    let deadline = Instant::now() + leader_wait;
    let (mut may_redirect, mut error) = (true, BrokerError::NoLeader);
    let peer_call = || match caller.filter(|_| sends_origins(local)) {
        Some(caller) => PeerCall::LeaderFor(id, call.clone(), Box::new(caller.origin())),
        None => PeerCall::Leader(id, call.clone()),
    };
    loop {
        let result = match choose_node(local, id) {
            Some(node) if node == local.host.identity().node => here().await.map_err(Failure::from),
            Some(node) => send(local, node, peer_call()).await,
            None => Err(Failure::NotLeader(None)),
        };
        let leader = match result {
            Err(Failure::NotLeader(leader)) => leader,
            Err(Failure::UnknownOutcome) if call.is_repeatable() => {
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

/// Whether this node tells other nodes where calls and replies come from.
pub(crate) fn sends_origins(local: &LocalNode) -> bool {
    !local.guard.is_off() && local.metadata().level() >= FeatureLevel::THREE
}

/// Waits for a limited time until all reachable nodes have the metadata up to an index.
pub(crate) async fn await_applied(local: &LocalNode, index: MetadataIndex) {
    let own = local.host.identity().node;
    let can_ask = local.metadata().level() >= FeatureLevel::THREE;
    let mut nodes: Vec<NodeId> = local.metadata().state().nodes().map(|node| node.id).collect();
    nodes.retain(|node| can_ask && *node != own && local.host.is_node_up(*node));
    let others =
        join_all(nodes.into_iter().map(|node| send(local, node, PeerCall::AwaitApplied(index))));
    let all = futures::future::join(others, local.metadata().wait_for(index));
    drop(tokio::time::timeout(limits::APPLIED_WAIT, all).await);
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
#[boxed]
pub(crate) async fn send(
    local: &LocalNode,
    node: NodeId,
    call: PeerCall,
) -> Result<Answer, Failure> {
    let address = local.host.node_address(node).ok_or(Failure::NotLeader(None))?;
    let wait = match &call {
        PeerCall::Leader(_, call) | PeerCall::LeaderFor(_, call, _) => call.wait(),
        PeerCall::WorkerReplies(_)
        | PeerCall::TopicReplies(..)
        | PeerCall::AwaitApplied(_)
        | PeerCall::Relay(..)
        | PeerCall::CleanOffset(..) => Duration::ZERO,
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
