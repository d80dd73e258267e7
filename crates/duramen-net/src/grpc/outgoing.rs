//! The sending side: turns a stream of messages into a body.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use duramen_env::Rope;
use futures::Stream;
use http::HeaderMap;
use http_body::Frame;
use prost::Message;
use tonic::Status;

use crate::memory::{Account, Charge, charged};

/// A message to send, with or without a charge for its memory.
pub trait Parcel {
    /// The message.
    type Message: Message;

    /// Returns the message and its charge, which must be kept until the message has been written to
    /// the socket.
    fn open(self) -> (Self::Message, Option<Arc<Charge>>);
}

impl<T: Message> Parcel for T {
    type Message = T;

    fn open(self) -> (T, Option<Arc<Charge>>) {
        (self, None)
    }
}

/// A message with the charge for its memory.
#[derive(Debug)]
pub struct Charged<T> {
    /// The message.
    pub message: T,
    /// The charge, which is kept until the message has been written to the socket.
    pub charge: Option<Arc<Charge>>,
}

impl<T: Message> Charged<T> {
    /// Charges a message to an account.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if there is no room.
    pub fn to(account: &Account, message: T) -> Result<Self, Status> {
        let charge = account.charge(message.encoded_len()).ok_or_else(|| {
            Status::resource_exhausted("the client has not read earlier responses")
        })?;
        Ok(Self { message, charge: Some(Arc::new(charge)) })
    }
}

impl<T: Message> Parcel for Charged<T> {
    type Message = T;

    fn open(self) -> (T, Option<Arc<Charge>>) {
        (self.message, self.charge)
    }
}

/// Small messages are gathered up to this size before they go out.
const GATHER_BYTES: usize = 32 << 10;

/// A body made of a stream of messages. Payloads are sent without copying them.
#[derive(Debug)]
pub struct Outgoing<S> {
    /// `None` after the last message.
    messages: Option<S>,
    rope: Rope,
    /// Total number of bytes that were removed from the rope.
    sent: u64,
    /// The charges of the messages in the rope. Each has the position after its message, counted
    /// like `sent`.
    charges: VecDeque<(u64, Arc<Charge>)>,
    /// The status at the end of a server's body. A client's body has none.
    trailers: Option<HeaderMap>,
    is_server: bool,
}

impl<S> Outgoing<S> {
    /// Creates the body of a client.
    pub fn client(messages: S) -> Self {
        Self::new(messages, false)
    }

    /// Creates the body of a server, which ends with a status.
    pub fn server(messages: S) -> Self {
        Self::new(messages, true)
    }

    fn new(messages: S, is_server: bool) -> Self {
        Self {
            messages: Some(messages),
            rope: Rope::default(),
            sent: 0,
            charges: VecDeque::new(),
            trailers: None,
            is_server,
        }
    }

    /// Adds a message.
    fn push<P: Parcel>(&mut self, parcel: P) {
        let (message, charge) = parcel.open();
        match encode(&mut self.rope, &message) {
            Ok(()) => {
                let end = self.sent + self.rope.len() as u64;
                self.charges.extend(charge.map(|charge| (end, charge)));
            }
            Err(status) => self.end(&status),
        }
    }

    /// Removes the next piece from the rope. It keeps the charges of the messages that end in it.
    fn pop(&mut self) -> Option<Bytes> {
        let piece = self.rope.pop()?;
        self.sent += piece.len() as u64;
        let ended = self.charges.partition_point(|(end, _)| *end <= self.sent);
        if ended == 0 {
            return Some(piece);
        }
        let charges: Vec<_> = self.charges.drain(..ended).collect();
        Some(charged(piece, charges))
    }

    fn end(&mut self, status: &Status) {
        self.messages = None;
        if self.is_server {
            let mut trailers = HeaderMap::new();
            // A message that is not a valid header value is dropped, but the code is always sent.
            if status.add_header(&mut trailers).is_err() {
                trailers = HeaderMap::new();
                drop(Status::new(status.code(), "").add_header(&mut trailers));
            }
            self.trailers = Some(trailers);
        }
    }
}

/// Appends a message with its prefix.
fn encode<T: Message>(rope: &mut Rope, message: &T) -> Result<(), Status> {
    let len = u32::try_from(message.encoded_len())
        .map_err(|_| Status::resource_exhausted("a message is longer than 4 GiB"))?;
    rope.put_u8(0);
    rope.put_u32(len);
    message.encode_raw(rope);
    Ok(())
}

impl<S, P> http_body::Body for Outgoing<S>
where
    S: Stream<Item = Result<P, Status>> + Unpin,
    P: Parcel,
{
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        while let Some(messages) = &mut this.messages
            && this.rope.len() < GATHER_BYTES
        {
            match Pin::new(messages).poll_next(context) {
                Poll::Ready(Some(Ok(parcel))) => this.push(parcel),
                Poll::Ready(Some(Err(status))) => this.end(&status),
                Poll::Ready(None) => this.end(&Status::ok("")),
                Poll::Pending if this.rope.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        if let Some(piece) = this.pop() {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        Poll::Ready(this.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.messages.is_none() && self.rope.is_empty() && self.trailers.is_none()
    }
}
