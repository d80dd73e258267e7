//! One call of a client: its session and its memory.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, BrokerError, QueueEdit, SelfMetered};
use duramen_env::Env;
use duramen_metadata::{State, TopicEdit};
use duramen_net::grpc::{Encoded, Messages};
use duramen_net::{Account, Charge, Remote};
use duramen_types::FeatureLevel;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Request};
use prost::Message;
use tokio::sync::watch;
use tonic::body::Body;

use crate::decode::Shape;
use crate::error::CallError;
use crate::inflate::inflate;
use crate::labels::{self, Changes};
use crate::names::Project;
use crate::push_hosts::PushHosts;
use crate::rest::Exchange;
use crate::time;
use crate::window::Windows;

/// The state that all calls of a listener share.
pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) windows: Windows,
    pub(crate) push_hosts: PushHosts,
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
    /// Whether the client is built on gRPC's C library, which by default discards trailers above 8 KiB.
    pub(crate) has_short_trailers: bool,
    /// Translates the messages of a call that has arrived as JSON.
    pub(crate) rest: Option<Arc<Exchange>>,
    /// How the client compresses its requests.
    encoding: Option<HeaderValue>,
}

impl Call {
    /// Identifies the caller before the body is read.
    pub(crate) async fn admit(
        node: Arc<Node>,
        request: Request<Body>,
        rest: Option<Arc<Exchange>>,
    ) -> Result<(Self, Body), CallError> {
        let account = Account::of(&request);
        let (head, body) = request.into_parts();
        let remote: &Arc<Remote> = head.extensions.get().expect("the server adds it to requests");
        let header = head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
        let session = node.broker.gate().login_with_header(remote, header).await?;
        session.require_identity()?;
        let timeout = head.headers.get("grpc-timeout").and_then(|it| time::timeout(it.as_bytes()));
        let agent = head.headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
        let has_short_trailers = agent.is_some_and(|it| it.contains("grpc-c/"));
        // Messages count with their size on the wire, and streams wait instead of failing.
        let session = session.self_metered();
        Ok((
            Self {
                node,
                session,
                account,
                timeout,
                has_short_trailers,
                rest,
                encoding: head.headers.get("grpc-encoding").cloned(),
            },
            body,
        ))
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.node.broker
    }

    /// Returns the messages of a request's body.
    pub(crate) fn messages(&self, body: Body, shape: Shape) -> Messages<Encoded> {
        Messages::of_request(body, shape.bytes_max)
            .charged_to(&self.account, 1)
            .allowing_compression()
    }

    /// Reads the message of a unary call, and returns it with the charge for its memory.
    pub(crate) async fn read<T: Message + Default>(
        &self,
        body: Body,
        shape: Shape,
    ) -> Result<(T, Charge), CallError> {
        let (encoded, is_compressed) = self.read_encoded(body, shape).await?;
        self.decode(shape, encoded, is_compressed).await
    }

    /// Returns the message of a unary call, and whether it is compressed.
    async fn read_encoded(&self, body: Body, shape: Shape) -> Result<(Encoded, bool), CallError> {
        let reading = async {
            if let Some(exchange) = &self.rest {
                return Ok((exchange.read(body, shape).await?, false));
            }
            let mut messages = self.messages(body, shape);
            let encoded = messages.message().await?;
            let encoded = encoded.ok_or_else(|| CallError::invalid("request", "is missing"))?;
            Ok((encoded, messages.is_compressed()))
        };
        self.until_ended(reading).await
    }

    /// Returns a request and the charge for its memory.
    pub(crate) async fn decode<T: Message + Default>(
        &self,
        shape: Shape,
        mut encoded: Encoded,
        is_compressed: bool,
    ) -> Result<(T, Charge), CallError> {
        if is_compressed {
            let charge = self.account.charge(encoded.0.len()).ok_or(BrokerError::Overloaded)?;
            let encoding = self.encoding.clone().unwrap_or(HeaderValue::from_static("identity"));
            let inflating =
                move || inflate(encoding.as_bytes(), &encoded.0, shape.bytes_max, charge);
            encoded =
                Encoded(self.node.env.tasks.compute("pubsub-inflate", inflating).await?.into());
        }
        shape.decode(encoded, &self.account)
    }

    pub(crate) fn metadata<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, CallError> {
        Ok(self.broker().metadata().read(read)?)
    }

    pub(crate) fn level(&self) -> FeatureLevel {
        self.broker().metadata().level()
    }

    /// Rejects a feature that older nodes would ignore.
    pub(crate) fn require_level_ten(&self) -> Result<(), CallError> {
        Ok(self.metadata(|state| state.require(FeatureLevel::TEN))?.map_err(BrokerError::from)?)
    }

    /// Changes a topic's settings, and waits until the other nodes know them.
    pub(crate) async fn alter_topic(&self, name: &str, changes: Changes) -> Result<(), CallError> {
        let (set, unset) = labels::split(changes);
        let edit = TopicEdit { name: name.to_owned(), set, unset, replication_factor: 0 };
        self.broker().topics().alter_known_topic(&self.session, &edit, false).await?;
        self.broker().metadata().spread().await;
        Ok(())
    }

    /// Like [`Self::alter_topic`], for a queue.
    pub(crate) async fn alter_queue(&self, name: &str, changes: Changes) -> Result<(), CallError> {
        let (set, unset) = labels::split(changes);
        let edit = QueueEdit { name: name.to_owned(), set, unset, ..QueueEdit::default() };
        self.edit_queue(edit).await
    }

    pub(crate) async fn edit_queue(&self, edit: QueueEdit) -> Result<(), CallError> {
        self.broker().queues().alter_known_queue(&self.session, edit).await?;
        self.broker().metadata().spread().await;
        Ok(())
    }

    /// Returns a name for a resource that the client has not named.
    pub(crate) fn invent_name(&self, project: Project<'_>, collection: &str) -> String {
        project.path(collection, &format!("auto-{:016x}", self.node.env.random.next_u64()))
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
        Ok(self.broker().metadata().refresh().await?)
    }
}
