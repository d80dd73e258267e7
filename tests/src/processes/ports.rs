//! Chooses free addresses. They are below the range of outgoing connections, so that a restarted
//! node can use its port again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, PoisonError};

use super::Outcome;

/// Below Linux's range for outgoing connections, and different from the ports of `duramen dev`.
const PORTS: Range<u16> = 10_000..20_000;

/// Number of ports per cluster: three for each of ten nodes.
const BLOCK: u16 = 30;

static NEXT: AtomicU16 = AtomicU16::new(0);

/// The blocks of this process by their first port, each with the socket that reserves it.
static RESERVED: Mutex<BTreeMap<u16, UnixDatagram>> = Mutex::new(BTreeMap::new());

/// The addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The address for clients.
    pub client: String,
    /// The address for metrics and health checks.
    pub http: String,
    /// The address for other nodes.
    pub peer: String,
}

/// Returns addresses for `count` nodes, at most ten. No other test uses them.
///
/// # Errors
/// There are not enough free ports.
pub fn free_addresses(count: u16) -> Outcome<Vec<NodeAddresses>> {
    addresses_on(count, |_| "127.0.0.1".to_owned())
}

/// Like [`free_addresses`], but each node has its own loopback address, which identifies its
/// outgoing connections.
///
/// # Errors
/// There are not enough free ports.
pub fn distinct_addresses(count: u16) -> Outcome<Vec<NodeAddresses>> {
    addresses_on(count, |place| format!("127.0.0.{}", place + 11))
}

fn addresses_on(count: u16, host: impl Fn(u16) -> String) -> Outcome<Vec<NodeAddresses>> {
    let blocks = (PORTS.end - PORTS.start) / BLOCK;
    // Parallel test processes start at different positions.
    let begin = u16::try_from(std::process::id() % u32::from(blocks)).unwrap_or(0);
    for _ in 0..blocks {
        let turn = NEXT.fetch_add(1, Ordering::Relaxed).wrapping_mul(7);
        let first = PORTS.start + (begin.wrapping_add(turn) % blocks) * BLOCK;
        if !reserve(first) {
            continue;
        }
        let address = |step: u16| format!("{}:{}", host(step / 3), first + step);
        let held: Result<Vec<_>, _> =
            (0..3 * count).map(|step| TcpListener::bind(address(step))).collect();
        if held.is_ok() {
            let node = |place| {
                let step = 3 * place;
                let (client, http, peer) = (address(step), address(step + 1), address(step + 2));
                NodeAddresses { client, http, peer }
            };
            return Ok((0..count).map(node).collect());
        }
    }
    Err("no block of ports is free".into())
}

/// Keeps other test processes from a block until this one ends, also while its nodes are down.
/// Returns `false` if another process has the block.
fn reserve(first: u16) -> bool {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let Entry::Vacant(entry) = reserved.entry(first) else { return true };
    let name = SocketAddr::from_abstract_name(format!("duramen-test-ports-{first}"));
    name.and_then(|name| UnixDatagram::bind_addr(&name)).map(|socket| entry.insert(socket)).is_ok()
}
