//! The network between nodes. A TCP proxy in front of each node's peer listener identifies the
//! other nodes by the loopback address that they connect from, and controls each direction
//! separately.
//!
//! A [`Link`] is the direction from one node to another, regardless of which node opened the
//! connection. A silent link delays both the requests of connections in one direction and the
//! responses of those in the other, like dropped and resent packets. The delayed data is delivered
//! when the link opens again.
//!
//! Nodes in network namespaces have no proxies. There, packets are really dropped.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::namespaces::Namespaces;
use crate::campaign::progress;
use crate::processes::Outcome;

/// Maximum number of chunks in flight in one direction of a connection. The sender then waits.
const CHUNKS_MAX: usize = 64;

/// Maximum size of a chunk, in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// How data from one node to another is treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// Delivered immediately.
    #[default]
    Open,
    /// Delivered after this delay.
    Slow(Duration),
    /// Held back without an error.
    Silent,
    /// Connections are reset, including new ones.
    Refused,
}

/// The sending and the receiving node.
type Direction = (u64, u64);

#[derive(Debug)]
struct Route {
    link: watch::Sender<Link>,
    /// Number of chunks and connections that were affected because the link was not open.
    effective: AtomicU64,
}

/// The links between all nodes of a cluster, in both directions. Dropping it closes all
/// connections.
#[derive(Debug)]
pub struct Links {
    routes: Arc<BTreeMap<Direction, Route>>,
    addresses: BTreeMap<u64, String>,
    namespaces: Option<Namespaces>,
    _tasks: JoinSet<()>,
}

impl Links {
    /// Starts a proxy in front of each of these nodes, which are given with their peer addresses.
    /// Each node needs its own IP address and must also connect from it.
    ///
    /// # Errors
    /// An address is not an IP address with a port, or a proxy cannot listen.
    pub async fn start(nodes: &[(u64, String)]) -> Outcome<Self> {
        let mut sources = BTreeMap::new();
        for (id, address) in nodes {
            sources.insert(address.parse::<SocketAddr>()?.ip(), *id);
        }
        let (routes, sources) = (Arc::new(routes_of(nodes)), Arc::new(sources));
        let mut addresses = BTreeMap::new();
        let mut tasks = JoinSet::new();
        for (id, address) in nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            addresses.insert(*id, listener.local_addr()?.to_string());
            let proxy = Proxy {
                to: *id,
                target: address.parse()?,
                sources: Arc::clone(&sources),
                routes: Arc::clone(&routes),
            };
            tasks.spawn(proxy.serve(listener));
        }
        Ok(Self { routes, addresses, namespaces: None, _tasks: tasks })
    }

    /// Creates the links between nodes in network namespaces.
    pub(super) fn of_namespaces(namespaces: Namespaces, nodes: &[(u64, String)]) -> Self {
        Self {
            routes: Arc::new(routes_of(nodes)),
            addresses: nodes.iter().cloned().collect(),
            namespaces: Some(namespaces),
            _tasks: JoinSet::new(),
        }
    }

    /// Returns the command that starts a program in the node's namespace, or an empty one.
    pub(super) fn launcher(&self, node: u64) -> Vec<String> {
        self.namespaces.as_ref().map_or_else(Vec::new, |all| all.launcher(node))
    }

    /// Returns the address that other nodes connect to, which the node must advertise. It is the
    /// address of the node's proxy, or of the node itself if there is no proxy.
    ///
    /// # Panics
    /// If the node does not exist.
    #[must_use]
    pub fn address(&self, node: u64) -> &str {
        self.addresses.get(&node).expect("every node of the cluster has a proxy")
    }

    /// Sets one direction.
    pub fn set(&self, from: u64, to: u64, link: Link) {
        let Some(route) = self.routes.get(&(from, to)) else { return };
        if let Some(namespaces) = &self.namespaces {
            match namespaces.set(from, to, link) {
                // Nodes constantly exchange messages, so every change has an effect.
                Ok(()) => {
                    route.effective.fetch_add(u64::from(link != Link::Open), Ordering::Relaxed)
                }
                Err(error) => return progress(format_args!("link {from} to {to}: {error}")),
            };
        }
        route.link.send_replace(link);
    }

    /// Sets both directions between two nodes.
    pub fn set_both(&self, one: u64, other: u64, link: Link) {
        self.set(one, other, link);
        self.set(other, one, link);
    }

    /// Opens all links. Returns how many chunks and connections were affected before.
    pub fn open_all(&self) -> u64 {
        let mut effective = 0;
        for ((from, to), route) in &*self.routes {
            if *route.link.borrow() != Link::Open {
                self.set(*from, *to, Link::Open);
            }
            effective += route.effective.swap(0, Ordering::Relaxed);
        }
        effective
    }
}

/// Creates open links for all pairs of nodes.
fn routes_of(nodes: &[(u64, String)]) -> BTreeMap<Direction, Route> {
    let pairs = nodes.iter().flat_map(|(from, _)| nodes.iter().map(|(to, _)| (*from, *to)));
    pairs
        .map(|direction| {
            (
                direction,
                Route { link: watch::Sender::new(Link::Open), effective: AtomicU64::new(0) },
            )
        })
        .collect()
}

/// The proxy of one node.
struct Proxy {
    to: u64,
    target: SocketAddr,
    sources: Arc<BTreeMap<IpAddr, u64>>,
    routes: Arc<BTreeMap<Direction, Route>>,
}

impl Proxy {
    async fn serve(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => {
                    let Ok((stream, peer)) = accepted else { continue };
                    // Only nodes may connect.
                    let Some(from) = self.sources.get(&peer.ip()) else { continue };
                    let routes = Arc::clone(&self.routes);
                    connections.spawn(forward(routes, (*from, self.to), stream, self.target));
                }
                Some(_) = connections.join_next() => {}
            }
        }
    }
}

/// Forwards one connection until it ends.
async fn forward(
    routes: Arc<BTreeMap<Direction, Route>>,
    (from, to): Direction,
    near: TcpStream,
    target: SocketAddr,
) {
    let (Some(there), Some(back)) = (routes.get(&(from, to)), routes.get(&(to, from))) else {
        return;
    };
    // Set this first, so that dropping the connection always resets it.
    drop(near.set_zero_linger());
    drop(near.set_nodelay(true));
    let connected = async {
        there.is_not(Link::Silent).await;
        TcpStream::connect(target).await
    };
    let far = tokio::select! {
        connected = connected => connected,
        () = there.refused() => return,
        () = back.refused() => return,
    };
    let Ok(far) = far else { return };
    drop(far.set_zero_linger());
    drop(far.set_nodelay(true));
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    tokio::select! {
        _ = async { tokio::join!(forward_direction(there, near_read, far_write), forward_direction(back, far_read, near_write)) } => {}
        () = there.refused() => {}
        () = back.refused() => {}
    }
}

impl Route {
    fn note_effect(&self) {
        self.effective.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until the link is refused.
    async fn refused(&self) {
        drop(self.link.subscribe().wait_for(|link| *link == Link::Refused).await);
        self.note_effect();
    }

    /// Waits until the link has another state than this one.
    async fn is_not(&self, unwanted: Link) {
        let mut link = self.link.subscribe();
        if *link.borrow() == unwanted {
            self.note_effect();
            drop(link.wait_for(|link| *link != unwanted).await);
        }
    }

    /// Returns when data received now must be delivered.
    fn due(&self) -> Instant {
        let link = *self.link.borrow();
        match link {
            Link::Slow(by) => {
                self.note_effect();
                Instant::now() + by
            }
            Link::Open | Link::Silent | Link::Refused => Instant::now(),
        }
    }
}

/// Forwards one direction of a connection until it ends. Does not read more data while the link
/// holds data back.
async fn forward_direction(route: &Route, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut chunks) = mpsc::channel::<(Instant, Bytes)>(CHUNKS_MAX);
    let reading = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            let read = from.read_buf(&mut buffer).await;
            route.is_not(Link::Silent).await;
            if !matches!(read, Ok(bytes) if bytes > 0) {
                return;
            }
            if sender.send((route.due(), buffer.split().freeze())).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((due, chunk)) = chunks.recv().await {
            tokio::time::sleep_until(due).await;
            route.is_not(Link::Silent).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
        // The other direction may continue.
        drop(to.shutdown().await);
    };
    tokio::join!(reading, writing);
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;

    /// Returns the links of two nodes, an echo server behind the second node, and a connection from
    /// the first.
    async fn linked() -> (Links, TcpStream, JoinSet<()>) {
        let listener = TcpListener::bind("127.0.0.22:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let mut echoes = JoinSet::new();
        echoes.spawn(async move {
            let mut open = JoinSet::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                open.spawn(async move {
                    let (mut read, mut write) = stream.split();
                    drop(tokio::io::copy(&mut read, &mut write).await);
                });
            }
        });
        let nodes = [(1, "127.0.0.21:1".to_owned()), (2, target)];
        let links = Links::start(&nodes).await.unwrap();
        let stream = connect(&links).await;
        (links, stream, echoes)
    }

    async fn connect(links: &Links) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.21:0".parse().unwrap()).unwrap();
        socket.connect(links.address(2).parse().unwrap()).await.unwrap()
    }

    async fn echo(stream: &mut TcpStream) -> std::io::Result<[u8; 2]> {
        stream.write_all(b"hi").await?;
        let mut answer = [0; 2];
        stream.read_exact(&mut answer).await.map(|_| answer)
    }

    async fn is_held(stream: &mut TcpStream) -> bool {
        tokio::time::timeout(Duration::from_millis(200), echo(stream)).await.is_err()
    }

    #[tokio::test]
    async fn slow_link_delays_data() {
        let (links, mut stream, _echoes) = linked().await;
        assert_eq!(&echo(&mut stream).await.unwrap(), b"hi");
        assert_eq!(links.open_all(), 0);
        links.set(1, 2, Link::Slow(Duration::from_millis(80)));
        let begin = Instant::now();
        assert_eq!(&echo(&mut stream).await.unwrap(), b"hi");
        assert!(begin.elapsed() >= Duration::from_millis(80));
        assert!(links.open_all() > 0);
    }

    #[tokio::test]
    async fn silent_link_holds_data_until_it_opens() {
        for (from, to) in [(1, 2), (2, 1)] {
            let (links, mut stream, _echoes) = linked().await;
            links.set(from, to, Link::Silent);
            assert!(is_held(&mut stream).await);
            assert!(links.open_all() > 0);
            let mut answer = [0; 2];
            stream.read_exact(&mut answer).await.unwrap();
            assert_eq!(&answer, b"hi", "the held data is delivered");
        }
    }

    #[tokio::test]
    async fn refused_link_resets_all_connections() {
        let (links, mut stream, _echoes) = linked().await;
        echo(&mut stream).await.unwrap();
        links.set(2, 1, Link::Refused);
        assert!(stream.read_u8().await.is_err());
        let mut next = connect(&links).await;
        assert!(echo(&mut next).await.is_err());
        assert!(links.open_all() > 0);
        let mut next = connect(&links).await;
        assert_eq!(&echo(&mut next).await.unwrap(), b"hi");
    }
}
