//! Accepts the connections of all listeners. Those above the node's limit are closed immediately,
//! so that their clients try another node.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use duramen_env::{Boxed, Connection, Listener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Sleep;

use crate::limits;
use crate::log_limit::LogLimit;
use crate::places::{Place, Places, Share};
use crate::side::{Listeners, Side};

/// How a listener counts its connections.
#[derive(Clone, Debug, Default)]
pub enum Admission {
    /// They are not counted.
    #[default]
    Unlimited,
    /// Each needs a place.
    /// The text names the protocol.
    Clients(Arc<Places>, Share, &'static str),
    /// Each needs a place until its first call. Nodes must always be able to connect, so the
    /// listener has spare places, in which a new connection displaces the oldest one.
    Nodes(Arc<Places>),
}

/// A new connection.
pub struct Admitted {
    /// The connection, which holds its place.
    pub connection: Connection,
    /// The client's address.
    pub peer: SocketAddr,
    /// The listener that has accepted it.
    pub side: Side,
    /// Becomes true when the listener stops, which then waits until this is dropped.
    pub stopping: watch::Receiver<bool>,
    /// The number of the listener's other connections.
    pub(crate) others: usize,
    /// The place that the first call releases.
    pub(crate) until_call: Option<Place>,
}

impl fmt::Debug for Admitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admitted").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// The connections of a listener. Dropping it also tells them to stop.
#[derive(Debug)]
pub struct Incoming {
    listeners: Listeners,
    admission: Admission,
    spare: Arc<Places>,
    /// Has one receiver for each open connection.
    stop: watch::Sender<bool>,
    log: LogLimit,
}

impl Incoming {
    /// Accepts the connections of `listener`, and of one for another network.
    #[must_use]
    pub fn new(
        listener: Arc<dyn Listener>,
        external: Option<Arc<dyn Listener>>,
        admission: Admission,
    ) -> Self {
        Self {
            listeners: Listeners { internal: listener, external },
            admission,
            spare: Places::new(limits::PEER_SPARE_PLACES),
            stop: watch::Sender::new(false),
            log: LogLimit::default(),
        }
    }

    /// Waits for the next connection. Returns `None` when `shutdown` completes.
    pub async fn next(&mut self, shutdown: &mut Boxed<'_>) -> Option<Admitted> {
        tokio::select! {
            biased;
            () = shutdown => None,
            admitted = self.accept() => Some(admitted),
        }
    }

    /// Closes the listener, tells its connections to stop, and waits until they have ended.
    pub async fn close(self) {
        drop(self.listeners);
        self.stop.send_replace(true);
        self.stop.closed().await;
    }

    async fn accept(&mut self) -> Admitted {
        loop {
            let (connection, peer, side) = match self.listeners.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "could not accept a connection");
                    tokio::time::sleep(limits::ACCEPT_RETRY_WAIT).await;
                    continue;
                }
            };
            let others = self.stop.receiver_count();
            if let Some((connection, until_call)) = self.admit(connection, peer).await {
                let stopping = self.stop.subscribe();
                return Admitted { connection, peer, side, stopping, others, until_call };
            }
            if self.log.admit().is_some() {
                tracing::warn!(
                    %peer,
                    open = others,
                    "rejected a connection: the node has too many connections or open files"
                );
            }
        }
    }

    /// Returns the connection in its place, and that place if the first call releases it.
    async fn admit(
        &mut self,
        connection: Connection,
        peer: SocketAddr,
    ) -> Option<(Connection, Option<Place>)> {
        match &self.admission {
            Admission::Unlimited => Some((connection, None)),
            Admission::Clients(places, share, protocol) => {
                Some((places.take(*share)?.for_client(protocol, peer).occupy(connection), None))
            }
            Admission::Nodes(places) => {
                let place = match self.spare.take(Share::All).or_else(|| places.take(Share::Most)) {
                    Some(place) => place,
                    None => {
                        self.spare.close_oldest(1).await;
                        self.spare.take(Share::All)?
                    }
                };
                Some((place.clone().occupy(connection), Some(place)))
            }
        }
    }
}

/// Length of the connection preface that every HTTP/2 client sends first.
const PREFACE_BYTES: usize = 24;

/// An accepted connection. It fails if the client sends no preface, or later reads nothing, for
/// [`limits::SILENCE_MAX`]. In both cases, HTTP/2 would keep the connection open.
pub(crate) struct Accepted {
    connection: Connection,
    /// The number of bytes that are missing from the preface.
    preface_due: usize,
    /// Completes when the pending operation must fail.
    timeout: Option<Pin<Box<Sleep>>>,
}

impl Accepted {
    pub(crate) const fn new(connection: Connection) -> Self {
        Self { connection, preface_due: PREFACE_BYTES, timeout: None }
    }

    /// Fails if an operation has been pending for too long.
    fn limit<T>(
        &mut self,
        context: &mut Context<'_>,
        done: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.timeout = None;
            return done;
        }
        let sleep = || Box::pin(tokio::time::sleep(limits::SILENCE_MAX));
        let expired = self.timeout.get_or_insert_with(sleep).as_mut().poll(context);
        expired.map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.connection).poll_read(context, buffer);
        if self.preface_due == 0 {
            return read;
        }
        self.preface_due = self.preface_due.saturating_sub(buffer.filled().len() - before);
        self.limit(context, read)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.connection).poll_write(context, bytes);
        self.limit(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.connection).poll_write_vectored(context, slices);
        self.limit(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::Instant;

    use super::*;

    fn accepted() -> (Accepted, tokio::io::DuplexStream) {
        let (connection, peer) = tokio::io::duplex(1_000);
        (Accepted::new(Box::new(connection)), peer)
    }

    #[tokio::test(start_paused = true)]
    async fn writing_fails_when_the_client_reads_nothing() {
        let (mut accepted, _peer) = accepted();
        accepted.write_all(&[7; 1_000]).await.unwrap();
        let begin = Instant::now();
        let error = accepted.write_all(&[7; 1]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(begin.elapsed() >= limits::SILENCE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn reading_fails_only_before_the_preface() {
        let (mut accepted, mut peer) = accepted();
        let mut buffer = [0; PREFACE_BYTES];
        peer.write_all(&buffer[1..]).await.unwrap();
        accepted.read_exact(&mut buffer[1..]).await.unwrap();
        let error = accepted.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        peer.write_all(&[7]).await.unwrap();
        accepted.read_u8().await.unwrap();
        let silence = tokio::time::timeout(10 * limits::SILENCE_MAX, accepted.read_u8());
        assert!(silence.await.is_err(), "reading must wait");
    }
}
