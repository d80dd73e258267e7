//! A client's connection of HTTP/1. It follows no redirect and uses no proxy. The caller limits the time.

use bytes::Bytes;
use duramen_env::{Connection, TaskHandle, Tasks};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;

use crate::limits::RESPONSE_HEAD_BYTES_MAX;

/// Why a request has no complete response.
pub type HttpError = Box<dyn std::error::Error + Send + Sync>;

/// Sends one request at a time. Dropping it closes the connection.
#[derive(Debug)]
pub struct HttpConnection {
    sender: SendRequest<Full<Bytes>>,
    _driver: TaskHandle<hyper::Result<()>>,
}

/// A response with an unread body.
#[derive(Debug)]
pub struct HttpResponse {
    /// Its status.
    pub status: StatusCode,
    body: Incoming,
}

impl HttpConnection {
    /// Takes over an open connection.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn open(tasks: &Tasks, connection: Connection) -> Result<Self, HttpError> {
        let (sender, driver) = Builder::new()
            .max_buf_size(RESPONSE_HEAD_BYTES_MAX)
            .handshake(TokioIo::new(connection))
            .await?;
        Ok(Self { sender, _driver: tasks.request("http-client", driver) })
    }

    /// Whether the connection is open, and has no request in flight.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.sender.is_ready()
    }

    /// Sends a request, and waits for the head of the response.
    ///
    /// # Errors
    /// If the connection fails, or the head is invalid or too large.
    pub async fn send(&mut self, request: Request<Bytes>) -> Result<HttpResponse, HttpError> {
        let (head, body) = self.sender.send_request(request.map(Full::new)).await?.into_parts();
        Ok(HttpResponse { status: head.status, body })
    }
}

impl HttpResponse {
    /// Reads the body.
    ///
    /// # Errors
    /// If the connection fails, or the body exceeds the limit.
    pub async fn read(self, bytes_max: usize) -> Result<Bytes, HttpError> {
        Ok(Limited::new(self.body, bytes_max).collect().await?.to_bytes())
    }

    /// Reads the next part of the body. Returns `None` at its end.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        let frame = self.body.frame().await.transpose()?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}
