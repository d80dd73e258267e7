//! Hostile and paused clients must not harm the node or other clients.

use std::time::Duration;

use bytes::Bytes;
use duramen_client::{
    Client, ConsumerOptions, NewTopic, PartitionId, ProducerOptions, ProducerRecord, Start,
};
use duramen_proto::v1;
use duramen_tests::hostile::{HostileOptions, PausedConsumer, hostile};
use duramen_tests::processes::{Cluster, Node, Outcome, free_addresses, say, size};
use tokio::task::JoinSet;

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_and_other_clients_do_not_notice_hostile_clients() {
    attack(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_and_other_clients_do_not_notice_hostile_clients_of_kafka() {
    attack(true).await;
}

async fn attack(kafka: bool) {
    let time = Duration::from_secs(size("DURAMEN_HOSTILE_SECONDS", 5));
    let seed = size("DURAMEN_FROM", 1);
    let (idle, slow) = if kafka { (100, 6) } else { (0, 0) };
    let options =
        HostileOptions { time, seed, clients: 4, nodes: 1, only: String::new(), kafka, idle, slow };
    let (figures, findings) = hostile(&program(), options).await.unwrap();
    say(figures.to_line());
    let found: Vec<_> = findings.iter().map(|finding| &finding.what).collect();
    assert!(found.is_empty(), "{found:?}");
}

const PARTITIONS: u32 = 12;

/// Number of consumers that read nothing.
const PAUSED: usize = 50;

/// Records of 64 KiB in each partition. This is more than any stream may use.
const RECORDS: u32 = 100;

/// The maximum memory for clients: their limit, and their connections and streams.
const MEMORY_MAX: u64 = 192 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn paused_consumers_use_bounded_memory_and_do_not_stop_others() {
    let cluster = Cluster::start(&program(), 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("paused").partitions(PARTITIONS)).await.unwrap();
    let producer = client.producer("paused", ProducerOptions::default()).await.unwrap();
    for number in 0..RECORDS * PARTITIONS {
        let value = vec![number.to_le_bytes()[0]; 64 << 10];
        let partition = PartitionId::new(number % PARTITIONS);
        drop(producer.send(ProducerRecord::new(value).partition(partition)).await.unwrap());
    }
    producer.flush().await;
    let node = &cluster.nodes[0];
    let before = node.anonymous_bytes().unwrap();
    let mut paused = Vec::new();
    for _ in 0..PAUSED {
        let address = &node.addresses.client;
        paused.push(PausedConsumer::open(address, "paused", PARTITIONS).await.unwrap());
    }
    // The second reader starts when the paused consumers hold as much as they can.
    let mut most = 0;
    for _ in 0..2 {
        let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
        let mut consumer = client.consumer("paused", options).await.unwrap();
        let mut records = 0;
        while let Some(record) = consumer.next().await {
            record.unwrap();
            records += 1;
            most = most.max(node.anonymous_bytes().unwrap());
        }
        assert_eq!(records, RECORDS * PARTITIONS);
    }
    let grown = most.saturating_sub(before);
    let closed = paused.iter().filter(|consumer| consumer.is_closed()).count();
    say(format_args!("{PAUSED} paused consumers use {} MiB, {closed} closed", grown >> 20));
    assert!(grown < MEMORY_MAX, "{grown} bytes");
    cluster.passed();
}

/// Number of clients whose requests wait.
const WAITING: usize = 40;

/// The size of a waiting request.
const WAITING_BYTES: usize = 8 << 20;

/// Produces a batch that has to wait for metadata that never comes.
async fn produce_later(address: String) -> Outcome<bool> {
    let payload = v1::produce_request::Payload::Batches(Bytes::from(vec![0; WAITING_BYTES]));
    let request = v1::ProduceRequest {
        topic: "waiting".to_owned(),
        payload: Some(payload),
        metadata_index: u64::MAX,
        ..v1::ProduceRequest::default()
    };
    let mut log = duramen_tests::processes::Wire::new(&address).log;
    Ok(log.produce(request).await.is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn waiting_requests_use_bounded_memory() {
    let cluster = Cluster::start(&program(), 1).await.unwrap();
    let node = &cluster.nodes[0];
    let before = node.anonymous_bytes().unwrap();
    let mut waiting = JoinSet::new();
    for _ in 0..WAITING {
        waiting.spawn(produce_later(node.addresses.client.clone()));
    }
    let (mut most, mut ended) = (0, 0);
    while ended < WAITING {
        tokio::select! {
            Some(accepted) = waiting.join_next() => {
                assert!(!accepted.unwrap().unwrap());
                ended += 1;
            }
            () = tokio::time::sleep(Duration::from_millis(10)) => {}
        }
        most = most.max(node.anonymous_bytes().unwrap());
    }
    let grown = most.saturating_sub(before);
    say(format_args!("{WAITING} requests of {WAITING_BYTES} bytes use {} MiB", grown >> 20));
    assert!(grown < MEMORY_MAX, "{grown} bytes");
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_requests_are_rejected() {
    let cluster = Cluster::start(&program(), 1).await.unwrap();
    let mut wire = cluster.nodes[0].wire();
    let fetch = |bytes| v1::FetchRequest { topic: "x".repeat(bytes), ..Default::default() };
    // A fetch without a position is invalid, but is read.
    let read = wire.log.fetch(fetch(4 << 9)).await.unwrap_err();
    assert_eq!(read.code(), tonic::Code::InvalidArgument, "{read}");
    let oversized = wire.log.fetch(fetch(4 << 10)).await.unwrap_err();
    assert_eq!(oversized.code(), tonic::Code::OutOfRange, "{oversized}");
    let request = v1::DescribeTopicRequest { name: "x".repeat(1 << 20), metadata_index: 0 };
    let oversized = wire.admin.describe_topic(request).await.unwrap_err();
    assert_eq!(oversized.code(), tonic::Code::OutOfRange, "{oversized}");
    let partitions = vec![v1::PartitionPosition::default(); 10_001];
    let request = v1::ListOffsetsRequest { partitions, ..Default::default() };
    let oversized = wire.log.list_offsets(request).await.unwrap_err();
    assert!(oversized.message().contains("at most 10000"), "{oversized}");
    cluster.passed();
}

/// The hard limit of open files: enough for 64 replicas.
const FILES_MAX: usize = 512;

/// Starts a node with a limit of open files. The soft limit is too low for any replica.
async fn start_with_few_files(files_max: usize) -> Outcome<Cluster> {
    let addresses = free_addresses(1)?;
    let dir = tempfile::Builder::new().prefix("duramen-files-").tempdir()?;
    let mut node = Node::new(&program(), dir.path(), 1, &addresses);
    let limited = format!("ulimit -S -n 128; ulimit -H -n {files_max}; exec \"$0\" \"$@\"");
    node.set_launcher(vec!["sh".to_owned(), "-c".to_owned(), limited]);
    Cluster::of(&program(), dir, vec![node]).await
}

async fn produce_everywhere(client: &Client, topic: &str, partitions: u32) -> Outcome {
    let producer = client.producer(topic, ProducerOptions::default()).await?;
    for partition in (0..partitions).map(PartitionId::new) {
        producer.send(ProducerRecord::new("record").partition(partition)).await?.await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_rejects_topics_and_connections_that_need_too_many_files() {
    let mut cluster = start_with_few_files(FILES_MAX).await.unwrap();
    let client = cluster.client().await.unwrap();
    let error = client.admin().create_topic(NewTopic::new("wide").partitions(65)).await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("ulimit -n"), "{error}");
    // The soft limit alone would not suffice for this topic.
    client.admin().create_topic(NewTopic::new("fits").partitions(40)).await.unwrap();
    produce_everywhere(&client, "fits", 40).await.unwrap();
    let address = cluster.nodes[0].addresses.client.clone();
    let mut idle = Vec::new();
    for _ in 0..FILES_MAX {
        idle.push(tokio::net::TcpStream::connect(&address).await.unwrap());
    }
    // File descriptors remain for new segments and votes.
    produce_everywhere(&client, "fits", 40).await.unwrap();
    let open = format!("/proc/{}/fd", cluster.nodes[0].pid().unwrap());
    let open = std::fs::read_dir(open).unwrap().count();
    say(format_args!("{open} of {FILES_MAX} files are open"));
    assert!(open < FILES_MAX - 64, "{open} files are open");
    assert!(cluster.nodes[0].has_died().unwrap().is_none());
    drop(idle);
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn node_serves_more_partitions_than_it_may_open_files() {
    let mut cluster = start_with_few_files(768).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("wide").partitions(800)).await.unwrap();
    produce_everywhere(&client, "wide", 800).await.unwrap();
    // A stop moves all records from the journal to their segments.
    cluster.terminate_all().await.unwrap();
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = client.consumer("wide", options).await.unwrap();
    let mut read = std::collections::BTreeSet::new();
    while read.len() < 800 {
        assert!(read.insert(consumer.next().await.unwrap().unwrap().partition));
    }
    cluster.passed();
}
