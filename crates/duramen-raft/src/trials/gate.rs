//! The simulated network with a gate on each outgoing connection. It can block one of two
//! connections between the same nodes, refuse them, or limit their speed.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::{Connection, Listener, Net, SimNet};
use futures::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The gates of one node, by the target address.
#[derive(Clone, Debug, Default)]
pub(super) struct Gate {
    taps: Arc<Mutex<BTreeMap<String, Vec<Arc<Tap>>>>>,
    routes: Arc<Mutex<BTreeMap<String, Route>>>,
}

/// What happens to all connections to an address.
#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    Open,
    Refused,
    Slow { bytes_per_ms: usize },
}

#[derive(Debug, Default)]
struct Tap {
    written: AtomicU64,
    shut: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Gate {
    pub(super) fn set_route(&self, address: String, route: Route) {
        lock(&self.routes).insert(address, route);
    }

    /// All bytes that were sent to an address.
    pub(super) fn written(&self, address: &str) -> u64 {
        lock(&self.taps)[address].iter().map(|tap| tap.written.load(Ordering::Relaxed)).sum()
    }

    /// Blocks the busiest connection to an address, in both directions.
    pub(super) fn hang_busiest(&self, address: &str) {
        let taps = lock(&self.taps);
        let busiest = taps[address].iter().max_by_key(|tap| tap.written.load(Ordering::Relaxed));
        busiest.unwrap().shut.store(true, Ordering::Relaxed);
    }

    /// Unblocks all connections.
    pub(super) fn release(&self) {
        for tap in lock(&self.taps).values().flatten() {
            tap.shut.store(false, Ordering::Relaxed);
            lock(&tap.waiting).drain(..).for_each(Waker::wake);
        }
    }
}

/// The network of a node with gates.
#[derive(Debug)]
pub(super) struct GateNet(pub(super) Gate);

impl Net for GateNet {
    fn listen<'a>(
        &'a self,
        address: &'a str,
    ) -> Pin<Box<dyn Future<Output = io::Result<Box<dyn Listener>>> + Send + 'a>> {
        SimNet.listen(address)
    }

    fn connect<'a>(
        &'a self,
        address: &'a str,
    ) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + Send + 'a>> {
        async move {
            let connection = SimNet.connect(address).await?;
            let tap = Arc::new(Tap::default());
            lock(&self.0.taps).entry(address.to_owned()).or_default().push(Arc::clone(&tap));
            let gate = self.0.clone();
            Ok(Box::new(Tapped { connection, tap, gate, address: address.to_owned(), pause: None })
                as Connection)
        }
        .boxed()
    }
}

struct Tapped {
    connection: Connection,
    tap: Arc<Tap>,
    gate: Gate,
    address: String,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Tapped {
    fn is_shut(&self, context: &Context<'_>) -> bool {
        let shut = self.tap.shut.load(Ordering::Relaxed);
        if shut {
            lock(&self.tap.waiting).push(context.waker().clone());
        }
        shut
    }
}

impl AsyncRead for Tapped {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_shut(context) {
            return Poll::Pending;
        }
        Pin::new(&mut self.connection).poll_read(context, buffer)
    }
}

impl AsyncWrite for Tapped {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_shut(context) {
            return Poll::Pending;
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll_unpin(context));
            self.pause = None;
        }
        let route = lock(&self.gate.routes).get(&self.address).copied();
        match route {
            None | Some(Route::Open) => {}
            Some(Route::Refused) => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Some(Route::Slow { bytes_per_ms }) => {
                bytes = &bytes[..bytes.len().min(20 * bytes_per_ms)];
                let time = Duration::from_millis((bytes.len() / bytes_per_ms) as u64);
                self.pause = (!time.is_zero()).then(|| Box::pin(sleep(time)));
            }
        }
        let written = Pin::new(&mut self.connection).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = written {
            self.tap.written.fetch_add(count as u64, Ordering::Relaxed);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
