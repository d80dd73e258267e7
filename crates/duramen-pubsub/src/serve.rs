//! Serves the calls of `google.pubsub.v1` on a listener, over gRPC and REST.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use duramen_broker::Broker;
use duramen_env::{Boxed, Env, Listener};
use duramen_net::grpc::{self, Charged, respond};
use duramen_net::http1::{self, HeadLimits};
use duramen_net::limits::{HTTP1_BUFFER_BYTES, HTTP1_HEAD_TIMEOUT};
use duramen_net::{Account, Guest, Opened, ServerOptions};
use futures::future::{BoxFuture, FutureExt as _};
use http::{HeaderValue, Request, Response};
use prost::Message;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::{AxumBody, AxumRouter};

use crate::call::{Call, Node};
use crate::decode::Shape;
use crate::error::CallError;
use crate::push_hosts::PushHosts;
use crate::rest::{self, Exchange, SharedBody};
use crate::window::Windows;
use crate::{
    acknowledge, iam, inflate, pull, push, schemas, seek, snapshots, stream, subscriptions, topics,
    validation,
};

/// Serves clients on a listener until `shutdown` completes and the open calls have ended.
pub fn serve<'a>(
    env: &'a Env,
    listener: Arc<dyn Listener>,
    broker: Arc<Broker>,
    push_hosts: PushHosts,
    shutdown: Boxed<'a>,
) -> Boxed<'a> {
    Box::pin(async move {
        let (stop, stopping) = watch::channel(());
        let windows = Windows::default();
        let node = Arc::new(Node {
            env: env.clone(),
            broker: Arc::clone(&broker),
            windows,
            push_hosts,
            stopping,
        });
        let pushing = env.tasks.request("pubsub-push", push::run(Arc::clone(&node)));
        let guest: Option<Arc<dyn Guest>> = Some(Arc::new(Router(Arc::clone(&node))));
        let routes = AxumRouter::new().fallback_service(Router(node)).into();
        let acceptor = broker.gate().acceptor().clone();
        let memory = Some(Arc::clone(broker.client_memory()));
        let admission = broker.admission("pubsub");
        let options = ServerOptions { admission, memory, acceptor, external: None, guest };
        let shutdown = async {
            shutdown.await;
            drop(stop);
        };
        duramen_net::serve(env.tasks.clone(), listener, routes, options, shutdown).await;
        drop(pushing.finished().await);
    })
}

#[derive(Clone)]
struct Router(Arc<Node>);

impl Service<Request<AxumBody>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<AxumBody>) -> Self::Future {
        let node = Arc::clone(&self.0);
        let request = request.map(Body::new);
        // With TLS, clients of REST also use HTTP/2.
        if grpc::is_call(&request) {
            Box::pin(answer_grpc(node, request).map(Ok))
        } else {
            Box::pin(answer_rest(node, request).map(Ok))
        }
    }
}

/// Serves the connections with HTTP/1.
impl Guest for Router {
    fn claims(&self, start: [u8; 8]) -> bool {
        start != *b"PRI * HT"
    }

    fn serve(self: Arc<Self>, opened: Opened, stopping: watch::Receiver<bool>) -> Boxed<'static> {
        Box::pin(async move {
            let remote = Arc::clone(&opened.remote);
            let account = Account::open(self.0.broker.client_memory());
            let head = HeadLimits { timeout: HTTP1_HEAD_TIMEOUT, bytes: HTTP1_BUFFER_BYTES };
            let answer = |mut request: Request<http1::RequestBody>| {
                request.extensions_mut().insert(Arc::clone(&remote));
                request.extensions_mut().insert(account.clone());
                answer_rest(Arc::clone(&self.0), request.map(Body::new))
            };
            http1::serve_connection(opened.rewound(), head, Some(&account), stopping, answer).await;
        })
    }
}

async fn answer_grpc(node: Arc<Node>, request: Request<Body>) -> Response<Body> {
    let uri = request.uri().clone();
    let method = uri.path().strip_prefix("/google.pubsub.v1.").unwrap_or(uri.path());
    let answered = answer(node, method, request, None).await;
    let mut response = answered.unwrap_or_else(|error| error.0.into_http());
    let encodings = HeaderValue::from_static(inflate::ENCODINGS);
    response.headers_mut().insert("grpc-accept-encoding", encodings);
    response
}

async fn answer_rest(node: Arc<Node>, request: Request<Body>) -> Response<Body> {
    let account = Account::of(&request);
    let (head, body) = request.into_parts();
    let is_http2 = head.version == http::Version::HTTP_2;
    let shared = SharedBody::new(body);
    let answered = match Exchange::open(&head, &node.env.tasks, &account) {
        Ok(exchange) => {
            let request = Request::from_parts(head, shared.body());
            answer(node, exchange.method(), request, Some(Arc::new(exchange))).await
        }
        Err(error) => Err(error),
    };
    if answered.is_err() && is_http2 {
        shared.discard_rest().await;
    }
    answered.unwrap_or_else(|error| rest::failure(&error, &account))
}

type Answer = Result<Response<Body>, CallError>;

async fn answer(
    node: Arc<Node>,
    method: &str,
    request: Request<Body>,
    rest: Option<Arc<Exchange>>,
) -> Answer {
    let (call, body) = Call::admit(node, request, rest).await?;
    // Acknowledgements are not delayed, because the deadlines of their messages could pass.
    if matches!(method, "Subscriber/Acknowledge" | "Subscriber/ModifyAckDeadline") {
        let acknowledging = async {
            call.session.requests().admit_urgent(1)?;
            route(call, method, body).await
        };
        return acknowledging.await.map_err(CallError::for_acknowledgement);
    }
    call.session.requests().admit(1).await?;
    route(call, method, body).await
}

fn route(call: Call, method: &str, body: Body) -> BoxFuture<'static, Answer> {
    let (small, ack, schema) = (Shape::SMALL, Shape::ACK, Shape::SCHEMA);
    match method {
        "Publisher/Publish" => unary(call, body, Shape::PUBLISH, topics::publish),
        "Publisher/CreateTopic" => unary(call, body, small, topics::create),
        "Publisher/GetTopic" => unary(call, body, small, topics::get),
        "Publisher/UpdateTopic" => unary(call, body, small, topics::update),
        "Publisher/ListTopics" => unary(call, body, small, topics::list),
        "Publisher/DeleteTopic" => unary(call, body, small, topics::delete),
        "Publisher/ListTopicSubscriptions" => unary(call, body, small, subscriptions::of_topic),
        "Publisher/ListTopicSnapshots" => unary(call, body, small, snapshots::of_topic),
        "Subscriber/CreateSubscription" => unary(call, body, small, subscriptions::create),
        "Subscriber/GetSubscription" => unary(call, body, small, subscriptions::get),
        "Subscriber/UpdateSubscription" => unary(call, body, small, subscriptions::update),
        "Subscriber/ListSubscriptions" => unary(call, body, small, subscriptions::list),
        "Subscriber/DeleteSubscription" => unary(call, body, small, subscriptions::delete),
        "Subscriber/Acknowledge" => unary(call, body, ack, acknowledge::acknowledge),
        "Subscriber/ModifyAckDeadline" => unary(call, body, ack, acknowledge::modify_deadline),
        "Subscriber/CreateSnapshot" => unary(call, body, small, snapshots::create),
        "Subscriber/GetSnapshot" => unary(call, body, small, snapshots::get),
        "Subscriber/UpdateSnapshot" => unary(call, body, small, snapshots::update),
        "Subscriber/ListSnapshots" => unary(call, body, small, snapshots::list),
        "Subscriber/DeleteSnapshot" => unary(call, body, small, snapshots::delete),
        "Subscriber/Seek" => unary(call, body, small, seek::seek),
        "Publisher/DetachSubscription" => unary(call, body, small, subscriptions::detach),
        "Subscriber/ModifyPushConfig" => unary(call, body, small, subscriptions::modify_push),
        "SchemaService/CreateSchema" => unary(call, body, schema, schemas::create),
        "SchemaService/GetSchema" => unary(call, body, small, schemas::get),
        "SchemaService/ListSchemas" => unary(call, body, small, schemas::list),
        "SchemaService/ListSchemaRevisions" => unary(call, body, small, schemas::list_revisions),
        "SchemaService/CommitSchema" => unary(call, body, schema, schemas::commit),
        "SchemaService/RollbackSchema" => unary(call, body, small, schemas::roll_back),
        "SchemaService/DeleteSchemaRevision" => unary(call, body, small, schemas::delete_revision),
        "SchemaService/DeleteSchema" => unary(call, body, small, schemas::delete),
        "SchemaService/ValidateSchema" => unary(call, body, schema, validation::validate_schema),
        "SchemaService/ValidateMessage" => unary(call, body, schema, validation::validate_message),
        "/google.iam.v1.IAMPolicy/GetIamPolicy" => unary(call, body, small, iam::get),
        "/google.iam.v1.IAMPolicy/SetIamPolicy" => unary(call, body, small, iam::set),
        "/google.iam.v1.IAMPolicy/TestIamPermissions" => unary(call, body, small, iam::test),
        "Subscriber/Pull" => Box::pin(async move {
            // A waiting call holds no charge, so that it does not block large responses.
            let (request, _) = call.read(body, small).await?;
            respond_once(call.rest.clone(), pull::pull(&call, request).await?).await
        }),
        "Subscriber/StreamingPull" => Box::pin(async { Ok(respond(Ok(stream::open(call, body)))) }),
        _ => ready(Err(CallError::unsupported(method))),
    }
}

fn unary<T, U, F>(
    call: Call,
    body: Body,
    shape: Shape,
    handler: fn(Call, T) -> F,
) -> BoxFuture<'static, Answer>
where
    T: Message + Default + 'static,
    U: Message + 'static,
    F: Future<Output = Result<U, CallError>> + Send + 'static,
{
    Box::pin(async move {
        let (request, mut charge) = call.read(body, shape).await?;
        let rest = call.rest.clone();
        let message = handler(call, request).await?;
        // The request's charge covers the message ids of a publication, which must not fail now.
        if !charge.cover(message.encoded_len()) {
            return Err(duramen_broker::BrokerError::Overloaded.into());
        }
        respond_once(rest, Charged { message, charge: Some(Arc::new(charge)) }).await
    })
}

fn respond_once<T: Message + 'static>(
    rest: Option<Arc<Exchange>>,
    response: Charged<T>,
) -> BoxFuture<'static, Answer> {
    match rest {
        Some(exchange) => exchange.respond(response.message.encode_to_vec(), response.charge),
        None => ready(Ok(respond(Ok(futures::stream::iter([Ok(response)]))))),
    }
}

fn ready(answer: Answer) -> BoxFuture<'static, Answer> {
    Box::pin(std::future::ready(answer))
}
