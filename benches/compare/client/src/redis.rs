//! Benchmarks of Redis Streams, using redis-rs. Its connections accept requests while others are in
//! flight, preserve their order, and read large responses in parts. Each partition is a separate
//! stream.

mod reader;
mod sender;

use std::time::{Duration, Instant};

use futures::future::try_join_all;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, IntoConnectionInfo};
use tokio::runtime::Runtime;
use tokio::time::sleep;

use crate::payload::Payloads;
use crate::received::Received;
use crate::report::{Counted, Tally, Window, meter};
use crate::schedule::Schedule;
use crate::{Error, Load};
use reader::Reader;
use sender::Sender;

/// Maximum time for the server to start.
const READY: Duration = Duration::from_secs(60);

/// Timeout for opening a connection.
const CONNECT: Duration = Duration::from_secs(5);

/// Timeout of a response, including those that wait for records.
const ANSWER: Duration = Duration::from_secs(30);

/// How long a consumer waits before it checks whether the measurement is over.
const LOOK: Duration = Duration::from_millis(50);

/// Number of records per pipeline in throughput measurements.
const PIPELINE_RECORDS: usize = 1000;

/// Name of a record's only field.
const VALUE: &str = "v";

/// Measures producing.
pub(crate) fn produce(load: &Load) -> Result<Counted, Error> {
    Runtime::new()?.block_on(async {
        let connection = ready(load).await?;
        let window = Window::new(load);
        let mut sender = Sender::new(connection, load, PIPELINE_RECORDS, window)?;
        let metering = meter(window, &load.pids);
        let mut payloads = Payloads::new(load.size());
        let mut number = 0;
        while !window.is_over() {
            sender.send(number, payloads.next()).await;
            number += 1;
        }
        let (tally, _) = sender.finish().await;
        Ok(Counted { tally, metered: metering.read()? })
    })
}

/// Measures consuming.
pub(crate) fn consume(load: &Load) -> Result<Counted, Error> {
    Runtime::new()?.block_on(async {
        let counts = preload(ready(load).await?, load).await?;
        let window = Window::new(load);
        let metering = meter(window, &load.pids);
        let connection = connect(load).await?;
        let mut tally = Tally::new();
        while !window.is_over() && tally.error.is_none() {
            let passes = (0..load.partitions).zip(&counts).map(|(partition, count)| {
                pass(Reader::new(connection.clone(), load, partition), *count, window)
            });
            match try_join_all(passes).await {
                Ok(records) => tally.records += records.iter().sum::<u64>(),
                Err(error) => tally.fail(error.to_string()),
            }
        }
        Ok(Counted { tally, metered: metering.read()? })
    })
}

/// Measures the latency from producer to consumer.
pub(crate) fn e2e(load: &Load) -> Result<Counted, Error> {
    let runtime = Runtime::new()?;
    let connection = runtime.block_on(ready(load))?;
    // Use a separate connection, because one that waits for records cannot serve other requests.
    let mut reader = Reader::new(runtime.block_on(connect(load))?, load, 0);
    let schedule = Schedule::new(load);
    let mut sender = Sender::new(connection, load, 1, schedule.window())?;
    let metering = meter(schedule.window(), &load.pids);
    let tracker = sender.tracker();
    let receiving = runtime.spawn(async move {
        let mut received = Received::new(schedule);
        while !received.is_over(tracker.finished(), Instant::now()) {
            match reader.next(Some(LOOK)).await {
                Ok(values) => values.iter().for_each(|value| received.take(value)),
                Err(error) => {
                    received.fail(error.to_string());
                    break;
                }
            }
        }
        received
    });
    let mut payloads = Payloads::new(load.size());
    // Run on this thread, because its sleeps are more precise than the runtime's timers.
    schedule.beat(|number| runtime.block_on(sender.send(number, payloads.next_numbered(number))));
    let (sent, acknowledged) = runtime.block_on(sender.finish());
    let tally = runtime.block_on(receiving)?.finish(&sent, acknowledged);
    Ok(Counted { tally, metered: metering.read()? })
}

fn stream(partition: u32) -> String {
    format!("bench-{partition}")
}

/// Connects as soon as the server is ready. Streams need not be created.
async fn ready(load: &Load) -> Result<MultiplexedConnection, Error> {
    if load.servers.len() != 1 || load.replicas != 1 {
        return Err("one node only: Redis acknowledges records before replicating them".into());
    }
    let deadline = Instant::now() + READY;
    loop {
        match connect(load).await {
            Ok(connection) => return Ok(connection),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn connect(load: &Load) -> Result<MultiplexedConnection, Error> {
    let server = format!("redis://{}", load.servers[0]).into_connection_info()?;
    let server = server.set_tcp_settings(TcpSettings::default().set_nodelay(true));
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT))
        .set_response_timeout(Some(ANSWER))
        // Accept all records that may be in flight, so that only the sender's own limit applies.
        .set_pipeline_buffer_size(usize::try_from(load.in_flight)?.max(1));
    Ok(Client::open(server)?.get_multiplexed_async_connection_with_config(&config).await?)
}

/// Writes the records to be read. Returns their number for each partition.
async fn preload(connection: MultiplexedConnection, load: &Load) -> Result<Vec<u64>, Error> {
    let count = load.preload();
    let mut sender = Sender::new(connection, load, PIPELINE_RECORDS, Window::new(load))?;
    let mut payloads = Payloads::new(load.size());
    for number in 0..count {
        sender.send(number, payloads.next()).await;
    }
    let (tally, _) = sender.finish().await;
    if let Some(error) = tally.error {
        return Err(error.into());
    }
    Ok(load.preloads())
}

/// Reads a partition once, or until the end of the window. Returns the number of records within the
/// window.
async fn pass(mut reader: Reader, count: u64, window: Window) -> Result<u64, Error> {
    let (mut read, mut records) = (0, 0);
    while read < count {
        let values = reader.next(None).await?;
        let now = Instant::now();
        if now >= window.end {
            break;
        }
        if values.is_empty() {
            return Err(format!("received {read} records instead of {count}").into());
        }
        read += u64::try_from(values.len())?;
        if window.contains(now) {
            // Access every record, as any application would.
            let seen = values.iter().filter(|value| !value.is_empty()).count();
            records += u64::try_from(seen)?;
        }
    }
    Ok(records)
}
