//! Producing over gRPC, with a unary call or a stream with many requests in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, BrokerError, ProduceRequest, Produced, Queued, SelfMetered};
use duramen_env::{Env, TaskHandle};
use duramen_net::Side;
use duramen_proto::v1;
use duramen_types::{MetadataIndex, PartitionId};
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use crate::pacing::{ProducePacer, size};
use crate::service::MessageStream;
use crate::{error, limits, translate};

/// Translates and queues a request. `refused_for` is the time for which earlier ones have been
/// rejected.
pub(crate) async fn queue(
    broker: &Broker,
    session: &SelfMetered,
    request: v1::ProduceRequest,
    refused_for: Duration,
) -> Result<Queued, BrokerError> {
    broker.log().queue_produce(session, ProduceRequest { refused_for, ..from_wire(request)? }).await
}

pub(crate) fn from_wire(mut request: v1::ProduceRequest) -> Result<ProduceRequest, BrokerError> {
    let payload = translate::payload(&mut request)?;
    Ok(ProduceRequest {
        transaction: None,
        topic_id: translate::topic_id(&request.topic_id)?,
        topic: request.topic,
        partition: PartitionId::new(request.partition),
        payload,
        timeout: Duration::from_millis(u64::from(request.timeout_ms)),
        refused_for: Duration::ZERO,
        metadata_index: MetadataIndex::new(request.metadata_index),
    })
}

pub(crate) fn response(
    correlation_id: u64,
    outcome: &Result<Produced, BrokerError>,
) -> v1::ProduceResponse {
    let result = match outcome {
        Ok(produced) => v1::produce_response::Result::Ack(translate::ack(produced)),
        Err(error) => v1::produce_response::Result::Error(error::to_wire(error)),
    };
    v1::ProduceResponse { correlation_id, result: Some(result) }
}

/// Serves a unary produce call.
pub(crate) async fn once(
    broker: &Broker,
    session: &SelfMetered,
    request: v1::ProduceRequest,
) -> Result<v1::ProduceResponse, Status> {
    let correlation_id = request.correlation_id;
    let meter = session.writes();
    meter.admit(size(meter, &request)).await.map_err(|error| error::status(&error))?;
    let request = from_wire(request).map_err(|error| error::status(&error))?;
    let outcome = broker.log().produce_anywhere(session, request).await;
    outcome.as_ref().map_err(error::status)?;
    Ok(response(correlation_id, &outcome))
}

/// Serves a stream of requests. They are queued in order and acknowledged when they complete.
pub(crate) fn stream(
    env: &Env,
    broker: Arc<Broker>,
    session: SelfMetered,
    requests: MessageStream<v1::ProduceRequest>,
    is_routed: bool,
) -> impl Stream<Item = Result<v1::ProduceResponse, Status>> + Send + use<> {
    let (out, answers) = mpsc::channel(limits::STREAM_REQUESTS_MAX);
    let serving = Side::of_call().scope(serve(broker, session, requests, is_routed, out));
    let task = env.tasks.request("produce-stream", serving);
    owned(answers, task)
}

async fn serve(
    broker: Arc<Broker>,
    session: SelfMetered,
    requests: MessageStream<v1::ProduceRequest>,
    is_routed: bool,
    out: mpsc::Sender<Result<v1::ProduceResponse, Status>>,
) {
    let mut waiting = FuturesUnordered::new();
    let mut refusals = Refusals::default();
    let mut open = true;
    let stopping = broker.stopping();
    let (ended, mut last_error) = (session.ended(), None);
    let requests = paced(&broker, &session, requests);
    // Later requests wait for a forwarded one, so that they cannot overtake it.
    let mut forwarded = FuturesUnordered::new();
    let mut routing = is_routed.then(Routing::default);
    tokio::pin!(stopping, ended, requests);
    while open || !waiting.is_empty() || !forwarded.is_empty() {
        let room = open && forwarded.is_empty() && waiting.len() < limits::STREAM_REQUESTS_MAX;
        tokio::select! {
            biased;
            Some(answer) = waiting.next(), if !waiting.is_empty() => {
                if out.send(Ok(answer)).await.is_err() {
                    return;
                }
            }
            Some(answer) = forwarded.next(), if !forwarded.is_empty() => {
                if out.send(Ok(answer)).await.is_err() {
                    return;
                }
            }
            // Clients keep their streams open. Pending requests are completed, but no new ones are
            // accepted.
            () = &mut stopping, if open => open = false,
            error = &mut ended, if open => (open, last_error) = (false, Some(error)),
            request = requests.try_next(), if room => match request {
                Ok(Some((request, Ok(()))))
                    if routing.as_mut().is_some_and(|it| it.forwards(&broker, &request)) =>
                {
                    forwarded.push(forward(&broker, &session, request));
                }
                Ok(Some((request, admitted))) => {
                    let correlation_id = request.correlation_id;
                    let partition_key = Refusals::partition_key(&request);
                    let refused_for = refusals.rejected_for(partition_key);
                    let queued = match admitted {
                        Ok(()) => queue(&broker, &session, request, refused_for).await,
                        Err(error) => Err(error),
                    };
                    refusals.note(partition_key, queued.as_ref().err());
                    match queued {
                        Ok(queued) => waiting.push(async move {
                            response(correlation_id, &queued.answer().await)
                        }),
                        Err(error) => {
                            let refused = response(correlation_id, &Err(error));
                            if out.send(Ok(refused)).await.is_err() {
                                return;
                            }
                        }
                    }
                }
                Ok(None) => open = false,
                Err(status) => {
                    // An unreadable request (too long or malformed) ends the stream. Pending
                    // requests are not answered, so the client does not know their outcome.
                    drop(out.send(Err(status)).await);
                    return;
                }
            },
        }
    }
    // All queued requests have their responses, so the error concerns no stored records.
    if let Some(error) = last_error {
        drop(out.send(Err(error::status(&error))).await);
    }
}

/// The partitions that a stream has written at this node. They are never forwarded, so a client that
/// looks for leaders learns of a change, and no request overtakes one that the change has failed.
#[derive(Default)]
struct Routing(BTreeSet<u64>);

impl Routing {
    fn forwards(&mut self, broker: &Broker, request: &v1::ProduceRequest) -> bool {
        let (key, partition) =
            (Refusals::partition_key(request), PartitionId::new(request.partition));
        let is_elsewhere = |id| broker.log().is_led_elsewhere(&request.topic, id, partition);
        let forwards = !self.0.contains(&key)
            && translate::topic_id(&request.topic_id).is_ok_and(is_elsewhere);
        if !forwards && self.0.len() < limits::STREAM_REFUSED_MAX {
            self.0.insert(key);
        }
        forwards
    }
}

async fn forward(
    broker: &Broker,
    session: &SelfMetered,
    request: v1::ProduceRequest,
) -> v1::ProduceResponse {
    let correlation_id = request.correlation_id;
    let producing = async { broker.log().produce_anywhere(session, from_wire(request)?).await };
    response(correlation_id, &producing.await)
}

/// Paces the requests. Acknowledgements are sent while a request waits.
fn paced(
    broker: &Broker,
    session: &SelfMetered,
    requests: MessageStream<v1::ProduceRequest>,
) -> impl Stream<Item = Result<(v1::ProduceRequest, Result<(), BrokerError>), Status>> {
    let state = (requests, ProducePacer::default());
    futures::stream::try_unfold(state, move |(mut requests, mut pacer)| async move {
        let Some(request) = requests.try_next().await? else { return Ok(None) };
        let admitted = pacer.admit(broker, session, &request).await;
        Ok(Some(((request, admitted), (requests, pacer))))
    })
}

/// The partitions of a stream that are overloaded, and since when.
#[derive(Default)]
struct Refusals {
    since: BTreeMap<u64, Instant>,
}

impl Refusals {
    /// Returns a hash that identifies a partition. In case of a collision, two partitions share
    /// their time.
    fn partition_key(request: &v1::ProduceRequest) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&request.topic, request.partition).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns how long the requests to a partition have been rejected.
    fn rejected_for(&self, partition_key: u64) -> Duration {
        self.since.get(&partition_key).map(Instant::elapsed).unwrap_or_default()
    }

    /// Updates the state after a request was queued or rejected.
    fn note(&mut self, partition_key: u64, error: Option<&BrokerError>) {
        match error {
            Some(BrokerError::Overloaded) => {
                if self.since.len() < limits::STREAM_REFUSED_MAX {
                    self.since.entry(partition_key).or_insert_with(Instant::now);
                }
            }
            _ => drop(self.since.remove(&partition_key)),
        }
    }
}

/// Returns a stream of responses that cancels their task when it is dropped. If the task panics,
/// the last response is an error.
pub(crate) fn owned<T: Send + 'static>(
    answers: mpsc::Receiver<Result<T, Status>>,
    task: TaskHandle<()>,
) -> impl Stream<Item = Result<T, Status>> + Send + use<T> {
    futures::stream::unfold(Some((answers, task)), |stream| async move {
        let (mut answers, task) = stream?;
        if let Some(answer) = answers.recv().await {
            return Some((answer, Some((answers, task))));
        }
        match task.finished().await {
            Ok(_) => None,
            Err(_) => Some((Err(Status::internal("the request failed on this node")), None)),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(topic: &str, partition: u32) -> v1::ProduceRequest {
        v1::ProduceRequest { topic: topic.to_owned(), partition, ..v1::ProduceRequest::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_time_counts_until_a_request_is_accepted() {
        let mut refusals = Refusals::default();
        let partition_key = Refusals::partition_key(&request("rings", 1));
        let others =
            [request("rings", 2), request("bark", 1)].map(|one| Refusals::partition_key(&one));
        for waited in [0, 3, 6] {
            refusals.note(partition_key, Some(&BrokerError::Overloaded));
            assert_eq!(
                refusals.rejected_for(partition_key),
                Duration::from_secs(waited),
                "since the first rejection"
            );
            tokio::time::advance(Duration::from_secs(3)).await;
        }
        assert_eq!(others.map(|other| refusals.rejected_for(other)), [Duration::ZERO; 2]);
        refusals.note(others[0], None);
        assert_eq!(refusals.rejected_for(partition_key), Duration::from_secs(9));
        // Other errors do not mean that the partition is overloaded.
        for end in [None, Some(BrokerError::NoLeader)] {
            refusals.note(partition_key, Some(&BrokerError::Overloaded));
            refusals.note(partition_key, end.as_ref());
            tokio::time::advance(Duration::from_secs(3)).await;
            assert_eq!(refusals.rejected_for(partition_key), Duration::ZERO);
        }
    }

    #[tokio::test]
    async fn number_of_tracked_partitions_is_limited() {
        let mut refusals = Refusals::default();
        for partition_key in 0..2_000 {
            refusals.note(partition_key, Some(&BrokerError::Overloaded));
        }
        assert_eq!(refusals.since.len(), limits::STREAM_REFUSED_MAX);
    }
}
