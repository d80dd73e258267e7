//! Serves calls at any node, for clients that do not look for leaders and coordinators.
//!
//! A call first runs here. If it fails with `NOT_LEADER`, the same bytes go to the listener of the
//! named node, which authorizes the caller again and passes nothing on.

pub(crate) mod format;
mod lists;
pub(crate) mod member;
mod relayed;
mod unary;

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{Broker, BrokerError, Relay, Session};
use duramen_env::Env;
use duramen_net::grpc::respond;
use duramen_net::{Account, Side};
use duramen_proto::v1;
use duramen_types::{FeatureLevel, NodeId};
use futures::future::BoxFuture;
use http::header::USER_AGENT;
use http::{HeaderMap, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::{AxumBody, Routes};

use self::format::{Action, Question, Reply};
use self::relayed::RelayedStreams;
use self::unary::{Kind, Unary};
use crate::consume;
use crate::error::status;
use crate::service::one;

/// Whether this node finds the leader for a client. All gRPC libraries send a user agent. Released
/// versions of the SDK send neither that nor the routing header.
pub(crate) fn is_routed(broker: &Broker, headers: &HeaderMap) -> bool {
    headers.contains_key(USER_AGENT)
        && headers.get(v1::ROUTING_HEADER).is_none_or(|value| value != "client")
        && broker.metadata().level() >= FeatureLevel::ELEVEN
}

/// Fails below the feature level at which nodes pass calls on.
pub(crate) fn require_level(broker: &Broker) -> Result<(), BrokerError> {
    Ok(broker.metadata().read(|state| state.require(FeatureLevel::ELEVEN))??)
}

/// The services of this node, and the calls that need other nodes.
pub(crate) struct Anywhere {
    env: Env,
    broker: Arc<Broker>,
    routes: Routes,
    streams: RelayedStreams,
}

impl Anywhere {
    /// Starts to answer other nodes, until the result is dropped.
    pub(crate) fn start(env: &Env, broker: &Arc<Broker>, routes: Routes) -> Arc<Self> {
        let this = Arc::new(Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            routes: routes.prepare(),
            streams: RelayedStreams::start(env),
        });
        broker.peers().set_grpc_relay(Arc::<Self>::downgrade(&this));
        this
    }

    /// Serves the call of a client that has passed the gate.
    pub(crate) fn call(
        self: &Arc<Self>,
        request: Request<AxumBody>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let path = request.uri().path();
        if path == consume::PATH {
            let responses = consume::stream(&self.env, &self.broker, request.map(Body::new));
            return Box::pin(std::future::ready(Ok(respond(Ok(responses)))));
        }
        let kind = Kind::of(path)
            .filter(|it| it.is_always_routed() || is_routed(&self.broker, request.headers()));
        let Some(kind) = kind else { return Box::pin(self.routes.clone().call(request)) };
        let this = Arc::clone(self);
        Box::pin(async move {
            Ok(respond(Unary::serve(&this, kind, request.map(Body::new)).await.map(one)))
        })
    }

    async fn execute(&self, session: Session, action: Action) -> Result<Reply, Status> {
        let account = || Account::open(self.broker.client_memory());
        match action {
            Action::Call(path, message) => {
                let call =
                    Unary { node: self, session: session.self_metered(), account: account(), path };
                call.here(message).await.map(Reply::Message)
            }
            Action::Open(id) => self.streams.open(id, |requests| {
                let (broker, session) = (Arc::clone(&self.broker), session.self_metered().into());
                crate::group::member::stream(&self.env, broker, session, requests, account())
            }),
            Action::Send(id, message) => self.streams.send(id, message).await,
            Action::Poll(id) => self.streams.poll(id).await,
        }
    }
}

impl Relay for Anywhere {
    fn answer(&self, session: Session, question: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            let reply = async {
                let Question { client_id, is_external, action } = format::decode(&question)?;
                let side = if is_external { Side::External } else { Side::Internal };
                side.scope(self.execute(session.for_call(&client_id), action)).await
            };
            format::encode(&reply.await.map_err(format::Failure::from))
        })
    }
}

impl fmt::Debug for Anywhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Anywhere").finish_non_exhaustive()
    }
}

/// Lets the listener of another node act for a client, once.
async fn ask(
    broker: &Broker,
    session: &Session,
    node: NodeId,
    action: Action,
) -> Result<Reply, Status> {
    let (client_id, is_external) =
        (session.client_id().to_owned(), Side::of_call() == Side::External);
    let question = format::encode(&Question { client_id, is_external, action });
    let answer =
        broker.peers().relay_grpc(session, node, question).await.map_err(|error| status(&error))?;
    Ok(format::decode::<Result<Reply, format::Failure>>(&answer)??)
}
