//! Tests the Kafka listener with the messages of another implementation. `cargo xtask compat` tests
//! it with real clients.

mod external;
mod groups;
mod records;
mod replay;
mod share;
mod transactions;

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef, split_batches};
use duramen_tests::kafka::KafkaWire;
use duramen_tests::processes::{Cluster, Node, Outcome, eventually, free_addresses};
use duramen_types::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Request, StrBytes};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::program;

const TOPIC: &str = "elms";

/// Starts a node with a Kafka listener, and creates a topic with one partition.
async fn node() -> (Cluster, Wire) {
    let (cluster, mut wire) = nodes(1).await;
    wire.create(TOPIC, 1).await;
    (cluster, wire)
}

/// Starts nodes with Kafka listeners, and connects to the first one.
async fn nodes(count: u16) -> (Cluster, Wire) {
    let mut addresses = free_addresses(2 * count).unwrap();
    let kafka = addresses.split_off(count.into());
    let dir = tempfile::tempdir().unwrap();
    let nodes = (1..).zip(&kafka).map(|(id, kafka)| {
        let mut node = Node::new(&program(), dir.path(), id, &addresses);
        node.set_option("--kafka-listen", &kafka.client);
        node.set_option("--group-initial-delay-ms", "0");
        node
    });
    let nodes = nodes.collect();
    let cluster = Cluster::of(&program(), dir, nodes).await.unwrap();
    (cluster, Wire::connect(&kafka[0].client).await.unwrap())
}

/// Converts a text to one of the string types of messages.
fn text<T: From<StrBytes>>(text: &'static str) -> T {
    StrBytes::from_static_str(text).into()
}

/// A connection.
struct Wire {
    address: String,
    link: KafkaWire<TcpStream>,
}

impl Wire {
    async fn connect(address: &str) -> Outcome<Self> {
        let link = KafkaWire::new(TcpStream::connect(address).await?);
        Ok(Self { address: address.to_owned(), link })
    }

    /// Opens another connection to the same node.
    async fn again(&self) -> Self {
        Self::connect(&self.address).await.unwrap()
    }

    async fn call<R: Request>(&mut self, request: R, version: i16) -> Outcome<R::Response> {
        Ok(self.link.call(&request, version).await?)
    }

    async fn create(&mut self, topic: &'static str, partitions: i32) {
        let topic = CreatableTopic::default()
            .with_name(text(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(-1);
        let created = self.call(CreateTopicsRequest::default().with_topics(vec![topic]), 7).await;
        assert_eq!(created.unwrap().topics[0].error_code, 0);
    }

    async fn fetch(&mut self, offset: i64, wait_ms: i32) -> PartitionData {
        let request = fetch([0], offset).with_max_wait_ms(wait_ms);
        let mut fetched = self.call(request, 12).await.unwrap();
        fetched.responses.remove(0).partitions.remove(0)
    }

    /// Whether the node has closed the connection.
    async fn is_closed(&mut self) -> bool {
        matches!(self.link.stream.read(&mut [0]).await, Ok(0) | Err(_))
    }
}

/// Creates a batch. `producer` contains the producer id and the sequence number of the first
/// record.
fn batch(records: usize, producer: Option<(u64, u32)>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in 0..records {
        let timestamp = Timestamp::from_millis(7);
        let record = RecordRef { key: None, value: Some(b"elm"), timestamp };
        builder.append(record, std::iter::empty()).unwrap();
    }
    let stamp = producer.map(|(id, sequence)| ProducerStamp {
        id: ProducerId::new(id),
        epoch: ProducerEpoch::new(0),
        base_sequence: Sequence::new(sequence),
    });
    builder.finish(stamp).unwrap()
}

fn produce(records: Bytes, acks: i16) -> ProduceRequest {
    let partition = PartitionProduceData::default().with_records(Some(records));
    let topic =
        TopicProduceData::default().with_name(text(TOPIC)).with_partition_data(vec![partition]);
    let request = ProduceRequest::default().with_acks(acks).with_timeout_ms(10_000);
    request.with_topic_data(vec![topic])
}

fn fetch(partitions: impl IntoIterator<Item = i32>, offset: i64) -> FetchRequest {
    let from =
        FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let partitions = partitions.into_iter().map(|it| from.clone().with_partition(it)).collect();
    let topic = FetchTopic::default().with_topic(text(TOPIC)).with_partitions(partitions);
    FetchRequest::default().with_min_bytes(1).with_topics(vec![topic])
}

fn stored(mut answer: ProduceResponse) -> PartitionProduceResponse {
    answer.responses.remove(0).partition_responses.remove(0)
}

#[tokio::test]
async fn fixture_starts_a_cluster_and_ends_it() {
    let cluster = duramen_fixture::Cluster::start_program(program(), 1).unwrap();
    let mut wire = Wire::connect(&cluster.kafka()).await.unwrap();
    let found = wire.call(MetadataRequest::default(), 12).await.unwrap();
    assert_eq!(found.brokers.len(), 1);
    assert!(!cluster.servers().is_empty());
    drop(cluster);
    assert!(wire.is_closed().await);
}

#[tokio::test]
async fn produce_requests_are_stored_in_order_and_repeated_ones_once() {
    let (cluster, mut wire) = node().await;
    let id = wire
        .call(InitProducerIdRequest::default().with_transactional_id(None), 4)
        .await
        .unwrap()
        .producer_id
        .0;
    let id = u64::try_from(id).unwrap();
    let mut sent = Vec::new();
    for sequence in [0, 10, 20] {
        let request = produce(batch(10, Some((id, sequence))), -1);
        sent.push(wire.link.send(&request, 9).await.unwrap());
    }
    for (sent, offset) in sent.into_iter().zip([0, 10, 20]) {
        let answer = stored(wire.link.receive::<ProduceRequest>(sent, 9).await.unwrap());
        assert_eq!((answer.error_code, answer.base_offset), (0, offset));
    }
    let repeated = stored(wire.call(produce(batch(10, Some((id, 10))), -1), 9).await.unwrap());
    assert_eq!((repeated.error_code, repeated.base_offset), (0, 10));
    let gap = stored(wire.call(produce(batch(1, Some((id, 99))), -1), 9).await.unwrap());
    assert_eq!(gap.error_code, 45, "OUT_OF_ORDER_SEQUENCE_NUMBER");
    cluster.passed();
}

#[tokio::test]
async fn acknowledgement_levels_store_the_same_way() {
    let (cluster, mut wire) = node().await;
    // There is no response, so the next response belongs to the next request.
    wire.link.send(&produce(batch(3, None), 0), 9).await.unwrap();
    let answer = stored(wire.call(produce(batch(3, None), 1), 9).await.unwrap());
    assert_eq!((answer.error_code, answer.base_offset), (0, 3));
    let refused = stored(wire.call(produce(batch(3, None), 7), 9).await.unwrap());
    assert_eq!(refused.error_code, 21, "INVALID_REQUIRED_ACKS");
    let mut damaged = BytesMut::from(&batch(3, None)[..]);
    damaged[70] ^= 1;
    let refused = stored(wire.call(produce(damaged.clone().freeze(), 1), 9).await.unwrap());
    assert_eq!(refused.error_code, 2, "CORRUPT_MESSAGE");
    // A client that expects no response is disconnected instead.
    wire.link.send(&produce(damaged.freeze(), 0), 9).await.unwrap();
    assert!(wire.is_closed().await);
    cluster.passed();
}

#[tokio::test]
async fn fetch_waits_for_records_and_returns_whole_batches() {
    let (cluster, mut wire) = node().await;
    assert!(wire.fetch(0, 0).await.records.unwrap_or_default().is_empty());
    let mut producer = wire.again().await;
    let started = tokio::time::Instant::now();
    let fetched = async { wire.fetch(0, 30_000).await };
    let produced = async { producer.call(produce(batch(10, None), -1), 9).await.unwrap() };
    let (fetched, _) = tokio::join!(fetched, produced);
    assert!(started.elapsed() < Duration::from_secs(20), "the wait ends with the first record");
    assert_eq!(fetched.high_watermark, 10);
    for offset in [0, 5, 9] {
        let fetched = wire.fetch(offset, 0).await;
        let batches: Vec<_> = split_batches(fetched.records.unwrap()).collect();
        let [Ok(batch)] = &batches[..] else { panic!("{batches:?}") };
        assert_eq!(batch.header().last_offset().get(), 9);
    }
    assert_eq!(wire.fetch(11, 0).await.error_code, 1, "OFFSET_OUT_OF_RANGE");
    cluster.passed();
}

#[tokio::test]
async fn deleted_records_cannot_be_read_any_more() {
    let (cluster, mut wire) = node().await;
    wire.call(produce(batch(10, None), -1), 9).await.unwrap();
    let mut delete = async |offset| {
        let partition = DeleteRecordsPartition::default().with_offset(offset);
        let topic =
            DeleteRecordsTopic::default().with_name(text(TOPIC)).with_partitions(vec![partition]);
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
        let mut answer = wire.call(request, 2).await.unwrap();
        let answer = answer.topics.remove(0).partitions.remove(0);
        (answer.error_code, answer.low_watermark)
    };
    assert_eq!(delete(11).await, (1, -1), "OFFSET_OUT_OF_RANGE");
    assert_eq!(delete(4).await, (0, 4));
    assert_eq!(delete(2).await, (0, 4), "what is deleted stays deleted");
    assert_eq!(wire.fetch(3, 0).await.error_code, 1, "OFFSET_OUT_OF_RANGE");
    assert_eq!(wire.fetch(4, 0).await.log_start_offset, 4);
    cluster.passed();
}

#[tokio::test]
async fn versions_are_negotiated_and_other_frames_end_the_connection() {
    let (cluster, mut wire) = node().await;
    // The response to an unknown version has the oldest version, and lists the supported ones.
    let mut frame = BytesMut::new();
    frame.put_i16(18);
    frame.put_i16(99);
    frame.put_i32(5);
    // There is no client id.
    frame.put_i16(-1);
    wire.link.stream.write_i32(10).await.unwrap();
    wire.link.stream.write_all(&frame).await.unwrap();
    let mut answer = wire.link.frame().await.unwrap();
    assert_eq!(answer.get_i32(), 5);
    let answer = ApiVersionsResponse::decode(&mut answer, 0).unwrap();
    assert_eq!(answer.error_code, 35, "UNSUPPORTED_VERSION");
    assert!(answer.api_keys.iter().any(|api| api.api_key == 0));
    let hostile: [&[u8]; 5] = [
        // 2 GB, a negative length, an unknown API, an unknown version, and a request that ends
        // early.
        &[0x7f, 0xff, 0xff, 0xff, 0, 3],
        &[0xff, 0xff, 0xff, 0xff, 0, 3],
        &[0, 0, 0, 10, 0x70, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff],
        &[0, 0, 0, 10, 0, 3, 0, 99, 0, 0, 0, 1, 0xff, 0xff],
        &[0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff],
    ];
    for frame in hostile {
        let mut other = wire.again().await;
        other.link.stream.write_all(frame).await.unwrap();
        assert!(other.is_closed().await, "{frame:?}");
    }
    wire.call(MetadataRequest::default(), 12).await.unwrap();
    cluster.passed();
}

/// Without an epoch, librdkafka fetches with epoch 0, and is fenced until it asks another node.
#[tokio::test]
async fn node_without_a_replica_knows_the_leader_epoch() {
    let (cluster, mut wire) = nodes(2).await;
    let topic = CreatableTopic::default().with_name(text(TOPIC));
    let topic = topic.with_num_partitions(2).with_replication_factor(1);
    wire.call(CreateTopicsRequest::default().with_topics(vec![topic]), 7).await.unwrap();
    let found = eventually("both partitions have leaders", async || {
        let all = MetadataRequest::default().with_topics(None);
        let found = Wire::connect(&wire.address).await?.call(all, 12).await?;
        let partitions = found.topics.iter().flat_map(|topic| &topic.partitions);
        let mut leaders: Vec<_> = partitions.map(|it| (it.leader_id.0, it.leader_epoch)).collect();
        leaders.sort_unstable();
        if let [(1, _), (2, _)] = leaders[..] {
            Ok(leaders)
        } else {
            Err(format!("{found:?}").into())
        }
    });
    assert_eq!(found.await.unwrap(), [(1, 1), (2, 1)]);
    cluster.passed();
}

#[tokio::test]
#[ignore = "long"]
async fn unreachable_node_is_listed_for_nine_seconds() {
    async fn wait_until_two_are_listed(address: &str) {
        let two = eventually("two nodes are listed", async || {
            let found = Wire::connect(address).await?.call(MetadataRequest::default(), 12).await?;
            if found.brokers.len() == 2 { Ok(()) } else { Err(format!("{found:?}").into()) }
        });
        two.await.unwrap();
    }
    let (mut cluster, wire) = nodes(3).await;
    let killed = tokio::time::Instant::now();
    cluster.node(3).kill().await.unwrap();
    wait_until_two_are_listed(&wire.address).await;
    assert!(killed.elapsed() >= Duration::from_secs(9));

    // A node that has just started does not know yet which of the others it will reach.
    cluster.node(1).kill().await.unwrap();
    let started = tokio::time::Instant::now();
    cluster.node(1).start().unwrap();
    cluster.node(1).wait_ready().await.unwrap();
    wait_until_two_are_listed(&wire.address).await;
    assert!(started.elapsed() >= Duration::from_secs(9));
    cluster.passed();
}

#[tokio::test]
async fn topic_that_is_being_created_is_described_with_its_leaders() {
    let (cluster, mut wire) = nodes(1).await;
    let mut other = Wire::connect(&wire.address).await.unwrap();
    let first_description = async {
        loop {
            let asked = tokio::time::Instant::now();
            let all = other.call(MetadataRequest::default().with_topics(None), 9).await.unwrap();
            if let Some(topic) = all.topics.into_iter().next() {
                return (topic, asked.elapsed());
            }
        }
    };
    let ((), (topic, waited)) = tokio::join!(wire.create(TOPIC, 4), first_description);
    let has_leaders = topic.partitions.iter().all(|partition| partition.error_code == 0);
    assert!(has_leaders || waited >= duramen_broker::limits::FIRST_LEADER_WAIT, "{topic:?}");
    cluster.passed();
}
