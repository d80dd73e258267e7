//! One call of a client: its session and its memory.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, BrokerError, SelfMetered};
use duramen_env::Env;
use duramen_net::grpc::Messages;
use duramen_net::{Account, Charge, Remote};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};
use prost::Message;
use tokio::sync::watch;
use tonic::body::Body;

use crate::decode::{Encoded, Shape};
use crate::error::CallError;
use crate::time;
use crate::window::Windows;

/// The state that all calls of a listener share.
pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) windows: Windows,
    /// Closed when the listener stops.
    pub(crate) stopping: watch::Receiver<()>,
}

/// A call whose client has logged in.
pub(crate) struct Call {
    pub(crate) node: Arc<Node>,
    pub(crate) session: SelfMetered,
    pub(crate) account: Account,
    /// How long the client waits for the response.
    pub(crate) timeout: Option<Duration>,
}

impl Call {
    /// Identifies the caller before the body is read.
    pub(crate) async fn admit(
        node: Arc<Node>,
        request: Request<Body>,
    ) -> Result<(Self, Body), CallError> {
        let account = Account::of(&request);
        let (head, body) = request.into_parts();
        let remote: &Arc<Remote> = head.extensions.get().expect("the server adds it to requests");
        let header = head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let session = node.broker.gate().login_with_header(remote, header).await?;
        session.require_identity()?;
        let timeout = head.headers.get("grpc-timeout").and_then(|it| time::timeout(it.as_bytes()));
        // Messages count with their size on the wire, and streams wait instead of failing.
        let session = session.self_metered();
        Ok((Self { node, session, account, timeout }, body))
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.node.broker
    }

    /// Returns the messages of a request's body.
    pub(crate) fn messages(&self, body: Body, shape: Shape) -> Messages<Encoded> {
        Messages::of_request(body, shape.bytes_max).charged_to(&self.account, 1)
    }

    /// Reads the message of a unary call, and returns it with the charge for its memory.
    pub(crate) async fn read<T: Message + Default>(
        &self,
        body: Body,
        shape: Shape,
    ) -> Result<(T, Charge), CallError> {
        let reading = async { Ok(self.messages(body, shape).message().await?) };
        let encoded = self.until_ended(reading).await?;
        shape.decode(
            encoded.ok_or_else(|| CallError::invalid("request", "is missing"))?,
            &self.account,
        )
    }

    /// Runs work until the listener stops, or until the caller loses its identity or a permission.
    pub(crate) async fn until_ended<T>(
        &self,
        work: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let mut stopping = self.node.stopping.clone();
        tokio::select! {
            biased;
            error = self.session.ended() => Err(error.into()),
            _ = stopping.changed() => Err(BrokerError::ShuttingDown.into()),
            done = Box::pin(work) => done,
        }
    }

    /// Waits until this node knows the topics, subscriptions and snapshots of all earlier calls.
    pub(crate) async fn refresh(&self) -> Result<(), CallError> {
        Ok(self.broker().housekeeping().refresh_metadata().await?)
    }
}
