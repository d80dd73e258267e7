//! A wrapper around the log service that injects faults, for `duramen dev --faults`. The wrapper
//! changes only requests and responses; the wrapped handler does not know about faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use duramen_broker::{BrokerError, Call, CallFaults, Cut, FetchFault, ProduceFault, SelfMetered};
use duramen_env::panics::lock;
use duramen_net::Account;
use duramen_proto::v1;
use duramen_types::ProducerId;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::error::status;
use crate::service::{ChargedFetch, LogHandler, MessageStream};
use crate::{fetch, limits, produce};

/// Injects faults into the calls of another handler.
pub(crate) struct WithFaults<H> {
    pub(crate) inner: H,
    pub(crate) faults: Arc<dyn CallFaults>,
}

/// A topic name and a partition number.
type Partition = (String, u32);

impl<H: LogHandler> WithFaults<H> {
    /// Rejects a call if a fault requires it.
    fn admit(&self, call: Call, partition: Option<(&str, u32)>) -> Result<(), BrokerError> {
        self.faults.refusal(call, partition).map_or(Ok(()), Err)
    }

    /// Moves the position of a fetch back if a fault repeats earlier records. Returns the offset
    /// that the client requested in that case. Plain records are never repeated, because they must
    /// start exactly at the requested offset.
    async fn rewind(&self, session: &SelfMetered, request: &mut v1::FetchRequest) -> Option<u64> {
        if request.format() == v1::FetchFormat::Records {
            return None;
        }
        let v1::FetchRequest { partition, position, metadata_index, .. } = *request;
        let lookup = v1::ListOffsetsRequest {
            topic: request.topic.clone(),
            topic_id: request.topic_id.clone(),
            partitions: vec![v1::PartitionPosition { partition, position }],
            metadata_index,
        };
        // If the lookup fails, the fetch reports the cause.
        let mut listed = self.inner.list_offsets(session, lookup).await.ok()?;
        let listed = listed.partitions.pop().filter(|listed| listed.error.is_none())?;
        let repeated = self.faults.records_again(&request.topic, partition);
        let offset = listed.offset.saturating_sub(repeated).max(listed.log_start_offset);
        if offset >= listed.offset {
            return None;
        }
        let position = Some(v1::fetch_position::Position::Offset(offset));
        request.position = Some(v1::FetchPosition { position });
        Some(listed.offset)
    }

    /// Decides on the faults at the start of a fetch.
    async fn start_fetch(
        &self,
        session: &SelfMetered,
        request: &mut v1::FetchRequest,
        is_unary: bool,
    ) -> Result<FetchFaults, BrokerError> {
        self.admit(Call::Fetch, Some((&request.topic, request.partition)))?;
        let first_offset = self.rewind(session, request).await.unwrap_or(0);
        let (faults, topic) = (Arc::clone(&self.faults), request.topic.clone());
        Ok(FetchFaults { faults, topic, first_offset, is_unary })
    }
}

#[async_trait]
impl<H: LogHandler> LogHandler for WithFaults<H> {
    async fn produce(
        &self,
        session: &SelfMetered,
        request: v1::ProduceRequest,
    ) -> Result<v1::ProduceResponse, Status> {
        let (topic, partition) = (request.topic.clone(), request.partition);
        self.admit(Call::Produce, Some((&topic, partition))).map_err(|error| status(&error))?;
        let response = self.inner.produce(session, request).await?;
        let fault = self.faults.produce(&topic, partition);
        sleep(fault.delay).await;
        if fault.lost { Err(connection_reset()) } else { Ok(response) }
    }

    fn produce_stream(
        &self,
        session: &SelfMetered,
        requests: MessageStream<v1::ProduceRequest>,
    ) -> MessageStream<v1::ProduceResponse> {
        let (reject, rejected) = mpsc::channel(1);
        let in_flight = Arc::new(Mutex::new(InFlight::default()));
        let (faults, admitted) = (Arc::clone(&self.faults), Arc::clone(&in_flight));
        let requests = requests.try_filter_map(move |request| {
            let refusal = faults.refusal(Call::Produce, Some((&request.topic, request.partition)));
            let (reject, admitted) = (reject.clone(), Arc::clone(&admitted));
            async move {
                let Some(error) = refusal else { return Ok(Some(lock(&admitted).add(request))) };
                // The client may have disconnected.
                drop(reject.send(Ok(produce::response(request.correlation_id, &Err(error)))).await);
                Ok(None)
            }
        });
        let faults = Arc::clone(&self.faults);
        let responses = self
            .inner
            .produce_stream(session, Box::pin(requests))
            // An error overtakes delayed acknowledgements, whose requests must not look refused.
            .map_err(
                |end| if end.code() == Code::Unauthenticated { connection_reset() } else { end },
            )
            .map_ok(move |response| lock(&in_flight).complete(response, &*faults))
            .try_buffer_unordered(limits::STREAM_REQUESTS_MAX);
        Box::pin(stream::select(responses, ReceiverStream::new(rejected)))
    }

    async fn append(
        &self,
        session: &SelfMetered,
        request: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Status> {
        let target = request.produce.as_ref().map(|it| (it.topic.clone(), it.partition));
        let (topic, partition) = target.unwrap_or_default();
        self.admit(Call::Produce, Some((&topic, partition))).map_err(|error| status(&error))?;
        let response = self.inner.append(session, request).await?;
        let fault = self.faults.produce(&topic, partition);
        sleep(fault.delay).await;
        if fault.lost { Err(connection_reset()) } else { Ok(response) }
    }

    async fn fetch(
        &self,
        session: &SelfMetered,
        mut request: v1::FetchRequest,
        account: &Account,
    ) -> Result<ChargedFetch, Status> {
        let faults =
            self.start_fetch(session, &mut request, true).await.map_err(|error| status(&error))?;
        let mut response = self.inner.fetch(session, request, account).await?;
        let fault = faults.apply(&mut response.message);
        sleep(fault.delay).await;
        if fault.cut == Cut::Before { Err(connection_reset()) } else { Ok(response) }
    }

    async fn fetch_stream(
        &self,
        session: &SelfMetered,
        mut requests: MessageStream<v1::FetchStreamRequest>,
        account: Account,
    ) -> Result<MessageStream<ChargedFetch>, Status> {
        let mut first = requests.try_next().await?.unwrap_or_default();
        let Some(start) = &mut first.start else {
            return self
                .inner
                .fetch_stream(session, Box::pin(stream::iter([Ok(first)])), account)
                .await;
        };
        let faults = match self.start_fetch(session, start, false).await {
            Ok(faults) => faults,
            Err(error) => {
                let rejected = fetch::error_response(start.partition, &error);
                return Ok(Box::pin(stream::iter([Ok(rejected)])));
            }
        };
        let requests = Box::pin(stream::iter([Ok(first)]).chain(requests));
        let responses = self.inner.fetch_stream(session, requests, account).await?;
        let responses = responses.and_then(move |mut response| {
            let fault = faults.apply(&mut response.message);
            async move {
                sleep(fault.delay).await;
                let sent = (fault.cut != Cut::Before).then_some(Ok(response));
                let reset = (fault.cut != Cut::Never).then(|| Err(connection_reset()));
                Ok(stream::iter(sent.into_iter().chain(reset)))
            }
        });
        Ok(Box::pin(responses.try_flatten()))
    }

    async fn list_offsets(
        &self,
        session: &SelfMetered,
        request: v1::ListOffsetsRequest,
    ) -> Result<v1::ListOffsetsResponse, BrokerError> {
        self.admit(Call::ListOffsets, None)?;
        self.inner.list_offsets(session, request).await
    }

    async fn init_producer(&self, session: &SelfMetered) -> Result<ProducerId, BrokerError> {
        self.admit(Call::InitProducer, None)?;
        self.inner.init_producer(session).await
    }
}

fn connection_reset() -> Status {
    Status::unavailable("the connection was reset")
}

/// Chooses the faults for the responses of one fetch call.
struct FetchFaults {
    faults: Arc<dyn CallFaults>,
    topic: String,
    /// The client must skip the records before this offset.
    first_offset: u64,
    is_unary: bool,
}

impl FetchFaults {
    /// Marks repeated records as skipped, and returns the fault of the response.
    fn apply(&self, response: &mut v1::FetchResponse) -> FetchFault {
        if let Some(v1::fetch_response::Data::Error(_)) = response.data {
            return FetchFault::default();
        }
        response.start_offset = response.start_offset.max(self.first_offset);
        response.next_offset = response.next_offset.max(self.first_offset);
        if response.next_offset == response.start_offset {
            return FetchFault::default();
        }
        self.faults.fetch(&self.topic, response.partition, self.is_unary)
    }
}

/// The requests of a produce stream that have no response yet.
#[derive(Default)]
struct InFlight {
    next_id: u64,
    /// The client's correlation id and the partition of each request, by the id that replaces it.
    requests: BTreeMap<u64, (u64, Partition)>,
    /// For each partition, a channel that closes when its latest acknowledgement has been sent.
    latest: BTreeMap<Partition, oneshot::Receiver<()>>,
}

impl InFlight {
    /// Registers a request under a new correlation id, because a client's ids need not be unique.
    fn add(&mut self, request: v1::ProduceRequest) -> v1::ProduceRequest {
        self.next_id += 1;
        let partition = (request.topic.clone(), request.partition);
        self.requests.insert(self.next_id, (request.correlation_id, partition));
        v1::ProduceRequest { correlation_id: self.next_id, ..request }
    }

    /// Delays or loses an acknowledgement. The acknowledgements of a partition stay in order.
    fn complete(
        &mut self,
        response: v1::ProduceResponse,
        faults: &dyn CallFaults,
    ) -> impl Future<Output = Result<v1::ProduceResponse, Status>> + use<> {
        let (correlation_id, partition) =
            self.requests.remove(&response.correlation_id).unwrap_or_default();
        let (sending, sent) = oneshot::channel();
        let (fault, previous) = match response.result {
            Some(v1::produce_response::Result::Ack(_)) => {
                (faults.produce(&partition.0, partition.1), self.latest.insert(partition, sent))
            }
            _ => (ProduceFault::default(), None),
        };
        async move {
            sleep(fault.delay).await;
            if let Some(previous) = previous {
                drop(previous.await);
            }
            drop(sending);
            if fault.lost {
                return Err(connection_reset());
            }
            Ok(v1::ProduceResponse { correlation_id, ..response })
        }
    }
}
