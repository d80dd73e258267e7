//! The client side: a connection to one address. It is opened by the first call and reopened after
//! a failure.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use duramen_env::{Env, TaskHandle};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::body::Body;
use tower_service::Service;

use crate::filtered::Filter as _;
use crate::keepalive::PingTimer;
use crate::limits;
use crate::tls_error::FirstResponse;

/// Why a call failed without a response.
#[derive(Debug, thiserror::Error)]
pub enum ChannelError {
    /// The connection was not established in time.
    #[error("could not connect to {address} within {}ms", timeout.as_millis())]
    ConnectTimeout {
        /// The address that was tried.
        address: Arc<str>,
        /// The timeout.
        timeout: Duration,
    },
    /// A recent attempt timed out, and it is too early for the next one.
    #[error("could not connect to {address}: a recent attempt timed out")]
    Silent {
        /// The address.
        address: Arc<str>,
    },
    /// The connection was refused, the name does not resolve, or TLS failed.
    #[error("could not connect to {address}")]
    Connect {
        /// The address that was tried.
        address: Arc<str>,
        /// The error of the system.
        #[source]
        source: std::io::Error,
    },
    /// The server does not speak HTTP/2.
    #[error("HTTP/2 handshake with {address} failed")]
    Handshake {
        /// The address that was tried.
        address: Arc<str>,
        /// The cause.
        #[source]
        source: hyper::Error,
    },
    /// The connection was lost during the call, so the call's outcome is unknown.
    #[error("lost the connection to {address}")]
    Lost {
        /// The address.
        address: Arc<str>,
        /// The cause.
        #[source]
        source: hyper::Error,
    },
    /// The address does not have the form `host:port`.
    #[error("invalid address {address}: expected host:port")]
    BadAddress {
        /// The invalid address.
        address: Arc<str>,
    },
}

impl ChannelError {
    /// Returns the transport error behind a status.
    #[must_use]
    pub fn of(status: &tonic::Status) -> Option<&Self> {
        let mut causes =
            std::iter::successors(std::error::Error::source(status), |error| error.source());
        causes.find_map(|error| error.downcast_ref())
    }

    /// Whether a call has failed before it could reach the server.
    #[must_use]
    pub fn is_unsent(status: &tonic::Status) -> bool {
        !matches!(Self::of(status), Some(Self::Lost { .. }) | None)
    }
}

/// An HTTP/2 connection that reconnects automatically. Clones share the connection. Use one channel
/// per class of traffic, because all calls of a connection share its flow-control window.
#[derive(Clone, Debug)]
pub struct Channel {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    env: Env,
    address: Arc<str>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    live: Option<Live>,
    /// Set after an attempt timed out, so that not every call waits for an unreachable host.
    silent_until: Option<Instant>,
}

#[derive(Debug)]
struct Live {
    sender: SendRequest<Body>,
    first: FirstResponse,
    /// Task that drives the connection. It ends with the connection.
    driver: TaskHandle<()>,
}

impl Channel {
    /// Creates a channel to `host:port`. The first call opens the connection.
    #[must_use]
    pub fn new(env: &Env, address: &str) -> Self {
        let shared = Shared { env: env.clone(), address: address.into(), state: Mutex::default() };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.shared.address
    }
}

impl Shared {
    async fn sender(&self) -> Result<(SendRequest<Body>, FirstResponse), ChannelError> {
        let mut state = self.state.lock().await;
        if let Some(live) = state.live.as_ref()
            && !live.sender.is_closed()
            && !live.driver.is_finished()
        {
            return Ok((live.sender.clone(), live.first.clone()));
        }
        if state.silent_until.is_some_and(|until| Instant::now() < until) {
            return Err(ChannelError::Silent { address: Arc::clone(&self.address) });
        }
        let connected = self.connect().await;
        let timed_out = matches!(connected, Err(ChannelError::ConnectTimeout { .. }));
        state.silent_until = timed_out.then(|| Instant::now() + limits::SILENT_WAIT);
        let fresh = connected?;
        let sender = (fresh.sender.clone(), fresh.first.clone());
        state.live = Some(fresh);
        Ok(sender)
    }

    async fn connect(&self) -> Result<Live, ChannelError> {
        let timeout = limits::CONNECT_TIMEOUT;
        let first = FirstResponse::default();
        let attempt = async {
            let stream = self.env.net.connect(&self.address).await.map_err(|source| {
                ChannelError::Connect { address: Arc::clone(&self.address), source }
            })?;
            let (timer, stream) = PingTimer::watch(stream);
            let handshake = Builder::new(TokioExecutor::new())
                .timer(timer)
                .max_frame_size(limits::FRAME_BYTES_MAX)
                .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
                .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
                .max_send_buf_size(limits::SEND_BUFFER_BYTES)
                .keep_alive_interval(limits::KEEPALIVE_INTERVAL)
                .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
                .handshake(TokioIo::new(first.clone().wrap(stream)));
            handshake.await.map_err(|source| ChannelError::Handshake {
                address: Arc::clone(&self.address),
                source,
            })
        };
        let Ok(connected) = tokio::time::timeout(timeout, attempt).await else {
            let address = Arc::clone(&self.address);
            return Err(ChannelError::ConnectTimeout { address, timeout });
        };
        let (sender, connection) = connected?;
        let address = Arc::clone(&self.address);
        let driver = self.env.tasks.critical("http2-connection", async move {
            if let Err(error) = connection.await {
                tracing::debug!(%address, %error, "connection ended");
            }
        });
        Ok(Live { sender, first, driver })
    }

    async fn call(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, ChannelError> {
        let request = self.with_authority(request)?;
        let (mut sender, first) = self.sender().await?;
        let lost = |source| {
            let address = Arc::clone(&self.address);
            match first.rejection() {
                Some(error) => ChannelError::Connect { address, source: error.into() },
                None => ChannelError::Lost { address, source },
            }
        };
        sender.ready().await.map_err(lost)?;
        sender.send_request(request).await.map_err(lost)
    }

    /// Adds the scheme and authority, which generated clients omit and HTTP/2 requires.
    fn with_authority(&self, mut request: Request<Body>) -> Result<Request<Body>, ChannelError> {
        let bad = || ChannelError::BadAddress { address: Arc::clone(&self.address) };
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        parts.scheme = Some(Scheme::HTTP);
        parts.authority = Some(Authority::try_from(&*self.address).map_err(|_| bad())?);
        parts.path_and_query.get_or_insert(PathAndQuery::from_static("/"));
        *request.uri_mut() = Uri::from_parts(parts).map_err(|_| bad())?;
        Ok(request)
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = ChannelError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, ChannelError>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(Arc::clone(&self.shared).call(request))
    }
}
