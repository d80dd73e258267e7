//! Processes a topic as a member of a group, with several records in parallel. Records with the
//! same key are processed in order. Start `group GROUP TOPIC` twice to share the partitions.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.
#![expect(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use duramen_client::{
    Client, ClientOptions, GroupConsumer, GroupOptions, GroupRecord, GroupSubscription,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const WORKERS: u64 = 8;

/// Each worker's queue can hold all unprocessed records, so that the consumer can report a worker
/// that hangs.
const UNPROCESSED: usize = 1_000;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let mut arguments = std::env::args().skip(1);
    let group = arguments.next().ok_or("usage: group GROUP TOPIC")?;
    let topic = arguments.next().ok_or("usage: group GROUP TOPIC")?;

    // Each worker processes its records sequentially and marks each one as done. The committed
    // offset is that of the first record that is not done, even if later records are.
    let mut workers = JoinSet::new();
    let mut queues = Vec::new();
    for worker in 0..WORKERS {
        let (queue, mut records) = mpsc::channel::<GroupRecord>(UNPROCESSED);
        queues.push(queue);
        workers.spawn(async move {
            while let Some(record) = records.recv().await {
                println!("worker {worker}: {}-{}", record.partition, record.offset);
                record.done();
            }
        });
    }

    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    let topics = GroupSubscription::topics([topic]);
    let options = GroupOptions {
        unprocessed_max: UNPROCESSED,
        max_processing: Duration::from_secs(30),
        ..GroupOptions::default().explicit()
    };
    let mut consumer = client.group_consumer(&group, topics, options).await?;
    let outcome = tokio::select! {
        outcome = dispatch(&mut consumer, &queues) => outcome,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    // The workers end when their queues are closed. The group reads unfinished records again.
    drop(queues);
    let finished = async { while workers.join_next().await.is_some() {} };
    if tokio::time::timeout(Duration::from_secs(1), finished).await.is_err() {
        workers.abort_all();
    }
    consumer.close().await?;
    outcome
}

/// Passes records with the same key to the same worker. Fails if a worker hangs or panics.
async fn dispatch(
    consumer: &mut GroupConsumer,
    queues: &[mpsc::Sender<GroupRecord>],
) -> Result<(), Box<dyn Error>> {
    while let Some(record) = consumer.next().await {
        let record = record?;
        let mut hasher = DefaultHasher::new();
        record.key.hash(&mut hasher);
        let worker = usize::try_from(hasher.finish() % WORKERS)?;
        queues[worker].send(record).await?;
    }
    Ok(())
}
