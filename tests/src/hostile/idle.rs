//! Connections to a Kafka listener that send nothing, or send a request very slowly.

use std::time::Duration;

use kafka_protocol::messages::MetadataRequest;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::{LOOK, NOTICED_MAX, Statuses};
use crate::kafka::KafkaWire;
use crate::processes::{Node, Outcome};

/// Beginnings of produce requests that claim 1 KiB, 32 MiB and 2 GB.
const CLAIMS: [[u8; 6]; 3] = [[0, 0, 4, 0, 0, 0], [2, 0, 0, 0, 0, 0], [127, 255, 255, 255, 0, 0]];

/// A node must close the connection of an incomplete request after a minute, plus a margin.
const SLOW_REQUEST_MAX: Duration = Duration::from_secs(75);

/// Opens a connection and checks that the node serves it.
async fn connect(address: &str) -> Outcome<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let mut wire = KafkaWire::new(stream);
    tokio::time::timeout(NOTICED_MAX, wire.call(&MetadataRequest::default(), 12)).await??;
    Ok(wire.stream)
}

/// Opens idle connections. Also returns the node's memory for each of them in bytes.
pub(super) async fn open(node: &Node, address: &str, count: u64) -> Outcome<(Vec<TcpStream>, u64)> {
    let (before, mut streams) = (node.anonymous_bytes()?, Vec::new());
    for _ in 0..count {
        streams.push(connect(address).await?);
    }
    Ok((streams, node.anonymous_bytes()?.saturating_sub(before) / count.max(1)))
}

/// Sends requests byte by byte, each on a new connection. Fails if the node does not serve a new
/// connection, or does not close a slow one.
pub(super) async fn send_slowly_until(
    end: Instant,
    address: String,
    number: usize,
) -> Outcome<Statuses> {
    let mut closed = 0;
    for claim in CLAIMS.iter().cycle().skip(number).take_while(|_| Instant::now() < end) {
        let (mut stream, started) = (connect(&address).await?, Instant::now());
        stream.write_all(claim).await?;
        while Instant::now() < end {
            tokio::time::sleep(LOOK).await;
            if stream.write_u8(0).await.is_err() {
                closed += 1;
                break;
            }
            if started.elapsed() > SLOW_REQUEST_MAX {
                return Err("the node did not close the connection of a slow request".into());
            }
        }
    }
    Ok([("slow_closed".to_owned(), closed)].into())
}
