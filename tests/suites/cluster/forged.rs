//! Tests batches with false headers or made-up producer ids. The node must reject them and keep
//! serving other clients.

use bytes::Bytes;
use duramen_client::ErrorCode;
use duramen_proto::v1;
use duramen_record::fuzz::seal_batches;
use duramen_record::{BatchBuilder, Compression, HEADER_BYTES, RecordRef};
use duramen_tests::processes::{Cluster, Outcome};
use tokio::task::JoinSet;

use crate::program;

const TOPIC: &str = "rings";

/// Number of simultaneous requests: enough for the sum of their record counts to exceed 2^32.
const REQUESTS: usize = 12;

fn batch(codec: Compression) -> Outcome<Vec<u8>> {
    let mut builder = BatchBuilder::new(codec);
    for _ in 0..100 {
        let record = RecordRef { value: Some(b"the same value"), ..RecordRef::default() };
        builder.append(record, [].into_iter())?;
    }
    Ok(builder.finish(None)?.to_vec())
}

fn request(batches: Vec<u8>) -> v1::ProduceRequest {
    v1::ProduceRequest {
        topic: TOPIC.to_owned(),
        timeout_ms: 5_000,
        payload: Some(v1::produce_request::Payload::Batches(Bytes::from(batches))),
        ..v1::ProduceRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_record_counts_and_unreadable_payloads_are_rejected() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let topic = duramen_client::NewTopic::new(TOPIC).replication_factor(1);
    client.admin().create_topic(topic).await.unwrap();
    let node = cluster.node(1);
    for codec in Compression::ALL {
        let mut forged = batch(codec).unwrap();
        let records = i32::MAX.cast_unsigned();
        forged[23..27].copy_from_slice(&(records - 1).to_be_bytes());
        forged[57..61].copy_from_slice(&records.to_be_bytes());
        seal_batches(&mut forged);
        let mut sending = JoinSet::new();
        for _ in 0..REQUESTS {
            let (mut wire, request) = (node.wire(), request(forged.clone()));
            sending.spawn(async move { wire.send(request).await.unwrap() });
        }
        for answer in sending.join_all().await {
            let refused = answer.expect_err("a forged count was acknowledged");
            assert_eq!(refused.code(), ErrorCode::RecordTooLarge, "{codec}: {}", refused.message);
        }
        let mut unreadable = batch(codec).unwrap();
        unreadable[HEADER_BYTES..].fill(0xa5);
        seal_batches(&mut unreadable);
        let refused = node.wire().send(request(unreadable)).await.unwrap();
        let refused = refused.expect_err("an unreadable batch was acknowledged");
        assert_eq!(refused.code(), ErrorCode::CorruptBatch, "{codec}: {}", refused.message);
    }
    // No forged batch was stored, and valid batches are still accepted.
    for (place, codec) in (0..).zip(Compression::ALL) {
        let answer = node.wire().send(request(batch(codec).unwrap())).await.unwrap();
        assert_eq!(answer.unwrap().base_offset, place * 100, "{codec}");
    }
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_ids_must_come_from_the_cluster() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let topic = duramen_client::NewTopic::new(TOPIC).replication_factor(1);
    client.admin().create_topic(topic).await.unwrap();
    let mut wire = cluster.node(1).wire();
    let issued = wire.log.init_producer(v1::InitProducerRequest {}).await.unwrap().into_inner();
    let of = |producer_id| {
        let record = v1::Record { value: Some("heartwood".into()), ..v1::Record::default() };
        let payload = v1::produce_request::Payload::Records(v1::RecordList::new(vec![record]));
        v1::ProduceRequest { producer_id, payload: Some(payload), ..request(Vec::new()) }
    };
    let first = wire.send(of(issued.producer_id)).await.unwrap().unwrap();
    assert!(!first.duplicate);
    let refused = wire.send(of(1 << 40)).await.unwrap().expect_err("the id was made up");
    assert_eq!(refused.code(), ErrorCode::Unavailable, "{}", refused.message);
    assert!(refused.message.contains("was not allocated by this cluster"), "{}", refused.message);
    let again = wire.send(of(issued.producer_id)).await.unwrap().unwrap();
    assert_eq!((again.base_offset, again.duplicate), (first.base_offset, true));
    cluster.passed();
}
