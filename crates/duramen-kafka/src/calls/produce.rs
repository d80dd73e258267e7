//! `Produce` and `InitProducerId`.
//!
//! A produce request has two parts. [`start`] checks the batches and queues them, in the order of
//! the connection's requests. It returns a future that waits until they are stored, while further
//! requests are read. Records are stored in the same way for all values of `acks`. `acks=1` gets
//! the same response as `acks=all`, and `acks=0` gets none.

pub(super) mod streamed;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::{
    BrokerError, Call, Joined, ProducePayload, ProduceRequest as Request, Produced, Queued,
};
use duramen_metadata::Node;
use duramen_net::Side;
use duramen_transaction::TransactionalId;
use duramen_types::{MetadataIndex, PartitionId, Term, TopicId};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::{Answer, epoch, node_id, transactions};
use crate::address::{address_of, split_address};
use crate::api::Api;
use crate::context::Context;
use crate::error::{Rejected, code, topic_code};
use crate::faults::{self, ResponseFault};
use crate::format::signed;
use crate::format::{Reader, RequestHeader, Wire as _, response};
use crate::messages::*;
use crate::{limits, throttle};

/// The topics of a request, with the queued batches of each partition.
type Started = Vec<(TopicProduceResponse, Vec<Outcome>)>;
type Outcome = (i32, Result<Queued, Failure>);

/// Why records were not stored.
enum Failure {
    Broker(BrokerError),
    Other(i16, &'static str),
}

/// Queues the batches of a request. The returned future waits until they are stored.
pub(crate) async fn start(
    context: &Context,
    header: RequestHeader,
    mut message: Reader,
) -> Result<BoxFuture<'static, Answer>, Rejected> {
    let request = ProduceRequest::read(&mut message)?;
    let _charge = super::charge_answers(context, Api::Produce, &message).await?;
    // A large batch is stored without a copy if nothing else refers to its buffer.
    drop(message);
    let mut storing = Storing::new(context, header, &request);
    storing.queue_all(request.topic_data).await;
    Ok(storing.answer())
}

/// A request whose batches are being queued.
struct Storing<'a> {
    context: &'a Context,
    header: RequestHeader,
    acks: i16,
    id: Option<TransactionalId>,
    /// Why no partition is written.
    refused: Option<(i16, &'static str)>,
    timeout: Duration,
    room_until: Instant,
    fault: ResponseFault,
    started: Started,
}

impl<'a> Storing<'a> {
    fn new(context: &'a Context, header: RequestHeader, request: &ProduceRequest) -> Self {
        context.refusals.note_use();
        if context.is_java.load(Ordering::Relaxed) {
            context.refusals.note_java_produce();
        }
        let acks = request.acks;
        let id = request.transactional_id.as_deref().and_then(TransactionalId::new);
        let refused = if !(-1..=1).contains(&acks) {
            Some((code::INVALID_REQUIRED_ACKS, "acks must be -1, 0 or 1"))
        } else if request.transactional_id.is_some() && id.is_none() {
            Some((code::INVALID_REQUEST, "the transactional id is invalid"))
        } else {
            None
        };
        let timeout = Duration::from_millis(request.timeout_ms.unsigned_abs().into());
        let room_until = Instant::now() + timeout.min(limits::ROOM_WAIT);
        let (fault, started) =
            (ResponseFault::default(), Started::with_capacity(request.topic_data.len()));
        Self { context, header, acks, id, refused, timeout, room_until, fault, started }
    }

    async fn queue_all(&mut self, topics: Vec<TopicProduceData>) {
        let (context, times) = (self.context, (self.timeout, self.room_until));
        let mut joined = match self.id.as_ref().filter(|_| self.refused.is_none()) {
            Some(id) => {
                Box::pin(transactions::join(context, self.header.version, id, &topics)).await
            }
            None => Vec::new(),
        }
        .into_iter();
        for TopicProduceData { name, topic_id, partition_data } in topics {
            let mut queued = Vec::with_capacity(partition_data.len());
            for PartitionProduceData { index, records } in partition_data {
                consume_budget().await;
                let outcome = match (self.refused, joined.next().unwrap_or(Ok(None))) {
                    (Some((code, reason)), _) => Err(Failure::Other(code, reason)),
                    (None, Err(error)) => Err(Failure::Broker(error)),
                    (None, Ok(transaction)) => {
                        queue(context, (&name, topic_id, index), (records, transaction), times)
                            .await
                    }
                };
                if outcome.is_ok() {
                    self.fault.produced(context, (&name, topic_id), index);
                }
                queued.push((index, outcome));
            }
            self.add_outcomes(name, topic_id, queued);
        }
    }

    fn add_outcomes(&mut self, name: String, topic_id: TopicId, outcomes: Vec<Outcome>) {
        match self.started.last_mut() {
            Some((last, all)) if last.name == name && last.topic_id == topic_id => {
                all.extend(outcomes)
            }
            _ => self
                .started
                .push((TopicProduceResponse { name, topic_id, ..Default::default() }, outcomes)),
        }
    }

    /// Returns a future that waits until the batches are stored.
    fn answer(self) -> BoxFuture<'static, Answer> {
        let Self { context, header, acks, fault, started, .. } = self;
        let throttle_time_ms = throttle::delay_ms(context, Api::Produce);
        let side = context.side;
        async move {
            let answer = ProduceResponse { throttle_time_ms, ..finish(started, side).await };
            fault.happen().await?;
            if acks != 0 {
                return Ok(Some(response(&header, Api::Produce, &answer)));
            }
            let mut partitions = answer.responses.iter().flat_map(|it| &it.partition_responses);
            let is_stored = partitions.all(|partition| partition.error_code == code::NONE);
            if is_stored { Ok(None) } else { Err(Rejected::Unacknowledged) }
        }
        .boxed()
    }
}

/// Whether the client expects a response. Reads only the transactional id and `acks`.
pub(crate) fn is_acknowledged(mut message: Reader) -> bool {
    Option::<String>::read(&mut message).and_then(|_| i16::read(&mut message)) != Ok(0)
}

async fn queue(
    context: &Context,
    (topic, topic_id, partition): (&str, TopicId, i32),
    (records, transaction): (Option<Bytes>, Option<Joined>),
    (timeout, room_until): (Duration, Instant),
) -> Result<Queued, Failure> {
    let records = records.filter(|records| !records.is_empty());
    let Some(batches) = records else {
        return Err(Failure::Other(code::INVALID_RECORD, "the request has no record batch"));
    };
    let unknown = Failure::Other(code::UNKNOWN_TOPIC_OR_PARTITION, "the partition is unknown");
    let partition = PartitionId::new(u32::try_from(partition).map_err(|_| unknown)?);
    let refused = faults::refuse_produce(context, (topic, topic_id), partition);
    refused.map_err(Failure::Broker)?;
    let place = (topic, topic_id, partition);
    let refused_for = context
        .broker
        .log()
        .wait_for_room(&context.session, place, batches.len(), room_until)
        .await;
    let request = Request {
        topic: topic.to_owned(),
        topic_id,
        partition,
        payload: ProducePayload::Batches(batches),
        transaction,
        timeout,
        refused_for,
        metadata_index: MetadataIndex::ZERO,
    };
    let queued = context.broker.log().queue_produce(&context.session(), request).await;
    queued.map_err(Failure::Broker)
}

/// Waits until all batches are stored or have failed.
async fn finish(started: Started, side: Side) -> ProduceResponse {
    let mut answer = ProduceResponse::default();
    let mut leaders = BTreeMap::new();
    for (mut topic, queued) in started {
        let stored = queued.into_iter().map(|(index, queued)| async move {
            let gets_append_time = queued.as_ref().is_ok_and(Queued::gets_append_time);
            let stored = match queued {
                Ok(queued) => queued.answer().await.map_err(Failure::Broker),
                Err(failure) => Err(failure),
            };
            (index, stored, gets_append_time)
        });
        for (index, stored, gets_append_time) in join_all(stored).await {
            if let Err(Failure::Broker(error)) = &stored {
                leaders.extend(leader_of(error).map(|(node, _)| (node.id, endpoint(node, side))));
            }
            topic.partition_responses.push(partition(
                index,
                topic.topic_id,
                stored,
                gets_append_time,
            ));
        }
        answer.responses.push(topic);
    }
    answer.node_endpoints = leaders.into_values().flatten().collect();
    answer
}

fn partition(
    index: i32,
    topic_id: TopicId,
    stored: Result<Produced, Failure>,
    gets_append_time: bool,
) -> PartitionProduceResponse {
    let answer = PartitionProduceResponse { index, base_offset: -1, ..Default::default() };
    match stored {
        Ok(produced) => PartitionProduceResponse {
            base_offset: signed(produced.base_offset.get()),
            // The time of a repeated batch is unknown if the batch has been deleted.
            log_append_time_ms: if gets_append_time {
                produced.append_time.as_millis().max(-1)
            } else {
                -1
            },
            log_start_offset: signed(produced.log_start_offset.get()),
            ..answer
        },
        Err(Failure::Broker(error)) => PartitionProduceResponse {
            error_code: topic_code(&error, topic_id),
            error_message: Some(error.describe()),
            current_leader: current_leader(&error),
            // With a log start, clients continue with a new epoch. Without one, they only retry.
            log_start_offset: if matches!(error, BrokerError::UnknownProducer) { 0 } else { -1 },
            ..answer
        },
        Err(Failure::Other(error_code, reason)) => {
            let error_message = Some(reason.to_owned());
            PartitionProduceResponse { error_code, error_message, ..answer }
        }
    }
}

/// Returns the leader in an error.
fn leader_of(error: &BrokerError) -> Option<(&Node, Term)> {
    match error {
        BrokerError::NotLeader { leader: Some(leader), leader_epoch } => {
            Some((leader, *leader_epoch))
        }
        _ => None,
    }
}

/// Returns the leader in an error, so that the client does not have to request it (KIP-951).
/// Clients ignore a leader without an epoch.
pub(super) fn current_leader(error: &BrokerError) -> LeaderIdAndEpoch {
    match leader_of(error) {
        Some((leader, term)) if term > Term::ZERO && !leader.kafka_address.is_empty() => {
            LeaderIdAndEpoch { leader_id: node_id(leader.id), leader_epoch: epoch(Some(term)) }
        }
        _ => LeaderIdAndEpoch::default(),
    }
}

/// Returns the addresses of the leaders in errors.
pub(super) fn endpoints<'a>(
    side: Side,
    errors: impl Iterator<Item = &'a BrokerError>,
) -> Vec<NodeEndpoint> {
    let leaders = errors.filter_map(leader_of).map(|(node, _)| (node.id, endpoint(node, side)));
    let leaders: BTreeMap<_, _> = leaders.collect();
    leaders.into_values().flatten().collect()
}

fn endpoint(node: &Node, side: Side) -> Option<NodeEndpoint> {
    let (host, port) = split_address(address_of(node, side))?;
    let rack = (!node.rack.is_empty()).then(|| node.rack.clone());
    Some(NodeEndpoint { node_id: node_id(node.id), host, port, rack })
}

pub(super) async fn init_producer_id(
    context: &Context,
    header: &RequestHeader,
    request: InitProducerIdRequest,
) -> Result<InitProducerIdResponse, Rejected> {
    let refused = |error_code| InitProducerIdResponse {
        error_code,
        producer_epoch: -1,
        ..Default::default()
    };
    if request.transactional_id.is_some() {
        return Ok(transactions::init(context, header, request).await);
    }
    let issued = async {
        faults::refuse(context, Call::InitProducer)?;
        context.broker.log().init_producer(&context.session()).await
    };
    match issued.await {
        Ok(id) => {
            Ok(InitProducerIdResponse { producer_id: signed(id.get()), ..Default::default() })
        }
        Err(BrokerError::Denied { .. }) => Ok(refused(code::CLUSTER_AUTHORIZATION_FAILED)),
        Err(_) => {
            context.refusals.count(&context.broker)?;
            // Clients retry this code without looking for a transaction coordinator.
            Ok(refused(code::COORDINATOR_LOADING))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_forgotten_producers_continue_with_a_new_epoch() {
        let answer = |error| partition(0, TopicId::NIL, Err(Failure::Broker(error)), false);
        let forgotten = answer(BrokerError::UnknownProducer);
        assert_eq!((forgotten.error_code, forgotten.log_start_offset), (59, 0));
        let retries = answer(BrokerError::TooManyProducers);
        assert_eq!((retries.error_code, retries.log_start_offset), (7, -1));
    }
}
