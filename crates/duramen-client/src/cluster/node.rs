//! The connections to one node and their generated clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};

use duramen_env::Env;
use duramen_net::grpc::{Messages, call};
use duramen_net::{Channel, limits};
use duramen_proto::v1;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use duramen_proto::v1::backup_service_client::BackupServiceClient;
use duramen_proto::v1::group_service_client::GroupServiceClient;
use duramen_proto::v1::log_service_client::LogServiceClient;
use duramen_proto::v1::queue_service_client::QueueServiceClient;
use duramen_proto::v1::security_service_client::SecurityServiceClient;
use duramen_proto::v1::session_service_client::SessionServiceClient;
use duramen_proto::v1::transaction_service_client::TransactionServiceClient;
use futures::Stream;
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue, Request};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};
use tower_service::Service;

use super::fetch_stream::{FetchStream, SharedStream};
use super::pool::Pool;
use crate::failure::Failure;
use crate::limits::SLOW_CALL_LOG_INTERVAL;
use crate::monitor::Monitor;
use crate::{ClientError, ClientOptions, Credentials};

/// Header that contains [`ClientOptions::client_id`] in every call.
const CLIENT_ID: HeaderName = HeaderName::from_static("duramen-client-id");
const ROUTING: HeaderName = HeaderName::from_static(v1::ROUTING_HEADER);

/// A node with separate connections for calls, produce streams, fetch streams, groups and the
/// messages of queues. A throttled or unread stream blocks its connection, and must not delay other
/// calls, acknowledgements, heartbeats or lease extensions.
/// Fetch streams get further connections when theirs is full.
#[derive(Debug)]
pub(crate) struct Node {
    address: Arc<str>,
    calls: Named,
    produces: Named,
    fetches: Pool<Named>,
    /// The shared stream has its own connection, because a node limits the fetches of each one.
    shared_connection: Named,
    shared_fetches: Mutex<Weak<SharedStream>>,
    lacks_shared_fetches: AtomicBool,
    groups: Named,
    messages: Named,
    /// When a slow call was last logged.
    warned_at: Mutex<Option<Instant>>,
}

impl Node {
    /// Creates the clients. Each connection is opened by its first call.
    pub(crate) fn new(
        env: &Env,
        address: &Arc<str>,
        options: &ClientOptions,
        monitor: &Arc<Monitor>,
    ) -> Self {
        let client_id = HeaderValue::from_str(&options.client_id).ok();
        let credentials = options.credentials.clone().map(Arc::new);
        let (env, target, monitor) = (env.clone(), Arc::clone(address), Arc::clone(monitor));
        let named = move || Named {
            channel: Channel::new(&env, &target),
            client_id: client_id.clone(),
            credentials: credentials.clone(),
            address: Arc::clone(&target),
            monitor: Arc::clone(&monitor),
        };
        let (calls, produces, groups, messages) = (named(), named(), named(), named());
        let shared_connection = named();
        let (fetches, warned_at) = (Pool::new(named), Mutex::default());
        Self {
            address: Arc::clone(address),
            calls,
            produces,
            fetches,
            shared_connection,
            shared_fetches: Mutex::default(),
            lacks_shared_fetches: AtomicBool::new(false),
            groups,
            messages,
            warned_at,
        }
    }

    pub(crate) fn address(&self) -> &Arc<str> {
        &self.address
    }

    /// Logs that a slow call waits for this node, unless such a call was logged recently.
    pub(crate) fn warn_slow(&self, what: &str) {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= SLOW_CALL_LOG_INTERVAL) {
            *warned_at = Some(Instant::now());
            drop(warned_at);
            tracing::warn!(node = %self.address, "still trying to {what}");
        }
    }

    /// Converts a status to a failure. Reports a failed connection to the monitor.
    pub(crate) fn failure(&self, status: &Status) -> Failure {
        let failure = Failure::from_status(status, &self.address);
        if let Failure::NotSent(error) | Failure::Lost(error) = &failure {
            self.calls.monitor.report(&self.address, Err(error));
        }
        failure
    }

    /// Reports and returns the error for a node that does not respond in time.
    pub(crate) fn no_answer(&self) -> ClientError {
        self.disconnected("no answer")
    }

    /// Reports and returns the error for a stream that ended.
    pub(crate) fn stream_ended(&self) -> ClientError {
        self.disconnected("the node ended the stream")
    }

    /// Reports and returns the error for a failed connection.
    pub(crate) fn disconnected(&self, reason: &str) -> ClientError {
        let error =
            ClientError::Connection { address: Arc::clone(&self.address), reason: reason.into() };
        self.calls.monitor.report(&self.address, Err(&error));
        error
    }

    pub(crate) fn admin(&self) -> AdminServiceClient<Named> {
        AdminServiceClient::new(self.calls.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    pub(crate) fn security(&self) -> SecurityServiceClient<Named> {
        SecurityServiceClient::new(self.calls.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    pub(crate) fn backup(&self) -> BackupServiceClient<Named> {
        BackupServiceClient::new(self.messages.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    pub(crate) fn log(&self) -> LogServiceClient<Named> {
        LogServiceClient::new(self.calls.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    /// Opens a produce stream.
    pub(crate) async fn produce_stream<S>(
        &self,
        requests: S,
    ) -> Result<Messages<v1::ProduceResponse>, Status>
    where
        S: Stream<Item = v1::ProduceRequest> + Send + Unpin + 'static,
    {
        call(&mut self.produces.clone(), "/duramen.v1.LogService/ProduceStream", requests).await
    }

    /// Starts the fetch of a partition in the stream that all fetches share.
    pub(crate) async fn fetch(
        &self,
        env: &Env,
        first: v1::FetchStreamRequest,
    ) -> Result<FetchStream, Status> {
        if !self.lacks_shared_fetches.load(Ordering::Relaxed) {
            match self.shared_stream(env).fetch(first.clone()).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    self.lacks_shared_fetches.store(true, Ordering::Relaxed);
                }
                opened => return opened,
            }
        }
        self.fetch_alone(first).await
    }

    /// Starts the fetch of a partition in a stream of its own.
    pub(crate) async fn fetch_alone(
        &self,
        first: v1::FetchStreamRequest,
    ) -> Result<FetchStream, Status> {
        FetchStream::own(self.fetches.reserve(), first).await
    }

    fn shared_stream(&self, env: &Env) -> Arc<SharedStream> {
        let mut shared = self.shared_fetches.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = shared.upgrade().filter(|it| !it.has_ended()) {
            return open;
        }
        let new = SharedStream::open(env, self.shared_connection.clone());
        *shared = Arc::downgrade(&new);
        new
    }

    pub(crate) fn queue(&self) -> QueueServiceClient<Named> {
        QueueServiceClient::new(self.calls.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    /// Returns the client for receiving and settling messages.
    pub(crate) fn messages(&self) -> QueueServiceClient<Named> {
        QueueServiceClient::new(self.messages.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    pub(crate) fn sessions(&self) -> SessionServiceClient<Named> {
        SessionServiceClient::new(self.messages.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }

    /// Returns the client for renewing and releasing locks, which must not wait behind messages.
    pub(crate) fn session_locks(&self) -> SessionServiceClient<Named> {
        SessionServiceClient::new(self.calls.clone())
    }

    pub(crate) fn transactions(&self) -> TransactionServiceClient<Named> {
        TransactionServiceClient::new(self.calls.clone())
    }

    /// Returns the client for the records of transactions, which must not delay other calls.
    pub(crate) fn transaction_records(&self) -> TransactionServiceClient<Named> {
        TransactionServiceClient::new(self.messages.clone())
    }

    /// Returns the client for commits with outputs, which must not delay heartbeats.
    pub(crate) fn outputs(&self) -> GroupServiceClient<Named> {
        GroupServiceClient::new(self.messages.clone())
    }

    pub(crate) fn group(&self) -> GroupServiceClient<Named> {
        GroupServiceClient::new(self.groups.clone())
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
    }
}

/// Adds the client id and credentials to calls, and reports responses to the monitor.
#[derive(Clone, Debug)]
pub(crate) struct Named {
    channel: Channel,
    client_id: Option<HeaderValue>,
    credentials: Option<Arc<Credentials>>,
    address: Arc<str>,
    monitor: Arc<Monitor>,
}

impl Service<Request<Body>> for Named {
    type Response = <Channel as Service<Request<Body>>>::Response;
    type Error = <Channel as Service<Request<Body>>>::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.headers_mut().insert(ROUTING, HeaderValue::from_static("client"));
        if let Some(client_id) = &self.client_id {
            request.headers_mut().insert(CLIENT_ID, client_id.clone());
        }
        if let Some(credentials) = &self.credentials {
            request.headers_mut().insert(AUTHORIZATION, credentials.header());
        }
        let (address, monitor) = (Arc::clone(&self.address), Arc::clone(&self.monitor));
        let response = self.channel.call(request);
        Box::pin(async move { response.await.inspect(|_| monitor.report(&address, Ok(()))) })
    }
}
