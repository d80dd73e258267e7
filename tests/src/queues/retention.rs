//! Open messages survive a retention of one second, a crash of all nodes and a replaced replica.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{Client, JobOptions, Message, MessageState, ProducerRecord, Queue, Settled};

use super::steps::{
    create, leader, number_of, numbered, peek, produce, settle, start, take, topic, until,
    until_done,
};
use super::{JOBS, Report};
use crate::processes::{Cluster, Outcome, eventually};

/// Message `n` has the state `n % STATES`. Neighbors differ, so a ledger cannot combine them.
const STATES: u64 = 4;
const DELAYED: u64 = 0;
const LEASED: u64 = 1;
const DEAD: u64 = 2;

/// With this many open messages, the ledger at the log start must exceed 1 MiB.
const LARGE_LEDGER_MESSAGES: u64 = 60_000;

/// A topic with the same retention and without a queue.
const CONTROL: &str = "control";

/// The topic's `retention.hold.bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Open messages hold retention back.
    Default,
    /// Retention passes open messages, which are copied forward.
    Zero,
}

/// Keeps this many messages open: delayed, leased, dead, and waiting for a retry.
pub async fn retention(program: &Path, messages: u64, hold: Hold) -> Outcome<Report> {
    let messages = messages.next_multiple_of(STATES);
    let (mut cluster, client) = start(program).await?;
    let settings = [("lease", "1h"), ("max.in.flight", "100000"), ("filter", "key == 'job'")];
    let queue = create(&client, JOBS, &settings).await?;
    let leased = open_messages(&client, &queue, messages).await?;
    // Retention starts only now, because it may delete records that the queue has not examined.
    let mut set = vec![("retention.ms".to_owned(), "1000".to_owned())];
    set.extend((hold == Hold::Zero).then(|| ("retention.hold.bytes".into(), "0".into())));
    client.admin().alter_topic(JOBS, set.into_iter().collect(), Vec::new()).await?;
    client.admin().create_topic(topic(CONTROL).config("retention.ms", "1000")).await?;
    // The second trim passes the copies that the first one has made.
    for _ in 0..2 {
        let name = if hold == Hold::Zero { JOBS } else { CONTROL };
        let first = fill(&client, name, messages).await?;
        wait_trimmed(&cluster, name, first).await?;
    }
    let log_start = log_start(&cluster, JOBS).await?;
    assert!(if hold == Hold::Zero { log_start > messages } else { log_start == 0 }, "{log_start}");
    check_open(&queue, messages).await?;
    client.admin().delete_topic(CONTROL).await?;

    cluster.kill_all().await?;
    cluster.start_all()?;
    cluster.wait_ready().await?;
    check_open(&queue, messages).await?;
    let replaced = elect_new_replica(&mut cluster, &client).await?;
    let mut report = Report::default().with("open", messages).with("hold", format!("{hold:?}"));
    if hold == Hold::Zero {
        let bytes = cluster.node(replaced).replica_dirs()?[0].join("log-start").metadata()?.len();
        assert!(messages < LARGE_LEDGER_MESSAGES || bytes > 1 << 20, "{bytes} bytes");
        report = report.with("log_start_file_bytes", bytes);
    }
    check_open(&queue, messages).await?;
    finish(&queue, &leased, messages).await?;
    wait_trimmed(&cluster, JOBS, messages).await?;
    cluster.passed();
    Ok(report.with("log_start_while_open", log_start))
}

/// Produces the messages and brings them into their states. Returns the leased ones.
async fn open_messages(client: &Client, queue: &Queue, messages: u64) -> Outcome<Vec<Message>> {
    let record = |number| match number % STATES {
        DELAYED => numbered(number).key("job").delay(Duration::from_secs(3_600)),
        _ => numbered(number).key("job"),
    };
    produce(client, JOBS, (0..messages).map(record)).await?;
    let (mut leased, mut settlements) = (Vec::new(), Vec::new());
    for message in take(queue, messages - messages / STATES).await? {
        let number = number_of(&message);
        match number % STATES {
            LEASED => leased.push(message),
            DEAD => settlements.push(message.settled(Settled::reject(number.to_string()))),
            _ => settlements.push(message.settled(Settled::retry(number.to_string()))),
        }
    }
    settle(queue, settlements).await?;
    Ok(leased)
}

/// Appends records that the queue ignores, and returns the first offset. They are larger than the
/// copies of this many messages, so that a trim is worth copying those again.
async fn fill(client: &Client, topic: &str, messages: u64) -> Outcome<u64> {
    let value = Bytes::from(vec![0; 32 << 10]);
    let records = (0..=messages / 60).map(|_| ProducerRecord::new(value.clone()).key("filler"));
    produce(client, topic, records).await
}

/// Returns the lowest log start of the running nodes.
async fn log_start(cluster: &Cluster, topic: &str) -> Outcome<u64> {
    let mut lowest = u64::MAX;
    for node in cluster.nodes.iter().filter(|node| node.is_started()) {
        let partitions = node.wire().describe_topic(topic).await?.partitions;
        lowest = lowest.min(partitions[0].log_start_offset.ok_or("no replica")?);
    }
    Ok(lowest)
}

async fn wait_trimmed(cluster: &Cluster, topic: &str, offset: u64) -> Outcome {
    eventually(&format!("offset {offset} of {topic} is trimmed"), async || {
        let start = log_start(cluster, topic).await?;
        if start > offset { Ok(()) } else { Err(format!("the log starts at {start}").into()) }
    })
    .await
}

/// Checks the record, the state, the counts and the error of every message.
async fn check_open(queue: &Queue, messages: u64) -> Outcome {
    until(queue, "the leader knows the leases", |it| it.leased == messages / STATES).await?;
    for (number, message) in (0..).zip(peek(queue, messages).await?) {
        assert_eq!((message.record.offset.get(), number_of(&message.record)), (number, number));
        let expected = match number % STATES {
            DELAYED => (MessageState::Waiting, 0, 0, String::new()),
            LEASED => (MessageState::Leased, 1, 0, String::new()),
            DEAD => (MessageState::Dead, 1, 1, number.to_string()),
            // The retry may be due.
            _ if message.state == MessageState::Ready => (message.state, 1, 1, number.to_string()),
            _ => (MessageState::Waiting, 1, 1, number.to_string()),
        };
        assert_eq!((message.state, message.deliveries, message.failures, message.error), expected);
    }
    Ok(())
}

/// Replaces the replica of node 1 and makes it the leader. Node 3 stays down.
async fn elect_new_replica(cluster: &mut Cluster, client: &Client) -> Outcome<u64> {
    eventually("the control topic is removed", async || {
        let dirs = cluster.node(1).replica_dirs()?;
        if dirs.len() == 1 { Ok(()) } else { Err(format!("{dirs:?}").into()) }
    })
    .await?;
    cluster.replace_replicas(1).await?;
    eventually("the new replica votes", async || {
        let partition = cluster.node(1).wire().describe_topic(JOBS).await?.partitions.remove(0);
        partition.replacement.map_or(Ok(()), |state| Err(format!("{state:?}").into()))
    })
    .await?;
    cluster.wait_in_sync(JOBS, 3).await?;
    // Node 2 misses a record, so it cannot win the election.
    cluster.node(2).kill().await?;
    fill(client, JOBS, 0).await?;
    cluster.node(3).kill().await?;
    cluster.node(2).start()?;
    cluster.node(2).wait_ready().await?;
    assert_eq!(leader(cluster, JOBS).await?, 1);
    Ok(1)
}

/// Finishes the leased messages with their first receipts, delivers the failed ones again, and
/// purges the delayed ones.
async fn finish(queue: &Queue, leased: &[Message], messages: u64) -> Outcome {
    let each = messages / STATES;
    settle(queue, leased.iter().map(Message::done)).await?;
    assert_eq!(queue.start_job(JobOptions::default()).await?.total, each);
    let again = take(queue, 2 * each).await?;
    for message in &again {
        assert_eq!((number_of(message), message.deliveries), (message.offset.get(), 2));
    }
    settle(queue, again.iter().map(Message::done)).await?;
    assert_eq!(until_done(queue, 3 * each).await?.waiting, each);
    queue.purge(false).await?;
    Ok(())
}
