//! The receiving side: reads messages from a body.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Buf as _;
use futures::Stream;
use http::{HeaderMap, StatusCode};
use http_body::Body as _;
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use super::PREFIX_BYTES;
use super::chunks::Chunks;
use crate::limits::{CONNECTION_BYTES_MAX, RESERVED_AFTER_BYTES};
use crate::memory::{Account, Charge};

/// The messages in a body. Payloads of type [`Bytes`](bytes::Bytes) share the memory of the
/// received data.
pub struct Messages<T> {
    body: Body,
    side: Side,
    bytes_max: usize,
    chunks: Chunks,
    /// Length of the current message, once its prefix was received.
    due: Option<usize>,
    ended: bool,
    /// Whether the latest message is compressed; `None` if that is not allowed.
    is_compressed: Option<bool>,
    /// The memory of the received data, if it is counted.
    charge: Option<Charge>,
    /// The memory of a whole large message.
    large: Option<Charge>,
    /// Memory per received byte.
    weight: usize,
    _messages: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for Messages<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Messages").field("side", &self.side).finish_non_exhaustive()
    }
}

/// The sender of the body. It determines what the end of the body means.
#[derive(Clone, Copy, Debug)]
enum Side {
    /// A client's body ends after its last message.
    Request,
    /// A server's body ends with a status.
    Response(StatusCode),
}

impl<T: Message + Default> Messages<T> {
    /// Reads the messages of a client. Rejects messages longer than `bytes_max`.
    #[must_use]
    pub fn of_request(body: Body, bytes_max: usize) -> Self {
        Self::new(body, Side::Request, bytes_max)
    }

    /// Reads the messages of a server.
    #[must_use]
    pub fn of_response(body: Body, status: StatusCode, bytes_max: usize) -> Self {
        Self::new(body, Side::Response(status), bytes_max)
    }

    fn new(body: Body, side: Side, bytes_max: usize) -> Self {
        let chunks = Chunks::default();
        let (due, ended, charge, weight, _messages) = (None, false, None, 1, PhantomData);
        Self {
            body,
            side,
            bytes_max,
            chunks,
            due,
            ended,
            charge,
            large: None,
            is_compressed: None,
            weight,
            _messages,
        }
    }

    /// Charges the received data to an account: `weight` bytes of memory for each byte. The charge
    /// for a message ends when the next one is requested. Without room for more, the stream ends
    /// with an error.
    #[must_use]
    pub fn charged_to(self, account: &Account, weight: usize) -> Self {
        Self { charge: Some(account.empty()), weight, ..self }
    }

    /// Passes compressed messages on as they are, for a `T` that keeps their bytes.
    #[must_use]
    pub fn allowing_compression(self) -> Self {
        Self { is_compressed: Some(false), ..self }
    }

    /// Whether the message that was just returned is compressed.
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.is_compressed == Some(true)
    }

    /// Returns the next message, or `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// The status with which the server ended the stream, a lost connection, or a message that is
    /// too long, compressed or malformed. No messages follow an error.
    pub async fn message(&mut self) -> Result<Option<T>, Status> {
        poll_fn(|context| self.poll_message(context)).await
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<T>, Status>> {
        loop {
            if self.ended {
                return Poll::Ready(Ok(None));
            }
            match self.decode() {
                Ok(Some(message)) => return Poll::Ready(Ok(Some(message))),
                Ok(None) => {}
                Err(status) => return Poll::Ready(self.end(Err(status))),
            }
            // All earlier messages have been handled.
            self.cover_received();
            let ended = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => {
                        self.chunks.push(data);
                        if self.cover_received() {
                            continue;
                        }
                        Err(Status::resource_exhausted("the node has no memory for the request"))
                    }
                    Err(frame) => {
                        let trailers = frame.into_trailers().ok();
                        self.over(trailers.as_ref())
                    }
                },
                Some(Err(error)) => match (self.side, Status::from_error(error.into())) {
                    (Side::Request, status) if status.code() == Code::Cancelled => Ok(()),
                    (_, status) => Err(status),
                },
                None => self.over(None),
            };
            return Poll::Ready(self.end(ended));
        }
    }

    /// Adjusts the charge to the data that was received but not returned. Returns `false` if there
    /// is no room.
    fn cover_received(&mut self) -> bool {
        let Some(charge) = &mut self.charge else { return true };
        let mut bytes = self.chunks.remaining();
        match self.due.filter(|due| *due > CONNECTION_BYTES_MAX && bytes >= RESERVED_AFTER_BYTES) {
            Some(due) => {
                let large = self.large.get_or_insert_with(|| charge.for_large_request());
                if !large.resize(due.saturating_mul(self.weight)) {
                    return false;
                }
                bytes = bytes.saturating_sub(due);
            }
            None => self.large = None,
        }
        charge.cover(bytes.saturating_mul(self.weight))
    }

    fn end(&mut self, ended: Result<(), Status>) -> Result<Option<T>, Status> {
        self.ended = true;
        self.chunks = Chunks::default();
        (self.charge, self.large) = (None, None);
        ended.map(|()| None)
    }

    /// Checks that the body ended correctly.
    fn over(&self, trailers: Option<&HeaderMap>) -> Result<(), Status> {
        let status = trailers.and_then(Status::from_header_map);
        match (self.side, status) {
            (Side::Response(_), Some(status)) if status.code() != Code::Ok => Err(status),
            _ if self.chunks.has_remaining() => {
                Err(Status::internal("the stream ended within a message"))
            }
            (Side::Request, _) | (_, Some(_)) => Ok(()),
            (Side::Response(status), None) => Err(Status::unknown(format!(
                "the stream ended without a status (HTTP status {})",
                status.as_u16()
            ))),
        }
    }

    /// Returns the next message if it was received completely.
    fn decode(&mut self) -> Result<Option<T>, Status> {
        let due = match self.due {
            Some(due) => due,
            None if self.chunks.remaining() < PREFIX_BYTES => return Ok(None),
            None => {
                let flag = self.chunks.get_u8();
                if let Some(is_compressed) = &mut self.is_compressed {
                    *is_compressed = flag != 0;
                } else if flag != 0 {
                    return Err(Status::unimplemented("compressed messages are not supported"));
                }
                let len = self.chunks.get_u32();
                let due = usize::try_from(len).ok().filter(|due| *due <= self.bytes_max);
                let limit = self.bytes_max;
                let too_long = || format!("a message of {len} bytes is longer than {limit}");
                *self.due.insert(due.ok_or_else(|| Status::out_of_range(too_long()))?)
            }
        };
        if self.chunks.remaining() < due {
            return Ok(None);
        }
        self.due = None;
        let message = T::decode((&mut self.chunks).take(due));
        message.map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

impl<T: Message + Default> Stream for Messages<T> {
    type Item = Result<T, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_message(context).map(Result::transpose)
    }
}
