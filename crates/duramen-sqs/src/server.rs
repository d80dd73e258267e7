//! The steps that all requests share: the login, the quota and the choice of the action.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_broker::{Broker, Session, random_id};
use duramen_env::{Boxed, Env, Listener};
use duramen_net::Incoming;
use duramen_net::http1::{self, Handler, Request, RequestError};
use http::{HeaderValue, Method, Response};
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::call::Call;
use crate::error::{Code, Failure};
use crate::format::{self, Parameters};
use crate::moves::MoveTasks;
use crate::receive::{deletion, extension};
use crate::signature::{ALGORITHM, Signature};
use crate::{limits, sns};

/// The region in ARNs if the request names none.
const REGION: &str = "us-east-1";

/// Serves clients until `shutdown` completes.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let (acceptor, memory) =
            (broker.gate().acceptor().clone(), Arc::clone(broker.client_memory()));
        let (moves, unverified) =
            (MoveTasks::default(), Semaphore::new(limits::UNVERIFIED_BYTES_MAX));
        let incoming = Incoming::new(listener, None, broker.admission("sqs"));
        let server = Arc::new(Server {
            env: env.clone(),
            broker,
            moves,
            refreshed: Arc::default(),
            unverified,
        });
        http1::serve(&env.tasks, incoming, acceptor, memory, server, shutdown).await;
    })
}

struct Server {
    env: Env,
    broker: Arc<Broker>,
    moves: MoveTasks,
    refreshed: Arc<Mutex<Option<Instant>>>,
    /// Has one permit for each byte that connections without a verified signature may still send.
    unverified: Semaphore,
}

/// Whether a connection has sent a request with a valid signature.
#[derive(Default)]
struct Verified(AtomicBool);

impl Handler for Server {
    async fn answer(self: &Arc<Self>, mut request: Request) -> Response<Bytes> {
        let signature = Signature::of(&request.head);
        let is_sns = signature.as_ref().map_or_else(|| sns::is_query(&request), |it| it.is_for_sns);
        let request_id = random_id(&*self.env.random);
        let refuse = |failure: Failure| {
            if is_sns { sns::error_response(&failure, &request_id) } else { failure.response() }
        };
        let mut response = match self.log_in(&mut request, signature.as_ref()).await {
            Ok((session, body)) => {
                let call = Call {
                    env: self.env.clone(),
                    broker: Arc::clone(&self.broker),
                    session,
                    account: request.account.clone(),
                    base_url: request.base_url(),
                    refreshed: Arc::clone(&self.refreshed),
                    trace: request
                        .header("x-amzn-trace-id")
                        .filter(|it| !it.is_empty())
                        .map(str::to_owned),
                    region: signature.map_or_else(|| REGION.to_owned(), |it| it.region),
                };
                let result = if is_sns {
                    Box::pin(sns::answer(&call, body, &request_id)).await
                } else {
                    self.execute(&call, &request, &body).await.map(|it| format::response(&it))
                };
                result.unwrap_or_else(refuse)
            }
            Err(failure) => {
                let mut response = refuse(failure);
                http1::close_after(&mut response);
                response
            }
        };
        if let Ok(id) = HeaderValue::try_from(request_id) {
            response.headers_mut().insert("x-amzn-requestid", id);
        }
        response
    }

    fn reject(&self, error: RequestError) -> Response<Bytes> {
        Failure::from(error).response()
    }
}

impl Server {
    /// Returns the caller and the body. After an error, the connection must be closed.
    async fn log_in(
        &self,
        request: &mut Request,
        signature: Option<&Signature>,
    ) -> Result<(Session, Bytes), Failure> {
        let (broker, remote) = (&self.broker, Arc::clone(&request.remote));
        // The SDKs cannot omit credentials, so those on a connection without TLS are ignored.
        let authorization = request.header("authorization").filter(|_| remote.is_encrypted);
        if !authorization.is_some_and(|it| it.starts_with(ALGORITHM)) {
            let session =
                broker.gate().login_with_header(&remote, authorization.map(str::as_bytes)).await?;
            session.require_identity()?;
            return Ok((session, request.read_body(limits::BODY_BYTES_MAX).await?));
        }
        let signature = signature.ok_or_else(|| {
            let reason =
                "the signature must be for sqs or sns, and cover Host and any X-Amz-Target";
            broker.gate().reject_login(&remote, "", reason)
        })?;
        let login =
            broker.gate().start_signed_login(&remote, &signature.key_id, signature.signed_at)?;
        let announced = request.header("content-length").and_then(|it| it.parse().ok());
        let bytes = announced.unwrap_or(usize::MAX).min(limits::BODY_BYTES_MAX);
        let verified = remote.attached::<Verified>();
        let _reserved = self.reserve(&verified, bytes).await;
        // The signature covers the body, which may exceed the limit for anonymous clients.
        remote.mark_authenticated();
        let body = request.read_body(bytes).await?;
        let session = broker.gate().finish_signed_login(&remote, login, |key| {
            signature.verify(key.expose(), &request.head, &body)
        })?;
        verified.0.store(true, Ordering::Relaxed);
        Ok((session, body))
    }

    /// Waits until a connection may send a body of this size. The request's timeout ends the wait.
    async fn reserve(&self, verified: &Verified, bytes: usize) -> Option<SemaphorePermit<'_>> {
        if bytes <= limits::SMALL_BODY_BYTES || verified.0.load(Ordering::Relaxed) {
            return None;
        }
        // The semaphore is never closed.
        self.unverified.acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX)).await.ok()
    }

    async fn execute(
        &self,
        call: &Call,
        request: &Request,
        body: &Bytes,
    ) -> Result<Value, Failure> {
        call.session.requests().admit(1).await?;
        let action = request.header("x-amz-target").and_then(|it| it.strip_prefix("AmazonSQS."));
        let Some(action) = action.filter(|_| request.head.method == Method::POST) else {
            return Err(Code::InvalidAction.because(
                "only the JSON protocol of SQS is supported: use an SDK from 2024 or later",
            ));
        };
        let it = if body.len() <= limits::INLINE_PARSE_BYTES {
            Parameters::parse(body)?
        } else {
            let body = body.clone();
            self.env.tasks.compute("sqs-parse", move || Parameters::parse(&body)).await?
        };
        match action {
            "SendMessage" => call.send_message(it).await,
            "SendMessageBatch" => call.send_batch(it).await,
            "ReceiveMessage" => call.receive(&it).await,
            "DeleteMessage" => call.settle_message(&it, deletion).await,
            "DeleteMessageBatch" => call.settle_batch(it, deletion).await,
            "ChangeMessageVisibility" => call.settle_message(&it, extension).await,
            "ChangeMessageVisibilityBatch" => call.settle_batch(it, extension).await,
            _ => Box::pin(self.administer(call, action, it)).await,
        }
    }

    async fn administer(
        &self,
        call: &Call,
        action: &str,
        it: Parameters,
    ) -> Result<Value, Failure> {
        match action {
            "CreateQueue" => call.create_queue(&it).await,
            "DeleteQueue" => call.delete_queue(&it).await,
            "PurgeQueue" => call.purge_queue(&it).await,
            "GetQueueUrl" => call.queue_url(&it).await,
            "ListQueues" => call.list_queues(&it),
            "ListDeadLetterSourceQueues" => call.list_sources(&it).await,
            "GetQueueAttributes" => call.queue_attributes(&it).await,
            "SetQueueAttributes" => call.set_attributes(&it).await,
            "TagQueue" | "UntagQueue" => call.change_tags(&it).await,
            "AddPermission" => call.add_permission(&it).await,
            "RemovePermission" => call.remove_permission(&it).await,
            "ListQueueTags" => call.list_tags(&it).await,
            "StartMessageMoveTask" => call.start_move(&self.moves, &it).await,
            "ListMessageMoveTasks" => call.list_moves(&it).await,
            "CancelMessageMoveTask" => call.cancel_move(&it).await,
            _ => Err(Code::InvalidAction.because(format!("the action {action:?} is unknown"))),
        }
    }
}
