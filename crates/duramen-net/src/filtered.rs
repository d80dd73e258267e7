//! A connection whose reads pass through a filter.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use duramen_env::Connection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Changes how a connection is read.
pub(crate) trait Filter: Send + Unpin + Sized + 'static {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;

    /// Sees the result of each write.
    fn note_write(&mut self, _written: &Poll<io::Result<usize>>) {}

    /// Fails if the connection must no longer be used.
    fn check(&self) -> io::Result<()> {
        Ok(())
    }

    fn wrap(self, inner: Connection) -> Connection {
        Box::new(Filtered { filter: self, inner })
    }
}

struct Filtered<F> {
    filter: F,
    inner: Connection,
}

impl<F: Filter> AsyncRead for Filtered<F> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { filter, inner } = self.get_mut();
        filter.poll_read(Pin::new(inner), context, buffer)
    }
}

impl<F: Filter> AsyncWrite for Filtered<F> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.filter.check()?;
        let written = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.filter.note_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.filter.check()?;
        let written = Pin::new(&mut self.inner).poll_write_vectored(context, slices);
        self.filter.note_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
