//! The server side of TLS.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use duramen_env::Connection;
use duramen_env::panics::lock;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::filters::{ReadAhead, Unauthenticated};
use super::store::Store;
use crate::acceptor::{Alpn, Handshake};
use crate::filtered::Filter as _;
use crate::limits;
use crate::remote::Remote;
use crate::tls_error::ALERT;

/// The first byte that a TLS client sends.
const HANDSHAKE: u8 = 0x16;

/// The fatal alert "unexpected message".
const UNEXPECTED_MESSAGE: &[u8] = &[ALERT, 3, 3, 0, 2, 2, 10];

const BAD_REQUEST: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nThis port requires TLS: use https.\n";

/// Whether a node with certificates also uses connections without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plaintext {
    /// Listeners accept both, and the node connects without TLS to nodes that do not use it.
    Allowed,
    /// All connections use TLS, and clients must authenticate soon after they connect.
    Rejected,
}

/// The users of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Clients,
    Peers,
}

#[derive(Debug)]
pub(super) struct TlsServer {
    pub(super) store: Arc<Store>,
    pub(super) plaintext: Plaintext,
    pub(super) role: Role,
    pub(super) pacer: Pacer,
    /// The unfinished handshakes of peers, oldest first. Dropping a sender ends its handshake.
    pub(super) unfinished: Mutex<VecDeque<oneshot::Sender<()>>>,
}

impl Handshake for TlsServer {
    fn certificate_expires_at_ms(&self) -> i64 {
        self.store.trust().expires_at_ms
    }

    fn run(
        &self,
        mut socket: Connection,
        address: IpAddr,
        alpn: Alpn,
    ) -> BoxFuture<'_, io::Result<(Connection, Remote)>> {
        let handshake = async move {
            let first = socket.read_u8().await?;
            let socket = ReadAhead(Bytes::copy_from_slice(&[first])).wrap(socket);
            let response = match (first, self.plaintext, alpn) {
                (HANDSHAKE, ..) => return Box::pin(self.encrypt(socket, address, alpn)).await,
                (_, Plaintext::Allowed, _) => return Ok((socket, Remote::plaintext(address))),
                (b'P', _, Alpn::Http2) => UNEXPECTED_MESSAGE,
                (b'A'..=b'Z', ..) => BAD_REQUEST,
                // A Kafka client would read any response as a length of hundreds of megabytes.
                _ => &[],
            };
            close(socket, response).await;
            Err(denied("the client does not use TLS"))
        };
        Box::pin(async move {
            tokio::select! {
                biased;
                done = timeout(limits::HANDSHAKE_TIMEOUT, handshake) => done?,
                () = self.displaced(), if self.role == Role::Peers => {
                    Err(denied("too many handshakes are unfinished"))
                }
            }
        })
    }
}

impl TlsServer {
    /// Completes when too many newer handshakes are unfinished. Rejecting the new ones instead would
    /// let silent connections lock out the nodes.
    async fn displaced(&self) {
        let (sender, receiver) = oneshot::channel();
        {
            let mut unfinished = lock(&self.unfinished);
            unfinished.retain(|sender| !sender.is_closed());
            if unfinished.len() >= limits::PEER_HANDSHAKES_MAX {
                unfinished.pop_front();
            }
            unfinished.push_back(sender);
        }
        let _closed = receiver.await;
    }

    async fn encrypt(
        &self,
        socket: Connection,
        address: IpAddr,
        alpn: Alpn,
    ) -> io::Result<(Connection, Remote)> {
        let trust = self.store.trust();
        let config = match (self.role, alpn) {
            (Role::Peers, _) => &trust.peers,
            (Role::Clients, Alpn::Http2) => &trust.http2_clients,
            (Role::Clients, Alpn::Both) => &trust.mixed_clients,
            (Role::Clients, Alpn::None) => &trust.other_clients,
        };
        let handshake = TlsAcceptor::from(Arc::clone(config)).accept(socket).into_fallible();
        let mut stream = match self.pacer.run(handshake).await {
            Ok(stream) => Box::new(stream),
            Err((error, socket)) => {
                close(socket, &[]).await;
                return Err(error);
            }
        };
        let session = stream.get_mut().1;
        session.set_buffer_limit(Some(limits::TLS_WRITE_BYTES));
        let (revocable, certificate) = self.store.register(trust, session.peer_certificates())?;
        let remote = Remote::encrypted(address, certificate);
        let mut connection = revocable.wrap(stream);
        if remote.node().is_none() {
            if self.role == Role::Peers {
                return Err(denied("the peer listener requires a node certificate"));
            }
            if self.plaintext == Plaintext::Rejected {
                connection =
                    Unauthenticated::new(Arc::clone(&remote.authenticated)).wrap(connection);
            }
        }
        Ok((connection, remote))
    }
}

fn denied(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

/// Sends a last response and lets the client read it. Closing a socket with unread data would reset
/// the connection.
async fn close(mut socket: Connection, response: &[u8]) {
    let closing = async {
        socket.write_all(response).await?;
        socket.shutdown().await?;
        let mut rest = socket.take(limits::UNAUTHENTICATED_BYTES_MAX as u64);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    drop(timeout(limits::REJECTION_LINGER, closing).await);
}

/// Limits how many handshakes compute before the other tasks run again. A handshake holds no slot
/// while it waits for its client.
#[derive(Debug)]
pub(super) struct Pacer {
    starting: Semaphore,
    /// A separate queue, so that started handshakes finish before their clients give up.
    continuing: Semaphore,
}

impl Pacer {
    pub(super) fn new() -> Self {
        let slots = || Semaphore::new(limits::HANDSHAKE_STEPS_MAX);
        Self { starting: slots(), continuing: slots() }
    }

    async fn run<F: Future + Unpin>(&self, mut handshake: F) -> F::Output {
        let woken = Arc::new(Woken(Notify::new()));
        let waker = Waker::from(Arc::clone(&woken));
        let mut slots = &self.starting;
        loop {
            let slot = slots.acquire().await;
            tokio::task::yield_now().await;
            if let Poll::Ready(done) = handshake.poll_unpin(&mut Context::from_waker(&waker)) {
                return done;
            }
            drop(slot);
            slots = &self.continuing;
            woken.0.notified().await;
        }
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn stalled_handshakes_block_neither_other_tasks_nor_each_other() {
        let (pacer, steps) = (Arc::new(Pacer::new()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..200 {
            let (pacer, steps) = (Arc::clone(&pacer), Arc::clone(&steps));
            let stalled = std::future::poll_fn(move |_| {
                steps.fetch_add(1, Ordering::Relaxed);
                Poll::Pending
            });
            duramen_env::Tasks::real().connection("test", async move { pacer.run(stalled).await });
        }
        let mut total = 0;
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
            let between = steps.swap(0, Ordering::Relaxed);
            assert!(between <= 2 * limits::HANDSHAKE_STEPS_MAX, "{between} steps in a row");
            total += between;
        }
        assert_eq!(total, 200);
    }
}
