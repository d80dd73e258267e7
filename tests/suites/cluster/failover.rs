//! Tests crashes under load: of leaders and of all nodes at the same time. Also tests clean
//! shutdowns.

use std::time::Duration;

use duramen_client::{
    Client, ConsumerOptions, NewTopic, PartitionId, ProducerOptions, ProducerRecord, Start,
};
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, say, size};

use super::{check_histories, cluster_with, verify_all};

const TOPIC: &str = "rings";
const PARTITIONS: u32 = 3;

/// Number of records per partition that must be acknowledged before and between the crashes.
const CALM: usize = 30;

async fn cluster_under_load() -> Outcome<(Cluster, Client, Load)> {
    let (cluster, client) = cluster_with(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let options = LoadOptions { partitions: PARTITIONS, ..LoadOptions::default() };
    let load = Load::start(&client, TOPIC, options);
    load.wait_acknowledged(PARTITIONS, CALM).await?;
    Ok((cluster, client, load))
}

/// Kills the leader of a partition, waits for the next one, and restarts the killed node.
async fn round(cluster: &mut Cluster, load: &Load, number: u64) -> Outcome<Duration> {
    let partition = u32::try_from(number % u64::from(PARTITIONS))?;
    let (leader, epoch) = cluster.leader(TOPIC, PartitionId::new(partition)).await?;
    cluster.node(leader).kill().await?;
    let gap = load.wait_failover(partition, epoch).await?;
    // All partitions must continue with the other nodes, including those that it led.
    load.wait_acknowledged(PARTITIONS, CALM).await?;
    cluster.node(leader).start()?;
    cluster.node(leader).wait_ready().await?;
    cluster.wait_in_sync(TOPIC, 3).await?;
    Ok(gap)
}

/// Pauses the leader of a partition until another one is elected, then resumes it.
async fn frozen_round(cluster: &mut Cluster, load: &Load, number: u64) -> Outcome<Duration> {
    let partition = u32::try_from(number % u64::from(PARTITIONS))?;
    let (leader, epoch) = cluster.leader(TOPIC, PartitionId::new(partition)).await?;
    cluster.node(leader).freeze()?;
    let gap = load.wait_failover(partition, epoch).await?;
    // The resumed node still considers itself the leader, but has no followers any more.
    cluster.node(leader).thaw()?;
    load.wait_acknowledged(PARTITIONS, CALM).await?;
    cluster.wait_in_sync(TOPIC, 3).await?;
    Ok(gap)
}

fn say_figures(what: &str, mut gaps: Vec<Duration>) {
    gaps.sort_unstable();
    let worst = gaps.last().copied().unwrap_or_default();
    let median = gaps.get(gaps.len() / 2).copied().unwrap_or_default();
    let (rounds, median, worst) = (gaps.len(), median.as_millis(), worst.as_millis());
    let best = gaps.first().copied().unwrap_or_default().as_millis();
    say(format_args!("{what}: {rounds} rounds, {best} ms, median {median} ms, worst {worst} ms"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_repeated_leader_crashes() {
    let (mut cluster, client, load) = cluster_under_load().await.unwrap();
    let mut gaps = Vec::new();
    for number in 0..size("DURAMEN_ROUNDS", 3) {
        gaps.push(round(&mut cluster, &load, number).await.unwrap());
    }
    let history = load.finish().await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    say_figures("failover after kill -9 of a leader", gaps);
    say(format_args!("{counts:?}"));
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_leader_overwrites_nothing() {
    let (mut cluster, client, load) = cluster_under_load().await.unwrap();
    let mut gaps = Vec::new();
    for number in 0..size("DURAMEN_FREEZES", 1) {
        gaps.push(frozen_round(&mut cluster, &load, number).await.unwrap());
    }
    let history = load.finish().await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    say_figures("failover after SIGSTOP of a leader", gaps);
    say(format_args!("{counts:?}"));
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_a_crash_of_all_nodes() {
    let (mut cluster, client, load) = cluster_under_load().await.unwrap();
    for _ in 0..size("DURAMEN_POWER_ROUNDS", 1) {
        cluster.kill_all().await.unwrap();
        cluster.start_all().unwrap();
        cluster.wait_ready().await.unwrap();
        // Every partition must become available again without help.
        load.wait_acknowledged(PARTITIONS, CALM).await.unwrap();
    }
    let history = load.finish().await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    say(format_args!("kill -9 of all nodes at once: {counts:?}"));

    cluster.terminate_all().await.unwrap();
    let verified = verify_all(&cluster).await.unwrap();
    assert_eq!(
        verified.findings.len(),
        3 * (1 + 3),
        "each node has the metadata and three partitions"
    );
    check_histories(&verified);
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_closes_open_client_streams_when_it_shuts_down() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    producer.send(ProducerRecord::new("first")).await.unwrap().await.unwrap();
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = client.consumer(TOPIC, options).await.unwrap();
    consumer.next().await.unwrap().unwrap();
    // Both streams are idle now, and the clients keep them open.
    let (leader, _) = cluster.leader(TOPIC, PartitionId::new(0)).await.unwrap();
    cluster.node(leader).terminate().await.unwrap();
    let log = cluster.node(leader).log().unwrap();
    assert!(!log.contains("clients kept their streams open"), "{log}");
    // The clients continue with the next leader.
    producer.send(ProducerRecord::new("second")).await.unwrap().await.unwrap();
    let read = consumer.next().await.unwrap().unwrap();
    assert_eq!(read.value.as_deref(), Some(b"second".as_slice()));
    cluster.passed();
}
