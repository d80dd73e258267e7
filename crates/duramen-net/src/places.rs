//! Counts open connections. All listeners of a node share one count, because each connection needs
//! a file.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};

use duramen_env::Connection;
use duramen_env::panics::lock;
use tokio::io::{AsyncRead as _, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::filtered::Filter;
use crate::flag::Flag;
use crate::limits;

/// The places that a listener may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// All of them. This is for the listener that operators need.
    All,
    /// All but the last tenth.
    Most,
}

impl Share {
    const fn of(self, limit: usize) -> usize {
        match self {
            Self::All => limit,
            Self::Most => limit - limit / 10,
        }
    }
}

/// A limited number of places for connections.
#[derive(Debug)]
pub struct Places(Mutex<State>);

#[derive(Debug)]
struct State {
    limit: usize,
    next_number: u64,
    /// The taken places, the oldest first.
    taken: BTreeMap<u64, Holder>,
}

#[derive(Debug)]
struct Holder {
    revoked: Arc<Flag>,
    /// Completes when the place is dropped.
    dropped: oneshot::Receiver<()>,
    client: Option<Arc<Occupant>>,
}

/// The client in a place.
#[derive(Debug)]
pub struct Occupant {
    /// The name of the listener.
    pub protocol: &'static str,
    /// The client's address.
    pub peer: SocketAddr,
    /// When it has connected.
    pub since: Instant,
    /// The bytes that it has sent.
    pub received_bytes: AtomicU64,
}

impl Places {
    /// Creates this many places.
    #[must_use]
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { limit, next_number: 0, taken: BTreeMap::new() })))
    }

    /// Returns the number of taken places, and the number of all places.
    #[must_use]
    pub fn usage(&self) -> (usize, usize) {
        let state = lock(&self.0);
        (state.taken.len(), state.limit)
    }

    /// Takes a place, unless the connections of all listeners together have used up the share.
    #[must_use]
    pub fn take(self: &Arc<Self>, share: Share) -> Option<Place> {
        let mut state = lock(&self.0);
        if state.taken.len() >= share.of(state.limit) {
            return None;
        }
        let (number, revoked) = (state.next_number, Arc::<Flag>::default());
        let (_open, dropped) = oneshot::channel();
        state.next_number += 1;
        state.taken.insert(number, Holder { revoked: Arc::clone(&revoked), dropped, client: None });
        Some(Place(Arc::new(Taken {
            places: Arc::clone(self),
            number,
            revoked,
            client: OnceLock::new(),
            _open,
        })))
    }

    /// Returns the connected clients, oldest first.
    #[must_use]
    pub fn occupants(&self) -> Vec<Arc<Occupant>> {
        lock(&self.0).taken.values().filter_map(|it| it.client.clone()).collect()
    }

    /// Changes the number of places. If more are taken, closes the oldest connections until the
    /// last tenth is free.
    pub async fn set_limit(&self, limit: usize) {
        let excess = {
            let mut state = lock(&self.0);
            state.limit = limit;
            if state.taken.len() <= limit {
                return;
            }
            state.taken.len() - Share::Most.of(limit)
        };
        tracing::warn!(
            connections = excess,
            limit,
            "closing connections: the node needs their files"
        );
        self.close_oldest(excess).await;
    }

    /// Closes connections, and waits for a limited time until their sockets are closed.
    pub(crate) async fn close_oldest(&self, count: usize) {
        let oldest: Vec<_> = {
            let mut state = lock(&self.0);
            std::iter::from_fn(|| state.taken.pop_first()).take(count).map(|it| it.1).collect()
        };
        oldest.iter().for_each(|holder| holder.revoked.set());
        let closed = futures::future::join_all(oldest.into_iter().map(|holder| holder.dropped));
        drop(tokio::time::timeout(limits::REVOCATION_WAIT, closed).await);
    }
}

/// The place of one connection. It is free again when all clones are dropped.
#[derive(Clone, Debug)]
pub struct Place(Arc<Taken>);

#[derive(Debug)]
struct Taken {
    places: Arc<Places>,
    number: u64,
    revoked: Arc<Flag>,
    client: OnceLock<Arc<Occupant>>,
    _open: oneshot::Sender<()>,
}

impl Place {
    /// Lists the place among the [occupants](Places::occupants).
    #[must_use]
    pub fn for_client(self, protocol: &'static str, peer: SocketAddr) -> Self {
        let new = || {
            Arc::new(Occupant { protocol, peer, since: Instant::now(), received_bytes: 0.into() })
        };
        if let Some(holder) = lock(&self.0.places.0).taken.get_mut(&self.0.number) {
            holder.client = Some(Arc::clone(self.0.client.get_or_init(new)));
        }
        self
    }

    /// Returns a connection that holds the place, and that fails if the place is revoked.
    #[must_use]
    pub fn occupy(self, connection: Connection) -> Connection {
        self.wrap(connection)
    }

    /// Frees the place, and lets its connection stay open without being counted.
    pub(crate) fn release(&self) {
        self.0.release();
    }
}

impl Taken {
    fn release(&self) {
        lock(&self.places.0).taken.remove(&self.number);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.release();
    }
}

impl Filter for Place {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.revoked.reader.register(context.waker());
        self.check()?;
        let before = buffer.filled().len();
        let read = inner.poll_read(context, buffer);
        if let Some(client) = self.0.client.get() {
            client
                .received_bytes
                .fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        }
        read
    }

    fn check(&self) -> io::Result<()> {
        if self.0.revoked.is_set() {
            let reason = "the node has too many connections or open files";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn take_all(places: &Arc<Places>, share: Share) -> Vec<Place> {
        std::iter::from_fn(|| places.take(share)).collect()
    }

    #[test]
    fn listeners_share_one_count_and_leave_a_tenth_to_operators() {
        let places = Places::new(100);
        let first: Vec<_> = (0..30).map(|_| places.take(Share::All)).collect();
        let (most, rest) = (take_all(&places, Share::Most), take_all(&places, Share::All));
        assert_eq!((most.len(), rest.len()), (60, 10));
        drop(first);
        assert_eq!(take_all(&places, Share::Most).len(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn lower_limit_closes_the_oldest_connections() {
        let (places, tasks) = (Places::new(30), duramen_env::Tasks::real());
        let idle = |place: Place| {
            let (connection, client) = tokio::io::duplex(8);
            let mut connection = place.occupy(Box::new(connection));
            (tasks.request("test", async move { connection.read_u8().await }), client)
        };
        let open: Vec<_> = take_all(&places, Share::All).into_iter().map(idle).collect();
        places.set_limit(30).await;
        assert!(places.take(Share::All).is_none());
        places.set_limit(20).await;
        let closed = (0..30).filter(|at| open[*at].0.is_finished());
        assert_eq!(closed.collect::<Vec<_>>(), Vec::from_iter(0..12));
        assert_eq!(take_all(&places, Share::All).len(), 2);
    }
}
