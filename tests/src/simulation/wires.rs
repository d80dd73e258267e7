//! Counts, slows and refuses the traffic to each node. turmoil's links have no limit of speed, and
//! cannot tell ports apart.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::{Boxed, Connection, Listener, Net, SimNet};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The end of a node's address for other nodes.
pub(super) const PEER_PORT: &str = ":7652";

/// The connections of a slow wire take turns after this many bytes.
const TURN_BYTES: usize = 2_048;

/// An idle wire saves up this much time, because timers end only at the steps of the simulation.
const BURST: Duration = Duration::from_millis(10);

/// The way into one node.
#[derive(Debug, Default)]
pub(super) struct Wire {
    /// The bytes that were sent to its peer port.
    pub(super) peer_bytes: u64,
    /// The bytes that were sent to its other ports.
    pub(super) client_bytes: u64,
    pub(super) refuses_peers: bool,
    /// The speed of the peer port.
    pub(super) bytes_per_second: Option<u64>,
    busy_until: Duration,
}

/// The network of all hosts. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Wires(Arc<Mutex<BTreeMap<String, Arc<Mutex<Wire>>>>>);

impl Wires {
    pub(super) fn to(&self, host: &str) -> Arc<Mutex<Wire>> {
        Arc::clone(lock(&self.0).entry(host.to_owned()).or_default())
    }
}

impl Net for Wires {
    fn listen<'a>(&'a self, address: &'a str) -> Boxed<'a, io::Result<Box<dyn Listener>>> {
        SimNet.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> Boxed<'a, io::Result<Connection>> {
        Box::pin(async move {
            let wire = self.to(address.split(':').next().unwrap_or_default());
            let end = if address.ends_with(PEER_PORT) { End::ToPeer } else { End::ToNode };
            if end == End::ToPeer && lock(&wire).refuses_peers {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let inner = SimNet.connect(address).await?;
            Ok(Box::new(Tapped { inner, wire, end, pause: None }) as Connection)
        })
    }
}

/// A peer port, whose connections share the speed of a wire.
#[derive(Debug)]
pub(super) struct PeerPort {
    pub(super) listener: Box<dyn Listener>,
    pub(super) wire: Arc<Mutex<Wire>>,
}

impl Listener for PeerPort {
    fn accept(&self) -> Boxed<'_, io::Result<(Connection, SocketAddr)>> {
        Box::pin(async move {
            let (inner, address) = self.listener.accept().await?;
            let tapped =
                Tapped { inner, wire: Arc::clone(&self.wire), end: End::FromPeer, pause: None };
            Ok((Box::new(tapped) as Connection, address))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    ToNode,
    ToPeer,
    FromPeer,
}

/// One end of a connection.
struct Tapped {
    inner: Connection,
    wire: Arc<Mutex<Wire>>,
    end: End,
    /// Ends when the wire has carried the last bytes that were read.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Tapped {
    fn read_slowly(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
        bytes_per_second: u64,
    ) -> Poll<io::Result<()>> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
        }
        let mut part =
            ReadBuf::new(buffer.initialize_unfilled_to(buffer.remaining().min(TURN_BYTES)));
        ready!(Pin::new(&mut self.inner).poll_read(context, &mut part))?;
        // turmoil returns one write at a time. Like TCP, a turn carries all that has gathered.
        while part.remaining() > 0 {
            let before = part.filled().len();
            // The next read reports the end or the error again.
            drop(Pin::new(&mut self.inner).poll_read(context, &mut part));
            if part.filled().len() == before {
                break;
            }
        }
        let bytes = part.filled().len();
        buffer.advance(bytes);
        let now = turmoil::sim_elapsed().unwrap_or_default();
        let mut wire = lock(&self.wire);
        let start = wire.busy_until.max(now.saturating_sub(BURST));
        wire.busy_until =
            start + Duration::from_micros(bytes as u64 * 1_000_000 / bytes_per_second);
        self.pause = wire.busy_until.checked_sub(now).map(|time| Box::pin(sleep(time)));
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Tapped {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let speed =
            if self.end == End::FromPeer { lock(&self.wire).bytes_per_second } else { None };
        match speed {
            Some(speed) => self.read_slowly(context, buffer, speed),
            None => Pin::new(&mut self.inner).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Tapped {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { inner, wire, end, .. } = self.get_mut();
        let mut wire = lock(wire);
        if *end == End::ToPeer && wire.refuses_peers {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let written = ready!(Pin::new(inner).poll_write(context, bytes))?;
        match end {
            End::ToNode => wire.client_bytes += written as u64,
            End::ToPeer => wire.peer_bytes += written as u64,
            End::FromPeer => {}
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
