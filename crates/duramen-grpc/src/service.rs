//! The log service: decodes requests, passes them to a [`LogHandler`] and encodes its responses.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use duramen_broker::{Broker, BrokerError, FetchLimits, PartitionName, SelfMetered};
use duramen_net::grpc::{Charged, Direct, Messages, gathered, respond};
use duramen_net::{Account, Side};
use duramen_proto::v1;
use duramen_proto::v1::log_service_server::LogService;
use duramen_types::{MetadataIndex, PartitionId, ProducerId};
use futures::Stream;
use prost::Message;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};

use crate::anywhere::is_routed;
use crate::error::status;
use crate::gate::{client_id, session_of, split};
use crate::publish::publish;
use crate::queue::read;
use crate::shared_fetch::{self, Caller};
use crate::{limits, translate};

/// The requests or responses of a streaming call. An error ends the stream.
pub(crate) type MessageStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A fetch response whose memory is charged to its client's connection.
pub(crate) type ChargedFetch = Charged<v1::FetchResponse>;

/// Handles the decoded calls of the log service.
#[async_trait]
pub(crate) trait LogHandler: Send + Sync {
    async fn produce(
        &self,
        session: &SelfMetered,
        request: v1::ProduceRequest,
    ) -> Result<v1::ProduceResponse, Status>;

    fn produce_stream(
        &self,
        session: &SelfMetered,
        requests: MessageStream<v1::ProduceRequest>,
    ) -> MessageStream<v1::ProduceResponse>;

    async fn append(
        &self,
        session: &SelfMetered,
        request: v1::AppendRequest,
    ) -> Result<v1::AppendResponse, Status>;

    async fn fetch(
        &self,
        session: &SelfMetered,
        request: v1::FetchRequest,
        account: &Account,
    ) -> Result<ChargedFetch, Status>;

    async fn fetch_stream(
        &self,
        session: &SelfMetered,
        requests: MessageStream<v1::FetchStreamRequest>,
        account: Account,
    ) -> Result<MessageStream<ChargedFetch>, Status>;

    async fn list_offsets(
        &self,
        session: &SelfMetered,
        request: v1::ListOffsetsRequest,
    ) -> Result<v1::ListOffsetsResponse, BrokerError>;

    async fn init_producer(&self, session: &SelfMetered) -> Result<ProducerId, BrokerError>;
}

/// The log service of a node.
pub(crate) struct LogApi {
    pub(crate) broker: Arc<Broker>,
    pub(crate) handler: Box<dyn LogHandler>,
    /// Serves the streams of clients that do not look for leaders.
    pub(crate) routing: Box<dyn LogHandler>,
    /// A permit for each fetch in a shared stream.
    pub(crate) shared_fetches: Arc<Semaphore>,
}

impl LogApi {
    pub(crate) fn stream_handler(&self, is_routed: bool) -> &dyn LogHandler {
        if is_routed { &*self.routing } else { &*self.handler }
    }

    /// Serves the calls with records. The generated code would copy the records, and could not
    /// charge their memory. Returns any other request unchanged.
    pub(crate) fn direct(
        self: &Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        let api = Arc::clone(self);
        let session = session_of(request.extensions());
        let account = Account::of(&request);
        match request.uri().path() {
            "/duramen.v1.LogService/ProduceStream" => Ok(Box::pin(async move {
                let handler = api.stream_handler(is_routed(&api.broker, request.headers()));
                let requests = messages(request, &account, limits::BATCH_REQUEST_BYTES_MAX);
                let answers = handler.produce_stream(&session, Box::pin(requests));
                respond(Ok(Box::pin(gathered(answers))))
            })),
            "/duramen.v1.LogService/FetchStream" => Ok(Box::pin(async move {
                let handler = api.stream_handler(is_routed(&api.broker, request.headers()));
                let requests = messages(request, &account, limits::FETCH_REQUEST_BYTES_MAX);
                respond(handler.fetch_stream(&session, Box::pin(requests), account).await)
            })),
            "/duramen.v1.LogService/SharedFetch" => Ok(Box::pin(async move {
                let is_routed = is_routed(&api.broker, request.headers());
                let client_id = client_id(request.headers()).to_owned();
                // Many fetches may start while responses fill the connection's account.
                let requests =
                    messages(request, account.for_control(), limits::FETCH_REQUEST_BYTES_MAX);
                let side = Side::of_call();
                let caller = Caller { api, is_routed, session, client_id, account, side };
                let answers = shared_fetch::serve(caller, Box::pin(requests));
                respond(Ok(Box::pin(gathered(answers))))
            })),
            "/duramen.v1.LogService/Produce" => Ok(Box::pin(async move {
                let answer = async {
                    let mut requests = messages(request, &account, limits::BATCH_REQUEST_BYTES_MAX);
                    let request = only(requests.message().await?)?;
                    api.handler.produce(&session, request).await
                };
                respond(answer.await.map(one))
            })),
            "/duramen.v1.LogService/Append" => Ok(Box::pin(async move {
                let answer = async {
                    let mut requests = messages(request, &account, limits::BATCH_REQUEST_BYTES_MAX);
                    let request = only(requests.message().await?)?;
                    api.handler.append(&session, request).await
                };
                respond(answer.await.map(one))
            })),
            "/duramen.v1.LogService/Fetch" => Ok(Box::pin(async move {
                let answer = async {
                    let bytes_max = limits::FETCH_REQUEST_BYTES_MAX;
                    let request = messages(request, &account, bytes_max).message().await?;
                    let mut request: v1::FetchRequest = only(request)?;
                    if request.format() == v1::FetchFormat::Default {
                        request.set_format(v1::FetchFormat::Records);
                    }
                    api.handler.fetch(&session, request, &account).await
                };
                respond(answer.await.map(one))
            })),
            "/duramen.v1.LogService/Publish" => Ok(Box::pin(async move {
                let answer = async {
                    let request = read(request, &account, limits::REQUEST_BYTES_MAX).await?;
                    publish(&api.broker, &session, request, &account)
                        .await
                        .map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            _ => Err(Box::new(request)),
        }
    }
}

/// Returns the messages of a request. Their memory is charged to the connection.
pub(crate) fn messages<T: Message + Default>(
    request: http::Request<Body>,
    account: &Account,
    bytes_max: usize,
) -> Messages<T> {
    Messages::of_request(request.into_body(), bytes_max).charged_to(account, 1)
}

/// Returns the message of a unary call.
pub(crate) fn only<T>(message: Option<T>) -> Result<T, Status> {
    message.ok_or_else(|| Status::invalid_argument("the request has no message"))
}

/// Returns the response of a unary call as a stream.
pub(crate) fn one<T>(answer: T) -> futures::stream::Iter<std::iter::Once<Result<T, Status>>> {
    futures::stream::iter(std::iter::once(Ok(answer)))
}

/// Converts the result of a call for the generated code.
pub(crate) fn answered<T>(answer: Result<T, BrokerError>) -> Result<Response<T>, Status> {
    answer.map(Response::new).map_err(|error| status(&error))
}

/// The generated code never receives these calls, because `direct` serves them.
pub(crate) fn served_directly() -> Status {
    Status::internal("this call bypasses the generated code")
}

/// Returns the partition of a fetch request.
pub(crate) fn partition_name(request: &v1::FetchRequest) -> Result<PartitionName, BrokerError> {
    Ok(PartitionName {
        topic: request.topic.clone(),
        topic_id: translate::topic_id(&request.topic_id)?,
        partition: PartitionId::new(request.partition),
        metadata_index: MetadataIndex::new(request.metadata_index),
    })
}

/// Returns the limits of a fetch request.
pub(crate) fn fetch_limits(request: &v1::FetchRequest) -> FetchLimits {
    FetchLimits {
        bytes_max: u64::from(request.max_bytes),
        bytes_min: u64::from(request.min_bytes),
        wait_max: Duration::from_millis(u64::from(request.max_wait_ms)),
    }
}

#[async_trait]
impl LogService for LogApi {
    type ProduceStreamStream = MessageStream<v1::ProduceResponse>;
    type FetchStreamStream = MessageStream<v1::FetchResponse>;
    type SharedFetchStream = MessageStream<v1::SharedFetchResponse>;

    async fn publish(
        &self,
        _request: Request<v1::PublishRequest>,
    ) -> Result<Response<v1::PublishResponse>, Status> {
        Err(served_directly())
    }

    async fn produce(
        &self,
        _request: Request<v1::ProduceRequest>,
    ) -> Result<Response<v1::ProduceResponse>, Status> {
        Err(served_directly())
    }

    async fn produce_stream(
        &self,
        _request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStreamStream>, Status> {
        Err(served_directly())
    }

    async fn append(
        &self,
        _request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        Err(served_directly())
    }

    async fn fetch(
        &self,
        _request: Request<v1::FetchRequest>,
    ) -> Result<Response<v1::FetchResponse>, Status> {
        Err(served_directly())
    }

    async fn fetch_stream(
        &self,
        _request: Request<Streaming<v1::FetchStreamRequest>>,
    ) -> Result<Response<Self::FetchStreamStream>, Status> {
        Err(served_directly())
    }

    async fn shared_fetch(
        &self,
        _request: Request<Streaming<v1::SharedFetchRequest>>,
    ) -> Result<Response<Self::SharedFetchStream>, Status> {
        Err(served_directly())
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        let (session, request) = split(request);
        let answer = self.handler.list_offsets(&session, request).await;
        answer.map(Response::new).map_err(|error| status(&error))
    }

    async fn init_producer(
        &self,
        request: Request<v1::InitProducerRequest>,
    ) -> Result<Response<v1::InitProducerResponse>, Status> {
        let session = session_of(request.extensions());
        let id = self.handler.init_producer(&session).await.map_err(|error| status(&error))?;
        let response = v1::InitProducerResponse { producer_id: id.get(), producer_epoch: 0 };
        Ok(Response::new(response))
    }
}
