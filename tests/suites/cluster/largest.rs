//! Stores the largest batches that a node accepts. They must survive restarts and reach a new
//! replica.

use bytes::Bytes;
use duramen_broker::limits::{DECOMPRESSED_BYTES_MAX, PRODUCE_BYTES_MAX};
use duramen_client::{Client, ConsumerOptions, ErrorCode, NewTopic, PartitionId, Start};
use duramen_metadata::NAME_BYTES_MAX;
use duramen_proto::v1;
use duramen_record::{BatchBuilder, Compression, HEADER_BYTES, RecordRef};
use duramen_tests::processes::{Cluster, Outcome};

use super::{check_histories, cluster_with, verify_all};

/// Size of a record in a batch without its value, if the value has between 1 and 128 MiB.
const RECORD_BYTES: usize = 13;

/// Creates a batch with one record that has a value of this size.
fn batch(compression: Compression, value_bytes: usize) -> Outcome<Bytes> {
    let mut builder = BatchBuilder::new(compression);
    let value = vec![7; value_bytes];
    let record = RecordRef { value: Some(&value), ..RecordRef::default() };
    builder.append(record, [].into_iter())?;
    Ok(builder.finish(None)?)
}

/// Sends a batch to the partition's leader.
async fn produce(
    cluster: &mut Cluster,
    topic: &str,
    batch: Bytes,
) -> Outcome<Result<v1::ProduceAck, v1::Error>> {
    let (leader, _) = cluster.leader(topic, PartitionId::new(0)).await?;
    let request = v1::ProduceRequest {
        topic: topic.to_owned(),
        payload: Some(v1::produce_request::Payload::Batches(batch)),
        ..v1::ProduceRequest::default()
    };
    cluster.node(leader).wire().send(request).await
}

/// Reads every record and compares the sizes of the values.
async fn check(client: &Client, topic: &str, sizes: &[usize]) -> Outcome {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let mut consumer = client.consumer(topic, options).await?;
    let mut found = Vec::new();
    while let Some(record) = consumer.next().await {
        let value = record?.value.ok_or("a record without a value")?;
        assert!(value.iter().all(|byte| *byte == 7), "value {} has changed", found.len());
        found.push(value.len());
    }
    assert_eq!(found, sizes);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn largest_batches_survive_restarts_and_a_replaced_replica() {
    let topic = "t".repeat(NAME_BYTES_MAX);
    let config = NewTopic::new(&topic).config("max.message.bytes", "64MiB");
    let (mut cluster, client) = cluster_with(config).await.unwrap();
    let plain = PRODUCE_BYTES_MAX - HEADER_BYTES - RECORD_BYTES;
    let packed = DECOMPRESSED_BYTES_MAX - RECORD_BYTES;
    for (compression, size) in [(Compression::None, plain), (Compression::Zstd, packed)] {
        let largest = batch(compression, size).unwrap();
        produce(&mut cluster, &topic, largest).await.unwrap().unwrap();
        let larger = batch(compression, size + 1).unwrap();
        let error = produce(&mut cluster, &topic, larger).await.unwrap().unwrap_err();
        assert_eq!(error.code(), ErrorCode::RecordTooLarge, "{}", error.message);
    }
    check(&client, &topic, &[plain, packed]).await.unwrap();
    for node in 1..=3 {
        cluster.node(node).terminate().await.unwrap();
        cluster.node(node).start().unwrap();
        cluster.node(node).wait_ready().await.unwrap();
    }
    check(&client, &topic, &[plain, packed]).await.unwrap();
    let (leader, _) = cluster.leader(&topic, PartitionId::new(0)).await.unwrap();
    cluster.replace_replicas(leader % 3 + 1).await.unwrap();
    cluster.wait_in_sync(&topic, 3).await.unwrap();
    check(&client, &topic, &[plain, packed]).await.unwrap();
    cluster.terminate_all().await.unwrap();
    check_histories(&verify_all(&cluster).await.unwrap());
    cluster.passed();
}
