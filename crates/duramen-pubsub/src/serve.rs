//! Serves the calls of `google.pubsub.v1` on a listener.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use duramen_broker::Broker;
use duramen_env::{Boxed, Env, Listener};
use duramen_net::ServerOptions;
use duramen_net::grpc::{Charged, Parcel, respond};
use futures::future::BoxFuture;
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
        let routes = AxumRouter::new().fallback_service(Router(node)).into();
        let acceptor = broker.gate().acceptor().clone();
        let memory = Some(Arc::clone(broker.client_memory()));
        let admission = broker.admission("pubsub");
        let options = ServerOptions { admission, memory, acceptor, external: None };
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
        let answer = answer(Arc::clone(&self.0), request.map(Body::new));
        Box::pin(async move {
            let mut response = answer.await.unwrap_or_else(|error| error.0.into_http());
            response
                .headers_mut()
                .insert("grpc-accept-encoding", HeaderValue::from_static(inflate::ENCODINGS));
            Ok(response)
        })
    }
}

type Answer = Result<Response<Body>, CallError>;

async fn answer(node: Arc<Node>, request: Request<Body>) -> Answer {
    let uri = request.uri().clone();
    let method = uri.path().strip_prefix("/google.pubsub.v1.").unwrap_or(uri.path());
    let (call, body) = Call::admit(node, request).await?;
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
            Ok(respond_once(pull::pull(&call, request).await?))
        }),
        "Subscriber/StreamingPull" => Box::pin(async { Ok(respond(Ok(stream::open(call, body)))) }),
        _ => Box::pin(std::future::ready(Err(CallError::unsupported(method)))),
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
        let message = handler(call, request).await?;
        // The request's charge covers the message ids of a publication, which must not fail now.
        if !charge.cover(message.encoded_len()) {
            return Err(duramen_broker::BrokerError::Overloaded.into());
        }
        Ok(respond_once(Charged { message, charge: Some(Arc::new(charge)) }))
    })
}

fn respond_once(parcel: impl Parcel + Send + 'static) -> Response<Body> {
    respond(Ok(futures::stream::iter([Ok(parcel)])))
}
