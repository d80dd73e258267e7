//! The queue service.

pub(crate) mod bounded;
mod translate;
pub(crate) mod work;

use std::sync::Arc;

use async_trait::async_trait;
use duramen_broker::Broker;
use duramen_net::Account;
use duramen_net::grpc::{Direct, respond};
use duramen_proto::v1;
use duramen_proto::v1::queue_service_server::QueueService;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use crate::error::status;
use crate::gate::{session_of, split};
use crate::limits;
use crate::pacing::size;
use crate::service::{answered, messages, one, only, served_directly};
use crate::translate::invalid;

type Reply<T> = Result<Response<T>, Status>;

/// The queue service of a node.
pub(crate) struct QueueApi {
    broker: Arc<Broker>,
}

impl QueueApi {
    pub(crate) const fn new(broker: Arc<Broker>) -> Self {
        Self { broker }
    }

    /// Serves the calls of workers and requesters, which charge their own memory. Returns any other
    /// request unchanged.
    pub(crate) fn direct(
        &self,
        request: http::Request<Body>,
    ) -> Result<Direct, Box<http::Request<Body>>> {
        let (broker, account) = (Arc::clone(&self.broker), Account::of(&request));
        let session = session_of(request.extensions());
        match request.uri().path() {
            "/duramen.v1.QueueService/Receive" => Ok(Box::pin(async move {
                let answer = async {
                    let request = read(request, &account, limits::FETCH_REQUEST_BYTES_MAX).await?;
                    work::receive(&broker, &session, request, &account)
                        .await
                        .map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            "/duramen.v1.QueueService/Settle" => Ok(Box::pin(async move {
                let answer = async {
                    let request = read(request, &account, limits::REQUEST_BYTES_MAX).await?;
                    work::settle(&broker, &session, request, &account)
                        .await
                        .map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            "/duramen.v1.QueueService/Request" => Ok(Box::pin(async move {
                let answer = async {
                    let request = read(request, &account, limits::REQUEST_BYTES_MAX).await?;
                    work::request(&broker, &session, request, &account)
                        .await
                        .map_err(|it| status(&it))
                };
                respond(answer.await.map(one))
            })),
            _ => Err(Box::new(request)),
        }
    }
}

/// Reads the message of a unary call. Its memory is charged only until it is complete.
pub(crate) async fn read<T: prost::Message + Default>(
    request: http::Request<Body>,
    account: &Account,
    bytes_max: usize,
) -> Result<T, Status> {
    only(messages(request, account, bytes_max).message().await?)
}

#[async_trait]
impl QueueService for QueueApi {
    async fn receive(&self, _: Request<v1::ReceiveRequest>) -> Reply<v1::ReceiveResponse> {
        Err(served_directly())
    }

    async fn settle(&self, _: Request<v1::SettleRequest>) -> Reply<v1::SettleResponse> {
        Err(served_directly())
    }

    async fn request(&self, _: Request<v1::RequestRequest>) -> Reply<v1::RequestResponse> {
        Err(served_directly())
    }

    async fn create_queue(&self, request: Request<v1::ChangeQueueRequest>) -> Reply<v1::Queue> {
        let (session, request) = split(request);

        if request.topics.is_empty() && !request.dry_run {
            return answered(Err(invalid("topics", "must contain at least one topic")));
        }
        if !request.remove_topics.is_empty() {
            return answered(Err(invalid("remove_topics", "must be empty for a new queue")));
        }
        let id = request.request_id;
        let created =
            self.broker.queues().create_queue(&session, translate::edit(request), id).await;
        answered(created.map(|it| translate::queue(self.broker.queues(), it)))
    }

    async fn alter_queue(&self, request: Request<v1::ChangeQueueRequest>) -> Reply<v1::Queue> {
        let (session, request) = split(request);
        let edit = translate::edit(request);
        let queues = self.broker.queues();
        answered(queues.alter_queue(&session, edit).await.map(|it| translate::queue(queues, it)))
    }

    async fn delete_queue(
        &self,
        request: Request<v1::DeleteQueueRequest>,
    ) -> Reply<v1::DeleteQueueResponse> {
        let (session, request) = split(request);
        let deleted = self.broker.queues().delete_queue(&session, &request.queue).await;
        answered(deleted.map(|()| v1::DeleteQueueResponse {}))
    }

    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> Reply<v1::ListQueuesResponse> {
        let (session, request) = split(request);
        let listed = self.broker.queues().list_queues(&session, &request.after);
        answered(listed.map(|(queues, has_more)| v1::ListQueuesResponse {
            queues: queues.into_iter().map(translate::listed_queue).collect(),
            has_more,
        }))
    }

    async fn describe_queue(
        &self,
        request: Request<v1::DescribeQueueRequest>,
    ) -> Reply<v1::DescribeQueueResponse> {
        let (session, request) = split(request);
        let described = async {
            let (definition, _) = self.broker.queues().find_queue(&session, &request.queue).await?;
            let partitions = if request.definition_only {
                Vec::new()
            } else {
                translate::partitions(
                    self.broker.queues().describe_queue(&session, &request.queue).await?,
                )
            };
            let queue = Some(translate::queue(self.broker.queues(), definition));
            Ok(v1::DescribeQueueResponse { queue, partitions })
        };
        answered(described.await)
    }

    async fn peek(&self, request: Request<v1::PeekRequest>) -> Reply<v1::PeekResponse> {
        let (session, request) = split(request);
        let peek = translate::peek(&request).map_err(|it| status(&it))?;
        let meter = session.reads();
        let page = async {
            meter.check()?;
            let page =
                translate::page(self.broker.queues().peek(&session, &request.queue, peek).await?);
            meter.admit(size(meter, &page)).await.map(|()| page)
        };
        answered(page.await)
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Reply<v1::ExplainResponse> {
        let (session, request) = split(request);
        let message = request.message.map(translate::message_id);
        let explained =
            self.broker.queues().explain(&session, &request.queue, message.as_ref()).await;
        answered(explained.map(translate::explanations))
    }

    async fn cancel(&self, request: Request<v1::CancelRequest>) -> Reply<v1::CancelResponse> {
        let (session, request) = split(request);
        let Some(message) = request.message.map(translate::message_id) else {
            return answered(Err(invalid("message", "must be set")));
        };
        let canceled =
            self.broker.queues().cancel_message(&session, &request.queue, &message).await;
        answered(canceled.map(|canceled| v1::CancelResponse { canceled }))
    }

    async fn reset_queue(
        &self,
        request: Request<v1::ResetQueueRequest>,
    ) -> Reply<v1::ResetQueueResponse> {
        let (session, request) = split(request);
        let start = translate::start(request.to).map_err(|it| status(&it))?;
        let id = (!request.dry_run).then_some(request.request_id);
        let reset =
            self.broker.queues().reset_queue(&session, &request.queue, |_| Some(start), id).await;
        answered(reset.map(translate::reset))
    }

    async fn start_job(
        &self,
        request: Request<v1::StartJobRequest>,
    ) -> Reply<v1::StartJobResponse> {
        let (session, request) = split(request);
        let job = translate::job_request(&request).map_err(|it| status(&it))?;
        let started = self.broker.queues().start_job(&session, &request.queue, job).await;
        answered(started.map(|job| v1::StartJobResponse {
            id: job.id,
            total: job.total,
            need_force: job.need_force,
        }))
    }

    async fn stop_job(&self, request: Request<v1::StopJobRequest>) -> Reply<v1::StopJobResponse> {
        let (session, request) = split(request);
        let stopped = self.broker.queues().stop_job(&session, &request.queue).await;
        answered(stopped.map(|()| v1::StopJobResponse {}))
    }
}
