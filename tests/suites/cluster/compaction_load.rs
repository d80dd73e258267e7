//! Compacts a filled partition while a producer writes, and prints throughput, memory and latency.
//!
//! `DURAMEN_COMPACTION_MB` sets the size in megabytes, and `DURAMEN_COMPACTION_KEYS` the number of
//! keys. A measurement needs an optimized `DURAMEN_PROGRAM`, and four times the size on the disk.

use std::collections::VecDeque;
use std::time::Duration;

use duramen_broker::metrics::{COMPACTED_OFFSET, COMPACTION_READ_BYTES};
use duramen_client::{
    Client, ConsumerOptions, NewTopic, Producer, ProducerOptions, ProducerRecord, Start,
};
use duramen_env::{Random as _, SeededRandom};
use duramen_tests::processes::{Cluster, Outcome, say, size};
use tokio::time::{Instant, sleep};

use super::cluster_with;
use super::compaction::wait_equal;

const TOPIC: &str = "rings";
const VALUE_BYTES: usize = 1_000;

/// Writes records with random keys and values. Returns the last offset of each key.
async fn fill(producer: &Producer, records: u64, keys: u64) -> Outcome<Vec<Option<u64>>> {
    let (random, mut deliveries) = (SeededRandom::new(1), VecDeque::new());
    let mut last = vec![None; usize::try_from(keys)?];
    for offset in 0..records {
        let (key, mut value) = (random.below(keys), vec![0; VALUE_BYTES]);
        random.fill(&mut value);
        last[usize::try_from(key)?] = Some(offset);
        deliveries.push_back(producer.send(ProducerRecord::new(value).key(key.to_string())).await?);
        if deliveries.len() > 20_000
            && let Some(delivery) = deliveries.pop_front()
        {
            delivery.await?;
        }
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(last)
}

/// Writes 100 single records, and returns their latencies.
async fn probe(producer: &Producer) -> Outcome<Vec<Duration>> {
    let mut latencies = Vec::new();
    for _ in 0..100 {
        let started = Instant::now();
        producer.send_now(ProducerRecord::new("").key("probe")).await?;
        latencies.push(started.elapsed());
        sleep(Duration::from_millis(5)).await;
    }
    Ok(latencies)
}

fn p99(mut latencies: Vec<Duration>) -> Duration {
    latencies.sort_unstable();
    latencies[(latencies.len() - 1) * 99 / 100]
}

/// Whether every replica is compacted up to an offset.
async fn is_compacted(cluster: &Cluster, end: u64) -> Outcome<bool> {
    for node in &cluster.nodes {
        let metrics = node.metrics().await?;
        let line = metrics.lines().find(|line| line.starts_with(COMPACTED_OFFSET));
        if line.and_then(|line| line.rsplit(' ').next()?.parse().ok()) < Some(end) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Checks that the records before `end` are exactly the last ones of their keys. Returns their number.
async fn check_last(client: &Client, last: &[Option<u64>], end: u64) -> Outcome<usize> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let (mut consumer, mut count) = (client.consumer(TOPIC, options).await?, 0);
    while let Some(record) = consumer.next().await.transpose()?.filter(|it| it.offset.get() < end) {
        let key: usize = str::from_utf8(record.key.as_deref().unwrap_or_default())?.parse()?;
        assert_eq!(last[key], Some(record.offset.get()));
        count += 1;
    }
    assert_eq!(count, last.iter().flatten().count());
    Ok(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn filled_partition_is_compacted_while_a_producer_writes() {
    let megabytes = size("DURAMEN_COMPACTION_MB", 8);
    let records = megabytes * 1_000_000 / VALUE_BYTES as u64;
    let keys = size("DURAMEN_COMPACTION_KEYS", records / 2);
    let segment_bytes = (megabytes << 17).clamp(2 << 20, 256 << 20).to_string();
    let topic = NewTopic::new(TOPIC).config("segment.bytes", segment_bytes);
    let (cluster, client) = cluster_with(topic).await.unwrap();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    let last = fill(&producer, records, keys).await.unwrap();
    let mut before = Vec::new();
    for _ in 0..(megabytes / 100).clamp(1, 20) {
        before.extend(probe(&producer).await.unwrap());
    }

    let settings = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1")];
    let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
    client.admin().alter_topic(TOPIC, settings.into(), Vec::new()).await.unwrap();
    let (started, mut during, mut memory) = (Instant::now(), Vec::new(), 0);
    while !is_compacted(&cluster, records).await.unwrap() {
        assert!(started.elapsed().as_secs() < 120 + megabytes, "the compaction does not end");
        during.extend(probe(&producer).await.unwrap());
        let nodes = cluster.nodes.iter().map(|node| node.anonymous_bytes().unwrap());
        memory = nodes.fold(memory, u64::max);
    }
    let took = started.elapsed();
    let read = cluster.nodes[0].metric(COMPACTION_READ_BYTES).await.unwrap().unwrap_or(0.0) / 1e6;
    let kept = check_last(&client, &last, records).await.unwrap();
    say(format_args!(
        "{megabytes} MB, {kept} of {records} records kept, in {took:.1?}; a node read {read:.0} MB \
         and had at most {} MiB; p99 of produce {:.1?} before, {:.1?} during",
        memory >> 20,
        p99(before),
        p99(during),
    ));
    let end = producer.send_now(ProducerRecord::new("").key("probe")).await.unwrap().offset;
    while !is_compacted(&cluster, end.next().get()).await.unwrap() {
        assert!(started.elapsed().as_secs() < 240 + 2 * megabytes, "the compaction does not end");
        sleep(Duration::from_millis(200)).await;
    }
    wait_equal(&cluster, kept + 1).await.unwrap();
    cluster.passed();
}
