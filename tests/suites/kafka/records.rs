//! Unusual produce and fetch requests.

use std::time::Duration;

use duramen_env::Env;
use duramen_net::Channel;
use duramen_proto::v1::DescribeNodeRequest;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use duramen_record::fuzz::seal_batches;
use duramen_record::{BatchBuilder, Compression, RecordRef};
use duramen_types::Timestamp;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};

use super::{TOPIC, batch, fetch, node, produce, stored, text};

/// The Go client sarama sends such batches.
#[tokio::test]
async fn batch_without_a_max_timestamp_is_stored_and_found_by_time() {
    let (cluster, mut wire) = node().await;
    for (first, codec) in (0..).step_by(2).zip(Compression::ALL) {
        let mut builder = BatchBuilder::new(codec);
        for offset in [first, first + 1] {
            let timestamp = Timestamp::from_millis(100 + offset);
            builder
                .append(RecordRef { timestamp, ..RecordRef::default() }, [].into_iter())
                .unwrap();
        }
        let mut bytes = builder.finish(None).unwrap().to_vec();
        bytes[35..43].fill(0xff);
        seal_batches(&mut bytes);
        assert_eq!(stored(wire.call(produce(bytes.into(), -1), 9).await.unwrap()).error_code, 0);
        let second = ListOffsetsPartition::default().with_timestamp(101 + first);
        let topic =
            ListOffsetsTopic::default().with_name(text(TOPIC)).with_partitions(vec![second]);
        let found = wire.call(ListOffsetsRequest::default().with_topics(vec![topic]), 7).await;
        assert_eq!(found.unwrap().topics[0].partitions[0].offset, first + 1, "{codec}");
    }
    cluster.passed();
}

#[tokio::test]
async fn only_an_incremental_fetch_needs_a_session() {
    let (cluster, mut wire) = node().await;
    let cases = [(-1, -1, 0, false), (0, 0, 0, true), (7, 0, 0, true), (-7, 1, 70, false)];
    for (id, epoch, code, has_session) in cases {
        let request = fetch([0], 0).with_session_id(id).with_session_epoch(epoch);
        let answer = wire.call(request, 12).await.unwrap();
        let found = (answer.error_code, answer.session_id != 0);
        assert_eq!(found, (code, has_session), "{id}, epoch {epoch}");
    }
    cluster.passed();
}

#[tokio::test]
async fn fetch_in_a_session_lists_only_the_partitions_with_news() {
    let (cluster, mut wire) = super::nodes(1).await;
    wire.create(TOPIC, 20).await;
    let first = wire.call(fetch(0..20, 0).with_session_epoch(0), 12).await.unwrap();
    assert_eq!(first.responses[0].partitions.len(), 20);
    let next = |request: FetchRequest, epoch| {
        request.with_session_id(first.session_id).with_session_epoch(epoch)
    };
    assert_eq!(wire.call(next(fetch([], 0), 1), 12).await.unwrap().responses, []);
    assert_eq!(stored(wire.call(produce(batch(2, None), -1), 9).await.unwrap()).error_code, 0);
    let news = wire.call(next(fetch([], 0), 2), 12).await.unwrap();
    let [partition] = &news.responses[0].partitions[..] else { panic!("{news:?}") };
    assert_eq!((partition.partition_index, partition.high_watermark), (0, 2));
    assert!(!partition.records.as_ref().unwrap().is_empty());
    assert_eq!(wire.call(next(fetch([0], 2), 3), 12).await.unwrap().responses, []);
    assert_eq!(wire.call(next(fetch([], 0), 3), 12).await.unwrap().error_code, 71);
    let closing = next(fetch([], 0).with_max_wait_ms(i32::MAX), -1);
    let closed = tokio::time::timeout(Duration::from_secs(20), wire.call(closing, 12)).await;
    assert_eq!(closed.unwrap().unwrap().session_id, 0);
    cluster.passed();
}

#[tokio::test]
async fn waiting_fetch_of_a_session_returns_each_new_batch() {
    let (cluster, mut wire) = super::nodes(1).await;
    wire.create(TOPIC, 20).await;
    let mut producer = wire.again().await;
    let first = wire.call(fetch(0..20, 0).with_session_epoch(0), 12).await.unwrap();
    for epoch in 1..=20 {
        let offset = i64::from(epoch - 1);
        let next = fetch([0], offset).with_session_id(first.session_id).with_session_epoch(epoch);
        let waiting = wire.call(next.with_max_wait_ms(60_000), 12);
        let (news, _) = tokio::join!(waiting, producer.call(produce(batch(1, None), -1), 9));
        let news = news.unwrap();
        let [partition] = &news.responses[0].partitions[..] else { panic!("{news:?}") };
        assert_eq!((partition.partition_index, partition.high_watermark), (0, offset + 1));
        assert!(!partition.records.as_ref().unwrap().is_empty());
    }
    cluster.passed();
}

#[tokio::test]
async fn fetch_reads_each_partition_once_and_a_limited_number_of_them() {
    let (cluster, mut wire) = node().await;
    let mut repeated = fetch([0; 100], 0);
    repeated.topics.push(repeated.topics[0].clone());
    let answer = wire.call(repeated, 12).await.unwrap();
    assert_eq!(answer.responses.iter().flat_map(|topic| &topic.partitions).count(), 1);
    assert_eq!(wire.call(fetch(0..50_000, 0), 12).await.unwrap().error_code, 0);
    let refused = wire.call(fetch(0..50_001, 0), 12).await.unwrap();
    assert_eq!(refused.error_code, 42, "INVALID_REQUEST");
    cluster.passed();
}

#[tokio::test]
async fn fetch_that_needs_no_bytes_does_not_wait() {
    let (cluster, mut wire) = node().await;
    let request = fetch([0], 0).with_min_bytes(0).with_max_wait_ms(i32::MAX);
    let fetching =
        tokio::time::timeout(duramen_broker::limits::FETCH_WAIT_MAX / 2, wire.call(request, 12));
    assert_eq!(fetching.await.unwrap().unwrap().responses[0].partitions[0].error_code, 0);
    cluster.passed();
}

#[tokio::test]
async fn fetch_that_waits_for_more_bytes_reads_each_batch_at_most_twice() {
    const BATCHES: usize = 30;
    let (cluster, mut wire) = node().await;
    let mut producer = wire.again().await;
    let bytes = i32::try_from(BATCHES * batch(10, None).len()).unwrap();
    let request = fetch([0], 0).with_min_bytes(bytes).with_max_wait_ms(60_000);
    let (fetched, ()) = tokio::join!(wire.call(request, 12), async {
        for _ in 0..BATCHES {
            producer.call(produce(batch(10, None), -1), 9).await.unwrap();
        }
    });
    let records = fetched.unwrap().responses[0].partitions[0].records.clone().unwrap();
    assert_eq!(i32::try_from(records.len()), Ok(bytes));
    let read = cluster.nodes[0].metric("duramen_read_bytes_total").await.unwrap().unwrap();
    assert!(read <= f64::from(2 * bytes), "read {read} bytes to return {bytes}");
    cluster.passed();
}

#[tokio::test]
async fn fetched_bytes_appear_in_the_report_of_the_node() {
    let (cluster, mut wire) = node().await;
    wire.call(produce(batch(10, None), -1), 9).await.unwrap();
    wire.fetch(0, 10_000).await;
    let mut admin = AdminServiceClient::new(Channel::new(&Env::real(), &cluster.addresses()[0]));
    let report = admin.describe_node(DescribeNodeRequest::default()).await.unwrap().into_inner();
    let topic = report.topics.iter().find(|topic| topic.name == TOPIC).unwrap();
    assert_eq!(topic.partitions[0].read_bytes, batch(10, None).len() as u64);
    cluster.passed();
}

#[tokio::test]
async fn entry_above_the_limit_of_a_fetch_arrives_in_parts() {
    let (cluster, mut wire) = node().await;
    let one = batch(100, None);
    for _ in 0..2 {
        let answer = wire.call(produce(one.repeat(5).into(), -1), 9).await.unwrap();
        assert_eq!(stored(answer).error_code, 0);
    }
    // The rest of an entry is kept for the next fetch, which may come from any reader.
    let steps = [(0, 200), (200, 400), (0, 200), (250, 400), (400, 500), (200, 400), (500, 700)];
    for (offset, end) in steps {
        let mut request = fetch([0], offset);
        request.topics[0].partitions[0].partition_max_bytes = (2 * one.len()).try_into().unwrap();
        let mut answer = wire.call(request, 12).await.unwrap();
        let records = answer.responses.remove(0).partitions.remove(0).records.unwrap();
        let bases =
            duramen_record::split_batches(records).map(|it| it.unwrap().header().base_offset.get());
        let wanted = (offset / 100 * 100..end).step_by(100).map(i64::cast_unsigned);
        assert_eq!(bases.collect::<Vec<_>>(), wanted.collect::<Vec<_>>(), "from {offset}");
    }
    cluster.passed();
}
