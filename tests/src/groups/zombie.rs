//! A consumer whose process is paused for longer than its session.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use duramen_client::{
    Client, ClientError, GroupEvent, GroupOptions, GroupRecord, NewTopic, PartitionId,
};

use tokio::task::JoinSet;

use super::{TOPIC, client_of, stable, subscription};
use crate::processes::{Cluster, Outcome};

const GROUP: &str = "zombie";
const SESSION: Duration = Duration::from_millis(1_500);

/// Number of records before the pause.
const RECORDS: u32 = 200;

/// The state of a consumer after its process was resumed.
#[derive(Debug)]
struct Resumed {
    /// Whether it still considered itself a member before it received any message.
    sure: bool,
    /// The result of committing the records processed before the pause.
    commit: Result<Vec<Result<(), ClientError>>, ClientError>,
    /// Whether a record from before the pause was still considered its own.
    current: bool,
    /// Its member ids before the pause and when it received the next record.
    ids: (String, String),
}

/// Pauses a consumer until its session has expired, then resumes it. It must not be able to commit
/// anything, and must not receive records before it has joined again.
///
/// # Errors
/// A description of what the consumer was able to do.
#[expect(clippy::disallowed_methods, reason = "the test needs its own thread to pause it")]
pub async fn zombie(program: &Path) -> Outcome {
    let cluster = Cluster::start(program, 3).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(2).replication_factor(3)).await?;
    produce(&client, RECORDS).await?;
    let (frozen, is_frozen) = tokio::sync::oneshot::channel();
    let (go_on, told) = mpsc::sync_channel(1);
    let nodes = cluster.addresses();
    // A thread with its own runtime simulates a process.
    let sleeper = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(sleep_past_session(&nodes, frozen, &told))
    });
    is_frozen.await?;

    // Another consumer continues from the first record, because the first consumer has not
    // committed anything.
    let options = GroupOptions { session: SESSION, ..GroupOptions::default() };
    let mut other = client.group_consumer(GROUP, subscription(), options).await?;
    stable(&client, GROUP, 1).await?;
    let mut seen = 0;
    while seen < RECORDS {
        let record = other.next().await.ok_or("the other consumer ended")??;
        record.done();
        seen += 1;
    }
    let before = client.groups().describe(GROUP).await?;
    go_on.send(())?;
    produce(&client, 50).await?;
    let mut reading = JoinSet::new();
    reading.spawn(async move {
        while let Some(Ok(record)) = other.next().await {
            record.done();
        }
    });
    let woken = tokio::task::spawn_blocking(move || sleeper.join())
        .await?
        .map_err(|_panic| "the paused consumer panicked")??;
    reading.abort_all();

    if woken.sure || woken.current {
        return Err(format!("the consumer still considered itself a member: {woken:?}").into());
    }
    if woken.commit.as_ref().is_ok_and(|all| all.iter().any(Result::is_ok)) {
        return Err(format!("the consumer was able to commit: {woken:?}").into());
    }
    if woken.ids.0 == woken.ids.1 {
        return Err("the consumer received a record under its old member id".into());
    }
    let after = client.groups().describe(GROUP).await?;
    for (was, is) in before.partitions.iter().zip(&after.partitions) {
        let offset = |of: &duramen_client::GroupPartition| of.committed.as_ref().map(|c| c.offset);
        if offset(was) > offset(is) {
            return Err(format!("a committed offset decreased from {was:?} to {is:?}").into());
        }
    }
    cluster.passed();
    Ok(())
}

async fn sleep_past_session(
    nodes: &[String],
    frozen: tokio::sync::oneshot::Sender<()>,
    told: &mpsc::Receiver<()>,
) -> Outcome<Resumed> {
    let client = client_of(nodes).await?;
    let options = GroupOptions { session: SESSION, ..GroupOptions::default() };
    let mut consumer = client.group_consumer(GROUP, subscription(), options.explicit()).await?;
    let before = consumer.member_id();
    let mut held: Vec<GroupRecord> = Vec::new();
    for _ in 0..10 {
        held.push(consumer.next().await.ok_or("the consumer ended")??);
    }
    // This blocks the thread, including heartbeats, until the other consumer has taken over.
    let _told = frozen.send(());
    told.recv()?;
    let sure = consumer.is_sure();
    let current = held.iter().any(GroupRecord::is_current);
    held.iter().for_each(GroupRecord::done);
    let commit = consumer.commit().await;
    let commit = commit.map(|all| all.into_iter().map(|one| one.result).collect());
    let lost = async {
        while let Some(event) = consumer.events().next().await {
            if matches!(event, GroupEvent::Lost(_)) {
                break;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), lost).await?;
    let next = tokio::time::timeout(Duration::from_secs(30), consumer.next()).await?;
    next.ok_or("the consumer ended")??.done();
    let ids = (before, consumer.member_id());
    consumer.close().await?;
    Ok(Resumed { sure, commit, current, ids })
}

async fn produce(client: &Client, records: u32) -> Outcome {
    let producer = client.producer(TOPIC, duramen_client::ProducerOptions::default()).await?;
    for number in 0..records {
        let mut record = duramen_client::ProducerRecord::new(format!("record {number}"));
        record.partition = Some(PartitionId::new(number % 2));
        producer.send(record).await?.await?;
    }
    Ok(producer.close().await?)
}
