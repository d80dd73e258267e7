//! Sends the outputs and the replies of settled messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::TaskHandle;
use duramen_queue::{SendOutcome, Sending, WorkerReply, keys};
use duramen_record::BatchView;
use duramen_types::{NodeId, TopicId, TopicPartition};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use super::Queues;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::PeerCall;
use crate::forward::send;

use crate::{limits, metrics};

/// The tasks that send for one partition. They continue while its actor waits for a commit.
pub(super) struct Outputs {
    queues: Queues,
    local: Arc<ServingNode>,
    topic: TopicId,
    sendings: FuturesUnordered<BoxFuture<'static, (TopicPartition, SendOutcome)>>,
    responses: Vec<TaskHandle<()>>,
}

impl Outputs {
    pub(super) fn new(queues: Queues, local: Arc<ServingNode>, topic: TopicId) -> Self {
        Self { queues, local, topic, sendings: FuturesUnordered::new(), responses: Vec::new() }
    }

    pub(super) fn send(&mut self, sendings: Vec<Sending>, responses: Vec<WorkerReply>) {
        let (tasks, own) = (&self.local.env.tasks, self.local.host.identity().node);
        for sending in sendings {
            let destination = sending.destination;
            let producing =
                produce(self.queues.clone(), Arc::clone(&self.local), self.topic, sending);
            let task = tasks.critical("queue-outputs", producing);
            let outcome =
                task.join().map(move |it| (destination, it.unwrap_or(SendOutcome::Failed)));
            self.sendings.push(outcome.boxed());
        }
        self.responses.retain(|task| !task.is_finished());
        let has_room = self.responses.len() < limits::REPLY_CALLS;
        let source = send::sends_origins(&self.local).then_some(self.topic);
        let mut by_node: BTreeMap<NodeId, Vec<WorkerReply>> = BTreeMap::new();
        for response in responses {
            if response.node == own {
                self.queues.shared.respond(source, response);
            } else if has_room && self.local.host.is_node_up(response.node) {
                by_node.entry(response.node).or_default().push(response);
            } else {
                metrics::late_reply();
            }
        }
        for (node, responses) in by_node {
            let local = Arc::clone(&self.local);
            let call = match source {
                Some(topic) => PeerCall::TopicReplies(topic, responses),
                None => PeerCall::WorkerReplies(responses),
            };
            // If the replies are lost, their requests time out.
            let sending = async move { drop(send::send(&local, node, call).await) };
            self.responses.push(tasks.critical("queue-replies", sending));
        }
    }

    /// Waits for the outcome of a produce request. Returns `None` if none is in flight.
    pub(super) async fn next(&mut self) -> Option<(TopicPartition, SendOutcome)> {
        self.sendings.next().await
    }

    pub(super) fn try_next(&mut self) -> Option<(TopicPartition, SendOutcome)> {
        self.next().now_or_never().flatten()
    }
}

async fn produce(
    queues: Queues,
    local: Arc<ServingNode>,
    source: TopicId,
    Sending { destination, batches }: Sending,
) -> SendOutcome {
    if local.metadata().state().is_deleted(destination.topic) {
        tracing::warn!(partition = %destination, "discarding outputs for a deleted topic");
        return SendOutcome::Deleted;
    }
    let log = &queues.log;
    let produced = match batches.filter(|batches| !has_outdated_producer(&local, batches)) {
        Some(batches) => match queues.await_routing(destination).await {
            // A full queue holds forwarding up, as it would a sender.
            Ok(()) if fills_queue(&local, source, destination.topic) => {
                log.offer_at_leader(&local, None, destination, batches).await
            }
            Ok(()) => log.produce_at_leader(&local, None, destination, batches).await,
            Err(error) => Err(error),
        },
        None => Err(BrokerError::UnknownProducer),
    };
    let outcome = match produced {
        Err(BrokerError::UnknownProducer) => {
            log.producer_ids.next(&local).await.map(SendOutcome::NewProducer)
        }
        produced => produced.map(|_| SendOutcome::Stored),
    };
    if let Err(error) = &outcome {
        // A full queue may hold its senders up for hours, and that is no fault.
        if !matches!(error, BrokerError::QueueFull) {
            tracing::warn!(partition = %destination, %error, "could not send outputs yet");
        }
        tokio::time::sleep(error.retry_after().max(limits::OUTPUT_RETRY)).await;
    }
    outcome.unwrap_or(SendOutcome::Failed)
}

/// Whether a queue of one topic forwards to another, which has a queue that can reject producers.
fn fills_queue(local: &ServingNode, source: TopicId, destination: TopicId) -> bool {
    let state = local.metadata().state();
    let Some(topic) = state.topic_by_id(destination) else { return false };
    state.queues().of_topic(destination).any(|(_, it)| keys::rejects_overflow(&it.settings))
        && state
            .queues()
            .of_topic(source)
            .any(|(_, it)| keys::forward_topic(&it.settings) == Some(&topic.name))
}

/// Whether the batches' producer id is from before a recovery. The outbox or its destination may
/// have lost entries since. With the same id, outputs would be dropped as duplicates, or be rejected
/// forever because of a gap.
fn has_outdated_producer(local: &ServingNode, batches: &[u8]) -> bool {
    let stamp = BatchView::parse_front(batches).ok().and_then(|(first, _)| first.header().producer);
    stamp.is_some_and(|stamp| local.metadata().state().predates_recovery(stamp.id))
}
