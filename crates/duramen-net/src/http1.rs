//! An HTTP/1.1 server for protocols with one complete response for each request.
//!
//! It limits the connections, the time for each step of a request, and the memory of both bodies.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::{Boxed, Connection, Tasks};
use futures::future::{FutureExt as _, OptionFuture};
use http::header::{CONNECTION, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use http_body::Body;
use http_body_util::Full;
pub use hyper::body::Incoming as RequestBody;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;

use crate::acceptor::Acceptor;
use crate::incoming::{Accepted, Admitted, Incoming};
use crate::limits;
use crate::memory::{Account, ClientMemory, charged};
use crate::remote::Remote;
use crate::shared_port::Opened;

/// The protocol of a listener.
pub trait Handler: Send + Sync + 'static {
    /// Answers a request. The future is dropped if the client disconnects.
    fn answer(self: &Arc<Self>, request: Request) -> impl Future<Output = Response<Bytes>> + Send;

    /// Returns an error in the protocol's format.
    fn reject(&self, error: RequestError) -> Response<Bytes>;
}

/// Why the server has rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The body exceeds this number of bytes.
    #[error("the body of the request has more than {0} bytes")]
    TooLarge(usize),
    /// The body has ended early.
    #[error("the body of the request did not arrive completely")]
    Incomplete,
    /// The body was too slow.
    #[error("the body of the request did not arrive in time")]
    Stalled,
    /// There is no memory for the request or its response.
    #[error("the memory for clients is in use: try again")]
    NoMemory,
    /// The handler has not answered in time.
    #[error("the request took too long, and its outcome is unknown")]
    TimedOut,
    /// A web page could otherwise use a listener without security through its visitor's browser.
    #[error("requests from web browsers are not supported")]
    FromBrowser,
}

impl RequestError {
    /// Returns the status of the response.
    #[must_use]
    pub const fn status(self) -> StatusCode {
        match self {
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Incomplete | Self::Stalled => StatusCode::REQUEST_TIMEOUT,
            Self::NoMemory | Self::TimedOut => StatusCode::SERVICE_UNAVAILABLE,
            Self::FromBrowser => StatusCode::FORBIDDEN,
        }
    }
}

/// A request whose body has not been read yet.
#[derive(Debug)]
pub struct Request {
    /// The method, the target and the headers.
    pub head: Parts,
    /// The other end of the connection.
    pub remote: Arc<Remote>,
    /// The memory of the connection.
    pub account: Account,
    body: RequestBody,
}

impl Request {
    /// Returns the first value of a header, if it is UTF-8.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }

    /// Returns the scheme and the authority by which the client has reached the listener.
    #[must_use]
    pub fn base_url(&self) -> String {
        let scheme = if self.remote.is_encrypted { "https" } else { "http" };
        let host = self.header("host").filter(|host| host.len() <= limits::HOST_BYTES_MAX);
        format!("{scheme}://{}", host.unwrap_or("localhost"))
    }

    /// Reads the body: see [`read_body`].
    ///
    /// # Errors
    /// [`RequestError`].
    pub async fn read_body(&mut self, bytes_max: usize) -> Result<Bytes, RequestError> {
        read_body(&mut self.body, bytes_max, &self.account).await
    }
}

/// Returns the first value of a header, if it is UTF-8.
#[must_use]
pub fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    str::from_utf8(head.headers.get(name)?.as_bytes()).ok()
}

/// Whether a web page may have sent a request. A browser adds `Origin` or `Sec-Fetch-Site`, except to a
/// GET without TLS, which a page can send after DNS rebinding. That one has `Accept-Language`, which
/// Node's `fetch` sends only with `Sec-Fetch-Mode`.
#[must_use]
pub fn is_from_browser(head: &Parts, remote: &Remote) -> bool {
    let has = |name: &str| head.headers.contains_key(name);
    let has_language = has("accept-language") && !has("sec-fetch-mode");
    let has_agent = header(head, "user-agent").is_some_and(|it| it.starts_with("Mozilla/"));
    has("origin") || has("sec-fetch-site") || (!remote.is_encrypted && (has_language || has_agent))
}

/// Reads a body within the limits for size, time and memory.
/// It is charged with its copies until the result is dropped.
///
/// # Errors
/// [`RequestError`].
pub async fn read_body(
    mut body: impl Body<Data = Bytes> + Unpin,
    bytes_max: usize,
    account: &Account,
) -> Result<Bytes, RequestError> {
    let reading = async {
        let (mut bytes, mut charge) = (Vec::new(), account.empty());
        while let Some(frame) = poll_fn(|it| Pin::new(&mut body).poll_frame(it)).await {
            let frame = frame.map_err(|_| RequestError::Incomplete)?;
            let Some(data) = frame.data_ref() else { continue };
            let size = bytes.len() + data.len();
            if size > bytes_max {
                return Err(RequestError::TooLarge(bytes_max));
            }
            if !charge.cover(size.saturating_mul(limits::HTTP1_MEMORY_PER_BYTE)) {
                return Err(RequestError::NoMemory);
            }
            bytes.extend_from_slice(data);
        }
        Ok(charged(bytes.into(), charge))
    };
    let read = tokio::time::timeout(limits::HTTP1_BODY_TIMEOUT, reading).await;
    read.map_err(|_| RequestError::Stalled)?
}

/// Makes the server close the connection after this response.
pub fn close_after(response: &mut Response<Bytes>) {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
}

/// Serves a listener. Returns when `shutdown` has completed and all requests are answered.
pub async fn serve<H: Handler>(
    tasks: &Tasks,
    mut incoming: Incoming,
    acceptor: Acceptor,
    memory: Arc<ClientMemory>,
    handler: Arc<H>,
    mut shutdown: Boxed<'_>,
) {
    while let Some(admitted) = incoming.next(&mut shutdown).await {
        let Admitted { connection, peer, mut stopping, .. } = admitted;
        let (acceptor, handler) = (acceptor.clone(), Arc::clone(&handler));
        let account = Account::open(&memory);
        tasks.connection("http1-connection", async move {
            let connection = Box::new(Accepted::new(connection));
            let admitted = tokio::select! {
                admitted = acceptor.accept(connection, peer) => admitted,
                _ = stopping.changed() => return,
            };
            if let Ok((connection, remote)) = admitted {
                Session { handler, remote, account }.serve(connection, stopping).await;
            }
        });
    }
    incoming.close().await;
}

/// Serves a connection that another listener has admitted.
pub async fn serve_opened<H: Handler>(
    opened: Opened,
    memory: &Arc<ClientMemory>,
    handler: Arc<H>,
    stopping: watch::Receiver<bool>,
) {
    let session =
        Session { handler, remote: Arc::clone(&opened.remote), account: Account::open(memory) };
    session.serve(Box::new(Accepted::new(opened.rewound())), stopping).await;
}

/// The limits for the head of a request.
#[derive(Clone, Copy, Debug)]
pub struct HeadLimits {
    /// The time until it is complete, which also ends an idle connection.
    pub timeout: Duration,
    /// The size of the read buffer that must hold it.
    pub bytes: usize,
}

/// Answers the requests of a connection until it ends, or holds memory that others need. When the
/// listener stops, the current request is the last one.
pub async fn serve_connection<B, F>(
    connection: Connection,
    head: HeadLimits,
    account: Option<&Account>,
    mut stopping: watch::Receiver<bool>,
    answer: impl Fn(http::Request<RequestBody>) -> F,
) where
    B: Body<Data = Bytes> + 'static,
    B::Error: std::error::Error + Send + Sync,
    F: Future<Output = Response<B>>,
{
    let service = service_fn(|request| Box::pin(answer(request).map(Ok::<_, Infallible>)));
    let serving = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(head.timeout)
        .max_buf_size(head.bytes)
        .writev(true)
        .serve_connection(TokioIo::new(connection), service);
    tokio::pin!(serving);
    let mut is_stopping = false;
    loop {
        tokio::select! {
            ended = &mut serving => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended");
                }
                return;
            }
            Some(()) = OptionFuture::from(account.map(Account::must_close)) => return,
            _ = stopping.changed(), if !is_stopping => {
                is_stopping = true;
                serving.as_mut().graceful_shutdown();
            }
        }
    }
}

/// Passes the requests of one connection to a handler.
struct Session<H> {
    handler: Arc<H>,
    remote: Arc<Remote>,
    account: Account,
}

impl<H: Handler> Session<H> {
    async fn serve(&self, connection: Connection, stopping: watch::Receiver<bool>) {
        let head =
            HeadLimits { timeout: limits::HTTP1_HEAD_TIMEOUT, bytes: limits::HTTP1_BUFFER_BYTES };
        serve_connection(connection, head, Some(&self.account), stopping, |it| self.answer(it))
            .await;
    }

    async fn answer(&self, request: http::Request<RequestBody>) -> Response<Full<Bytes>> {
        let mut response = self.try_answer(request).await.unwrap_or_else(|error| {
            let mut response = self.handler.reject(error);
            close_after(&mut response);
            response
        });
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response.map(Full::new)
    }

    async fn try_answer(
        &self,
        request: http::Request<RequestBody>,
    ) -> Result<Response<Bytes>, RequestError> {
        let (head, body) = request.into_parts();
        if head.headers.contains_key(ORIGIN) || head.headers.contains_key("sec-fetch-site") {
            return Err(RequestError::FromBrowser);
        }
        let (remote, account) = (Arc::clone(&self.remote), self.account.clone());
        let answering = self.handler.answer(Request { head, remote, account, body });
        let answered = tokio::time::timeout(limits::HTTP1_ANSWER_TIMEOUT, answering).await;
        let response = answered.map_err(|_| RequestError::TimedOut)?;
        let charge = self.account.take_now(response.body().len()).ok_or(RequestError::NoMemory)?;
        Ok(response.map(|body| charged(body, charge)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::Instant;

    use super::*;

    const BODY_BYTES: usize = 100_000;

    /// Answers with its base URL and the size of the body. The path `/never` gets no answer.
    struct Measure;

    impl Handler for Measure {
        async fn answer(self: &Arc<Self>, mut request: Request) -> Response<Bytes> {
            if request.head.uri == "/never" {
                std::future::pending::<()>().await;
            }
            match request.read_body(BODY_BYTES).await {
                Ok(body) => Response::new(format!("{} {}", request.base_url(), body.len()).into()),
                Err(error) => self.reject(error),
            }
        }

        fn reject(&self, error: RequestError) -> Response<Bytes> {
            Response::new(format!("{error:?}").into())
        }
    }

    /// Returns the body of the response, and the time until the server has closed the connection.
    async fn exchange(request: &str, memory: usize) -> (String, Duration) {
        let (server, mut client) = tokio::io::duplex(1 << 20);
        client.write_all(request.as_bytes()).await.unwrap();
        let remote = Arc::new(Remote::plaintext([127, 0, 0, 1].into()));
        let account = Account::open(&ClientMemory::new(memory));
        let (session, started) =
            (Session { handler: Arc::new(Measure), remote, account }, Instant::now());
        let (_running, stopping) = watch::channel(false);
        session.serve(Box::new(server), stopping).await;
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        (response.rsplit("\r\n").next().unwrap().to_owned(), started.elapsed())
    }

    fn post(header: &str, announced: usize, sent: usize) -> String {
        let body = "x".repeat(sent);
        format!("POST / HTTP/1.1\r\n{header}\r\ncontent-length: {announced}\r\n\r\n{body}")
    }

    #[tokio::test(start_paused = true)]
    async fn http1_request_is_limited_in_size_and_memory() {
        let (host, most) = ("h".repeat(limits::HOST_BYTES_MAX), BODY_BYTES);
        let cases = [
            (
                post(&format!("host: {host}"), most, most),
                usize::MAX,
                &*format!("http://{host} 100000"),
            ),
            (post(&format!("host: {host}h"), 1, 1), usize::MAX, "http://localhost 1"),
            (post("host: h", most + 1, most + 1), usize::MAX, "TooLarge(100000)"),
            (post("host: h", most, most), most, "NoMemory"),
            (post("origin: http://evil", 1, 1), usize::MAX, "FromBrowser"),
        ];
        for (request, memory, expected) in cases {
            assert_eq!(exchange(&request, memory).await.0, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_step_of_an_http1_request_has_a_deadline() {
        let cases = [
            ("POST / HT".to_owned(), "", limits::HTTP1_HEAD_TIMEOUT),
            (post("host: h", 2, 1), "Stalled", limits::HTTP1_BODY_TIMEOUT),
            ("GET /never HTTP/1.1\r\n\r\n".to_owned(), "TimedOut", limits::HTTP1_ANSWER_TIMEOUT),
            (post("host: h", 1, 1), "http://h 1", limits::HTTP1_HEAD_TIMEOUT),
        ];
        for (request, body, closed_after) in cases {
            assert_eq!(exchange(&request, usize::MAX).await, (body.to_owned(), closed_after));
        }
    }
}
