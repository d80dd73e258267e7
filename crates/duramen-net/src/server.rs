//! The server side: serves gRPC on the connections of a listener.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::sync::Arc;

use duramen_env::{Boxed, Connection, Listener, Tasks};
use futures::future::Either;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming as RequestBody;
use hyper::server::conn::http2::Builder;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower_service::Service as _;

use crate::acceptor::{Acceptor, Alpn};
use crate::incoming::{Accepted, Admission, Admitted, Incoming};
use crate::keepalive::PingTimer;
use crate::memory::{Account, ClientMemory};
use crate::places::Place;
use crate::remote::Remote;
use crate::shared_port::{Guest, Opened};
use crate::side::Side;
use crate::{grpc, limits};

/// Limits of one listener. The default is for other nodes, which are trusted.
#[derive(Clone, Default)]
pub struct ServerOptions {
    /// Limits the number of connections.
    pub admission: Admission,
    /// The memory that all clients share. Without it, calls and their memory are not counted.
    pub memory: Option<Arc<ClientMemory>>,
    /// Admits the connections. Every request has their `Arc<Remote>` in its extensions.
    pub acceptor: Acceptor,
    /// A second listener, whose calls have [`Side::External`]. Both share the limits.
    pub external: Option<Arc<dyn Listener>>,
    /// A protocol of HTTP/1 on the same port.
    pub guest: Option<Arc<dyn Guest>>,
}

impl fmt::Debug for ServerOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerOptions").field("memory", &self.memory).finish_non_exhaustive()
    }
}

/// Serves gRPC on a listener. Returns when `shutdown` has completed and all open calls have ended.
/// Failed accepts and connections do not end the server.
pub async fn serve(
    tasks: Tasks,
    listener: Arc<dyn Listener>,
    routes: Routes,
    options: ServerOptions,
    shutdown: impl Future<Output = ()> + Send,
) {
    serve_boxed(tasks, listener, routes, options, Box::pin(shutdown)).await;
}

fn serve_boxed(
    tasks: Tasks,
    listener: Arc<dyn Listener>,
    routes: Routes,
    options: ServerOptions,
    mut shutdown: Boxed<'_>,
) -> Boxed<'_> {
    Box::pin(async move {
        let routes = routes.prepare();
        let mut incoming = Incoming::new(listener, options.external, options.admission);
        while let Some(admitted) = incoming.next(&mut shutdown).await {
            let Admitted { connection, peer, side, mut stopping, others, until_call } = admitted;
            let account = options.memory.as_ref().map(Account::open);
            let window = match &options.memory {
                Some(memory) => Window::of_client(memory.unread_bytes, others),
                None => Window::NODE,
            };
            let (acceptor, routes, own_tasks) =
                (options.acceptor.clone(), routes.clone(), tasks.clone());
            let accepted = Box::new(Accepted::new(connection));
            let guest = options.guest.clone();
            let alpn = if guest.is_some() { Alpn::Both } else { Alpn::Http2 };
            tasks.connection("grpc-connection", async move {
                let admitted = tokio::select! {
                    biased;
                    admitted = acceptor.accept_with(accepted, peer, alpn) => admitted,
                    _ = stopping.changed() => return,
                };
                let Ok((mut connection, remote)) = admitted else { return };
                if remote.is_encrypted {
                    // The layer below TLS has counted the handshake as the preface.
                    connection = Box::new(Accepted::new(connection));
                }
                if let Some(guest) = guest {
                    let mut start = [0; 8];
                    let read = tokio::select! {
                        biased;
                        read = connection.read_exact(&mut start) => read,
                        _ = stopping.changed() => return,
                    };
                    if read.is_err() {
                        return;
                    }
                    let opened = Opened { start, connection, remote: Arc::clone(&remote) };
                    if guest.claims(start) {
                        return guest.serve(opened, stopping).await;
                    }
                    connection = opened.rewound();
                }
                let calls = Calls { routes, account, remote, side, tasks: own_tasks, until_call };
                serve_connection(connection, window, calls, stopping).await;
            });
        }
        incoming.close().await;
    })
}

/// How much a connection may receive before it is read, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Window {
    frame: u32,
    stream: u32,
    connection: u32,
}

impl Window {
    const NODE: Self = Self {
        frame: limits::FRAME_BYTES_MAX,
        stream: limits::STREAM_WINDOW_BYTES,
        connection: limits::CONNECTION_WINDOW_BYTES,
    };

    /// The window of a client's connection, if there are this many others.
    fn of_client(unread_bytes: usize, others: usize) -> Self {
        let (min, max) = (limits::CLIENT_WINDOW_BYTES_MIN, limits::CLIENT_WINDOW_BYTES_MAX);
        let share = (unread_bytes / (others + 1)).clamp(min, max);
        let connection = u32::try_from(share).unwrap_or(u32::MAX);
        Self { frame: connection / 2, stream: connection, connection }
    }
}

/// Serves a connection until it ends, or until its client has to be disconnected.
async fn serve_connection(
    accepted: Connection,
    window: Window,
    calls: Calls,
    mut stopping: watch::Receiver<bool>,
) {
    let account = calls.account.clone();
    // Another node forwards the calls of all its clients, and cancels many of them at once.
    let node_streams = account.is_none().then_some(limits::NODE_STREAMS);
    let (timer, accepted) = PingTimer::watch(accepted);
    let connection = Builder::new(calls.clone())
        .timer(timer)
        .max_frame_size(window.frame)
        .initial_stream_window_size(window.stream)
        .initial_connection_window_size(window.connection)
        .max_concurrent_streams(node_streams.unwrap_or(limits::CONCURRENT_STREAMS_MAX))
        .max_pending_accept_reset_streams(node_streams.map(|streams| streams as usize))
        .max_header_list_size(limits::HEADER_BYTES_MAX)
        .keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
        .serve_connection(TokioIo::new(accepted), calls);
    tokio::pin!(connection);
    let must_close = async {
        match &account {
            Some(account) => account.must_close().await,
            None => std::future::pending().await,
        }
    };
    tokio::pin!(must_close);
    let mut is_stopping = false;
    loop {
        tokio::select! {
            ended = &mut connection => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended");
                }
                return;
            }
            () = &mut must_close => return,
            _ = stopping.changed(), if !is_stopping => {
                is_stopping = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}

/// The calls of a connection. Each runs in its own task.
#[derive(Clone)]
struct Calls {
    routes: Routes,
    account: Option<Account>,
    remote: Arc<Remote>,
    side: Side,
    tasks: Tasks,
    /// The place that the first call releases.
    until_call: Option<Place>,
}

impl hyper::service::Service<Request<RequestBody>> for Calls {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<
        std::future::Ready<Result<Response<Body>, Infallible>>,
        <Routes as tower_service::Service<Request<RequestBody>>>::Future,
    >;

    fn call(&self, mut request: Request<RequestBody>) -> Self::Future {
        self.until_call.iter().for_each(Place::release);
        if let Some(account) = &self.account {
            if !account.may_call(is_stranger(&self.remote, request.uri().path())) {
                let status = Status::resource_exhausted("the node has too many open calls");
                let mut response = status.into_http();
                // Other clients would take gRPC's 200 for a success.
                if !grpc::is_call(&request) {
                    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
                }
                return Either::Left(std::future::ready(Ok(response)));
            }
            request.extensions_mut().insert(account.clone());
        }
        request.extensions_mut().insert(Arc::clone(&self.remote));
        Either::Right(self.routes.clone().call(request))
    }
}

/// Whether a call to a secured node has no identity. Health checks never have one, so deleting a
/// user would not end them.
fn is_stranger(remote: &Remote, path: &str) -> bool {
    remote.is_encrypted && (!remote.authenticated.is_set() || path.starts_with("/grpc.health."))
}

impl<F> hyper::rt::Executor<F> for Calls
where
    F: Future<Output = ()> + Send + 'static,
{
    /// Runs a call until its response has been sent.
    fn execute(&self, call: F) {
        let counted = self.account.as_ref().map(Account::count_call);
        let call = self.side.scope(call);
        self.tasks.connection("grpc-call", async move {
            call.await;
            drop(counted);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_data_of_many_connections_is_bounded() {
        let window = |others| Window::of_client(limits::UNREAD_BYTES, others);
        let windows = |connections: usize| -> usize {
            (0..connections).map(|others| window(others).connection as usize).sum()
        };
        assert_eq!(window(0).connection as usize, limits::CLIENT_WINDOW_BYTES_MAX);
        assert_eq!(window(0).frame, limits::FRAME_BYTES_MAX);
        assert!(windows(1_000) <= 5 * limits::UNREAD_BYTES + limits::UNREAD_BYTES / 4);
        let more = windows(10_000) - windows(1_000);
        assert!(more <= 9_000 * limits::CLIENT_WINDOW_BYTES_MIN + limits::UNREAD_BYTES);
        // HTTP/2 has no smaller frames.
        assert!(window(usize::MAX - 1).frame >= 16 << 10);
    }

    #[test]
    fn health_checks_of_a_user_count_as_calls_of_a_stranger() {
        let remote = Remote::encrypted([127, 0, 0, 1].into(), None);
        let paths = ["/duramen.v1.LogService/Fetch", "/grpc.health.v1.Health/Watch"];
        assert_eq!(paths.map(|path| is_stranger(&remote, path)), [true, true]);
        remote.mark_authenticated();
        assert_eq!(paths.map(|path| is_stranger(&remote, path)), [false, true]);
    }
}
