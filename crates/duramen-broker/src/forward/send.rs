//! Sends calls to other nodes, and finds the leaders of partitions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_node::{Unanswered, choose_node, forward, note_leader, wait_formed};
use duramen_raft::Sickness;
use duramen_types::{FeatureLevel, MetadataIndex, NodeId, TopicPartition};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::format::{self, Answer, Failure, LeaderCall, PeerCall};
use crate::access::authorize::Caller;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::labels::topic_name;
use crate::limits;

/// Sends a call to the leader of a partition, or runs `here` if this node leads it. Repeats the
/// call for up to `leader_wait` while there is no leader. A node's own work has no caller.
pub(crate) async fn route<F: Future<Output = Result<Answer, BrokerError>>>(
    local: &ServingNode,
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
    let exists = || local.metadata().state().topic_by_id(id.topic).is_some();
    let existed = exists();
    loop {
        let result = match choose_node(local, id) {
            Some(node) if node == local.host.identity().node => here().await.map_err(Failure::from),
            Some(node) if call.is_repeatable() && is_replicated(local, id) => {
                send_unless_frozen(local, node, peer_call()).await
            }
            Some(node) => send(local, node, peer_call()).await,
            None => Err(Failure::NotLeader(None)),
        };
        let leader = match result {
            Err(Failure::NotLeader(leader)) => leader,
            Err(Failure::UnknownOutcome) if call.is_repeatable() => {
                error = BrokerError::UnknownOutcome;
                None
            }
            Err(Failure::Tier(reason)) => {
                // An earlier attempt may have had an effect.
                if !matches!(error, BrokerError::UnknownOutcome) {
                    error = BrokerError::Tier { reason };
                }
                None
            }
            Err(failure) if matches!(call, LeaderCall::Queue(..) | LeaderCall::Transaction(_)) => {
                return Err(final_error(error, failure));
            }
            result => return Ok(result?),
        };
        note_leader(local, id, leader);
        if leader.is_some() && std::mem::take(&mut may_redirect) {
            continue;
        }
        if local.host.is_cut_off() {
            return Err(match (error, local.sickness()) {
                (BrokerError::NoLeader, Some(cause)) => BrokerError::SteppedAside(cause),
                (error, _) => error,
            });
        }
        // A deleted topic never gets a leader again.
        if Instant::now() >= deadline || (existed && !exists()) {
            return Err(error);
        }
        let is_new = local.metadata().state().partition(id).is_some_and(|it| !it.formed);
        tokio::select! {
            biased;
            _ = wait_formed(local, id.topic, MetadataIndex::ZERO), if is_new => {}
            () = sleep(limits::FORWARD_RETRY) => {}
        }
    }
}

/// A refusal for lack of room claims that the call had no effect, which an earlier attempt may have
/// had. Other errors pass unchanged, because callers act on them.
fn final_error(earlier: BrokerError, last: Failure) -> BrokerError {
    let lacks_room =
        matches!(last, Failure::Overloaded | Failure::DiskFull | Failure::TooManyProducers);
    if lacks_room && matches!(earlier, BrokerError::UnknownOutcome) { earlier } else { last.into() }
}

fn is_replicated(local: &ServingNode, id: TopicPartition) -> bool {
    local.metadata().state().partition(id).is_some_and(|it| it.replicas.len() > 1)
}

/// Whether this node tells other nodes where calls and replies come from.
pub(crate) fn sends_origins(local: &ServingNode) -> bool {
    !local.guard.is_off() && local.metadata().level() >= FeatureLevel::THREE
}

/// Waits for a limited time until all nodes have the metadata up to an index, or have stopped routing
/// messages.
pub(crate) async fn await_applied(local: &ServingNode, index: MetadataIndex) {
    await_applied_until(local, index, Instant::now() + limits::APPLIED_WAIT).await;
}

async fn await_applied_until(local: &ServingNode, index: MetadataIndex, deadline: Instant) {
    if index.get() <= local.awaited_index.load(Ordering::Relaxed) {
        return;
    }
    let own = local.host.identity().node;
    let can_ask = local.metadata().level() >= FeatureLevel::THREE;
    let mut nodes: Vec<NodeId> = local.metadata().state().nodes().map(|node| node.id).collect();
    nodes.retain(|node| can_ask && *node != own);
    nodes.retain(|node| !local.host.sickness(*node).is_some_and(Sickness::stops_metadata));
    let others = join_all(nodes.into_iter().map(|node| await_applied_at(local, node, index)));
    let all = futures::future::join(others, local.metadata().wait_for(index));
    drop(tokio::time::timeout_at(deadline, all).await);
    local.awaited_index.fetch_max(index.get(), Ordering::Relaxed);
}

/// Like [`await_applied`], until no node routes without a queue or a stream that this one knows. A node
/// that did would drop its messages from SNS and from AMQP's default exchange.
pub(crate) async fn await_queue_known(local: &ServingNode, name: &str) {
    if let Some(change) = local.metadata().recent_change(&[name, &topic_name(name, 0)]) {
        await_applied_until(local, change.index, change.settled_at).await;
    }
}

/// Waits until a node has the metadata up to an index, or no node has reached it for so long that it
/// has stopped routing.
async fn await_applied_at(local: &ServingNode, node: NodeId, index: MetadataIndex) {
    while !local.host.is_node_down_for(node, limits::APPLIED_WAIT)
        || local.host.is_reached_by_peer(node)
    {
        if local.host.is_node_up(node) {
            let answer = send(local, node, PeerCall::AwaitApplied(index)).await;
            if !matches!(answer, Err(Failure::NotLeader(_) | Failure::UnknownOutcome)) {
                return;
            }
        }
        sleep(limits::FORWARD_RETRY).await;
    }
}

/// Like [`send`], but gives up as soon as the node is frozen.
#[boxed]
async fn send_unless_frozen(
    local: &ServingNode,
    node: NodeId,
    call: PeerCall,
) -> Result<Answer, Failure> {
    tokio::select! {
        biased;
        answer = send(local, node, call) => answer,
        () = local.host.until_frozen(node) => Err(Failure::UnknownOutcome),
    }
}

/// Sends a call to another node once.
#[boxed]
pub(crate) async fn send(
    local: &ServingNode,
    node: NodeId,
    call: PeerCall,
) -> Result<Answer, Failure> {
    let wait = match &call {
        PeerCall::Leader(_, call) | PeerCall::LeaderFor(_, call, _) => call.wait(),
        PeerCall::Memory(call) => call.action.wait(),
        PeerCall::Grpc(..) => limits::LONG_WAIT,
        PeerCall::Consumers(_)
        | PeerCall::Activity(_)
        | PeerCall::WorkerReplies(_)
        | PeerCall::TopicReplies(..)
        | PeerCall::AwaitApplied(_)
        | PeerCall::Relay(..)
        | PeerCall::Store
        | PeerCall::Object(_)
        | PeerCall::Tier(_)
        | PeerCall::Rates(_)
        | PeerCall::Amqp(..)
        | PeerCall::Kafka(..)
        | PeerCall::CleanOffset(..) => Duration::ZERO,
    };
    match forward(local, node, format::encode(&call), wait).await {
        Ok(result) => format::decode(&result)?,
        Err(Unanswered::NotSent) => Err(Failure::NotLeader(None)),
        Err(Unanswered::Lost) => Err(Failure::UnknownOutcome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_room_does_not_hide_an_unknown_attempt() {
        for last in [Failure::Overloaded, Failure::DiskFull, Failure::TooManyProducers] {
            let error = final_error(BrokerError::UnknownOutcome, last);
            assert!(matches!(error, BrokerError::UnknownOutcome), "{error}");
        }
        let error = final_error(BrokerError::NoLeader, Failure::DiskFull);
        assert!(matches!(error, BrokerError::DiskFull), "{error}");
        let error = final_error(BrokerError::UnknownOutcome, Failure::UnknownProducer);
        assert!(matches!(error, BrokerError::UnknownProducer), "{error}");
    }
}
