//! A misbehaving HTTP/2 client, which sends arbitrary bytes and reads only on request.

use std::convert::Infallible;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use futures::stream;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::processes::Outcome;

/// Maximum time until a connection is established, and until a response begins.
const PATIENCE: Duration = Duration::from_secs(30);

/// Adds the gRPC prefix to a message.
pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    bytes.extend_from_slice(message);
    bytes
}

/// A connection. Dropping it closes it.
pub(crate) struct RawClient {
    address: String,
    sender: SendRequest<BoxBody<Bytes, Infallible>>,
    /// A second handle of the socket. hyper keeps its own one open while a request is unfinished.
    socket: std::net::TcpStream,
}

impl Drop for RawClient {
    fn drop(&mut self) {
        // The node may have closed it already.
        drop(self.socket.shutdown(std::net::Shutdown::Both));
    }
}

impl RawClient {
    /// Connects. `window` is the maximum of unread data, for each response and for all of them.
    pub(crate) async fn connect(address: &str, window: u32) -> Outcome<Self> {
        let stream = tokio::time::timeout(PATIENCE, TcpStream::connect(address)).await??;
        let socket = stream.into_std()?;
        let stream = TcpStream::from_std(socket.try_clone()?)?;
        let handshake = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(window)
            .initial_connection_window_size(window)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await?;
        #[expect(clippy::disallowed_methods, reason = "the task ends with this client")]
        let _driver = tokio::spawn(async move { drop(connection.await) });
        Ok(Self { address: address.to_owned(), sender, socket })
    }

    /// Returns whether the node has closed the connection.
    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends pieces of data and waits for the head of the response. The request then ends, or stays
    /// open.
    pub(crate) async fn call(
        &mut self,
        path: &str,
        pieces: Vec<Vec<u8>>,
        stays_open: bool,
    ) -> Outcome<Response<Incoming>> {
        let frame = |piece| Ok::<_, Infallible>(Frame::data(Bytes::from(piece)));
        let frames = stream::iter(pieces.into_iter().map(frame));
        let body = if stays_open {
            StreamBody::new(futures::StreamExt::chain(frames, stream::pending())).boxed()
        } else {
            StreamBody::new(frames).boxed()
        };
        let request = Request::post(format!("http://{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(body)?;
        let calling = async {
            self.sender.ready().await?;
            self.sender.send_request(request).await
        };
        Ok(tokio::time::timeout(PATIENCE, calling).await??)
    }
}

/// Reads a response until it ends or the time is up. Returns its gRPC status, if it has arrived.
pub(crate) async fn status_of(response: Response<Incoming>, patience: Duration) -> Option<String> {
    let (head, mut body) = response.into_parts();
    let text = |headers: &http::HeaderMap| {
        headers.get("grpc-status").and_then(|status| status.to_str().ok()).map(str::to_owned)
    };
    if let Some(status) = text(&head.headers) {
        return Some(status);
    }
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            if let Ok(trailers) = frame.into_trailers() {
                return text(&trailers);
            }
        }
        None
    };
    tokio::time::timeout(patience, reading).await.ok().flatten()
}
