//! Steps that tests of queues share. Each fails if a call fails or if a wait takes too long.

use std::path::Path;
use std::time::Duration;

use duramen_client::{
    Client, ConsumerOptions, ConsumerRecord, Message, NewTopic, PartitionId, PeekOptions,
    PeekedMessage, ProducerOptions, ProducerRecord, Queue, QueueChange, QueuePartition,
    ReceiveOptions, SettleResult, Settlement, Start,
};
use futures::TryStreamExt as _;

use crate::processes::{Cluster, DEADLINE, Node, Outcome, eventually};

/// Settings with which a delivery that a killed leader never sent is repeated soon.
pub(super) const SHORT_LEASES: &[(&str, &str)] =
    &[("lease", "3s"), ("retry", "none"), ("max.deliveries", "1000")];

/// Starts three nodes and connects a client.
pub async fn start(program: &Path) -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(program, 3).await?;
    let client = cluster.client().await?;
    Ok((cluster, client))
}

/// Describes a topic with one partition and three replicas.
#[must_use]
pub fn topic(name: &str) -> NewTopic {
    NewTopic::new(name).partitions(1).replication_factor(3)
}

/// Creates a [`topic`] and a queue with the same name.
pub async fn create(client: &Client, name: &str, settings: &[(&str, &str)]) -> Outcome<Queue> {
    client.admin().create_topic(topic(name)).await?;
    let change = QueueChange::default().topic(name);
    let queue = client.queue(name);
    queue.create(settings.iter().fold(change, |change, it| change.set(it.0, it.1))).await?;
    Ok(queue)
}

/// Returns a record whose value is a number.
#[must_use]
pub fn numbered(number: u64) -> ProducerRecord {
    ProducerRecord::new(number.to_be_bytes().to_vec())
}

/// Returns the number of a [`numbered`] record.
#[must_use]
pub fn number_of(record: &ConsumerRecord) -> u64 {
    let bytes = record.value.as_deref().unwrap_or_default();
    u64::from_be_bytes(bytes.try_into().expect("the record is numbered"))
}

/// Stores records. Returns the offset of the first one.
pub async fn produce(
    client: &Client,
    topic: &str,
    records: impl IntoIterator<Item = ProducerRecord>,
) -> Outcome<u64> {
    let producer = client.producer(topic, ProducerOptions::default()).await?;
    let (mut deliveries, mut first) = (Vec::new(), None);
    for record in records {
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        first.get_or_insert(delivery.await?.offset.get());
    }
    Ok(first.ok_or("no records")?)
}

/// Reads all records of a topic.
pub async fn read(client: &Client, topic: &str) -> Outcome<Vec<ConsumerRecord>> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    Ok(client.consumer(topic, options).await?.try_collect().await?)
}

/// Leases exactly this many messages.
pub async fn take(queue: &Queue, count: u64) -> Outcome<Vec<Message>> {
    let (count, mut taken) = (usize::try_from(count)?, Vec::new());
    while taken.len() < count {
        let options = ReceiveOptions::default().max_messages((count - taken.len()).min(5_000));
        let messages = queue.receive(options.max_wait(DEADLINE)).await?;
        if messages.is_empty() {
            return Err(format!("received only {} of {count} messages", taken.len()).into());
        }
        taken.extend(messages);
    }
    Ok(taken)
}

/// Sends settlements, all of which must be accepted.
pub async fn settle(queue: &Queue, settlements: impl IntoIterator<Item = Settlement>) -> Outcome {
    let results = queue.settle(settlements.into_iter().collect()).await?;
    assert_eq!(results.iter().find(|result| **result != SettleResult::Accepted), None);
    Ok(())
}

/// Returns exactly this many of the first open messages.
pub async fn peek(queue: &Queue, count: u64) -> Outcome<Vec<PeekedMessage>> {
    let (count, mut messages, mut start) = (usize::try_from(count)?, Vec::new(), None);
    while messages.len() < count {
        let max_messages = (count - messages.len()).min(10_000);
        let page =
            queue.peek(PeekOptions { start, max_messages, ..PeekOptions::default() }).await?;
        messages.extend(page.messages);
        start = page.next;
        assert!(start.is_some() || messages.len() == count, "{} are open", messages.len());
    }
    Ok(messages)
}

/// Waits until the first partition of a queue meets a condition, and returns its description.
pub async fn until(
    queue: &Queue,
    what: &str,
    condition: impl Fn(&QueuePartition) -> bool,
) -> Outcome<QueuePartition> {
    eventually(what, async || match queue.describe().await?.partitions.into_iter().next() {
        Some(partition) if partition.error.is_none() && condition(&partition) => Ok(partition),
        other => Err(format!("{other:?}").into()),
    })
    .await
}

/// Waits until exactly this many messages are done and their outputs are sent.
pub async fn until_done(queue: &Queue, count: u64) -> Outcome<QueuePartition> {
    let what = format!("{count} messages of {} are done", queue.name());
    until(queue, &what, |it| ended(it, "done") == count && it.outbox_bytes == 0).await
}

/// Returns the number of messages that have ended for a reason.
pub(super) fn ended(partition: &QueuePartition, reason: &str) -> u64 {
    partition.ended.iter().find(|ended| ended.reason == reason).map_or(0, |ended| ended.count)
}

/// Returns the node that leads the first partition of a topic.
pub(super) async fn leader(cluster: &Cluster, topic: &str) -> Outcome<u64> {
    Ok(cluster.leader(topic, PartitionId::ZERO).await?.0)
}

/// Kills a node, restarts it when another one leads the topic, and waits until it is in sync.
pub(super) async fn fail_over(cluster: &mut Cluster, topic: &str, node: u64) -> Outcome {
    cluster.node(node).kill().await?;
    leader(cluster, topic).await?;
    cluster.node(node).start()?;
    cluster.wait_ready().await?;
    cluster.wait_in_sync(topic, 3).await
}

/// Returns the anonymous memory of each node in bytes.
pub(super) fn memory(cluster: &Cluster) -> Outcome<Vec<u64>> {
    cluster.nodes.iter().map(Node::anonymous_bytes).collect()
}

/// Returns the growth of each node's [`memory`] in bytes, divided by `count`.
pub(super) fn memory_each(cluster: &Cluster, before: &[u64], count: u64) -> Outcome<Vec<u64>> {
    let pairs = memory(cluster)?.into_iter().zip(before);
    Ok(pairs.map(|(now, before)| now.saturating_sub(*before) / count.max(1)).collect())
}

/// Returns the CPU time that all nodes have used, in milliseconds.
pub(super) fn cpu_ms(cluster: &Cluster) -> Outcome<u64> {
    let total: Duration = cluster.nodes.iter().map(Node::cpu_time).sum::<Outcome<_>>()?;
    Ok(total.as_millis().try_into()?)
}
