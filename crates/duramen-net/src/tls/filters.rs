//! The layers below and above TLS in a connection.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use duramen_env::Connection;
use tokio::io::{AsyncRead as _, AsyncReadExt as _, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::filtered::Filter;
use crate::flag::Flag;
use crate::limits;

/// Reads large pieces from the socket, because rustls asks for only 4 KiB at a time. An idle
/// connection has no buffer.
#[derive(Default)]
pub(super) struct ReadAhead(pub(super) Bytes);

impl Filter for ReadAhead {
    fn poll_read(
        &mut self,
        mut inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_empty() {
            self.0 = Bytes::new();
            if buffer.remaining() >= limits::TLS_READ_BYTES {
                return inner.poll_read(context, buffer);
            }
            let mut fresh = Vec::with_capacity(limits::TLS_READ_BYTES);
            ready!(pin!(inner.read_buf(&mut fresh)).poll(context))?;
            self.0 = fresh.into();
        }
        let bytes = self.0.len().min(buffer.remaining());
        buffer.put_slice(&self.0[..bytes]);
        self.0.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

/// Ends a TLS connection when its flag is set.
#[derive(Default)]
pub(super) struct Revocable(pub(super) Arc<Flag>);

impl Filter for Revocable {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.reader.register(context.waker());
        self.check()?;
        Poll::Ready(match ready!(inner.poll_read(context, buffer)) {
            // Many clients disconnect without ending TLS. All protocols detect truncated messages.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        })
    }

    fn check(&self) -> io::Result<()> {
        if self.0.is_set() {
            let reason = "the certificate of the other side is no longer trusted";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }
}

/// Limits the bytes and the time of a connection until its client has authenticated.
pub(super) struct Unauthenticated {
    authenticated: Arc<Flag>,
    bytes_left: usize,
    timeout: Pin<Box<Sleep>>,
}

impl Unauthenticated {
    pub(super) fn new(authenticated: Arc<Flag>) -> Self {
        let timeout = Box::pin(tokio::time::sleep(limits::AUTHENTICATION_TIMEOUT));
        Self { authenticated, bytes_left: limits::UNAUTHENTICATED_BYTES_MAX, timeout }
    }
}

impl Filter for Unauthenticated {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.authenticated.reader.register(context.waker());
        if self.authenticated.is_set() {
            return inner.poll_read(context, buffer);
        }
        if self.timeout.as_mut().poll(context).is_ready() {
            self.check()?;
        }
        if self.bytes_left == 0 {
            return Poll::Pending;
        }
        let allowed = buffer.remaining().min(self.bytes_left);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed));
        ready!(inner.poll_read(context, &mut part))?;
        let bytes = part.filled().len();
        buffer.advance(bytes);
        self.bytes_left -= bytes;
        Poll::Ready(Ok(()))
    }

    fn check(&self) -> io::Result<()> {
        if self.authenticated.is_set() || Instant::now() < self.timeout.deadline() {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "the client did not authenticate in time"))
    }
}
