//! Replays of more partitions than a response has room for.

use std::collections::VecDeque;

use super::*;

const PARTITIONS: i32 = 20;
const BATCHES: i64 = 15;

/// Ten of these fill a partition's part of a response.
fn large_batch() -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    let value = vec![7; 100_000];
    let record = RecordRef { key: None, value: Some(&value), timestamp: Timestamp::from_millis(7) };
    builder.append(record, std::iter::empty()).unwrap();
    builder.finish(None).unwrap()
}

/// Starts a node whose partitions have these numbers of batches, and only on its disk.
async fn node_with(batches: &[i64]) -> (Cluster, Wire) {
    let (mut cluster, mut wire) = nodes(1).await;
    wire.create(TOPIC, batches.len().try_into().unwrap()).await;
    let batch = large_batch();
    for (partition, count) in (0..).zip(batches) {
        let mut request = produce(batch.clone(), -1);
        request.topic_data[0].partition_data[0].index = partition;
        for _ in 0..*count {
            assert_eq!(stored(wire.call(request.clone(), 9).await.unwrap()).error_code, 0);
        }
    }
    cluster.node(1).terminate().await.unwrap();
    cluster.node(1).start().unwrap();
    cluster.wait_ready().await.unwrap();
    (cluster, wire.again().await)
}

#[tokio::test]
async fn large_limit_leaves_out_no_partition_whose_records_fit() {
    let (cluster, mut wire) = node_with(&[45, 10, 10]).await;
    let mut request = fetch(0..3, 0);
    for asked in &mut request.topics[0].partitions {
        asked.partition_max_bytes = 10 << 20;
    }
    let parts = eventually("all partitions have a leader", async || {
        let parts = wire.call(request.clone(), 12).await?.responses.remove(0).partitions;
        if parts.iter().all(|it| it.error_code == 0) { Ok(parts) } else { Err("an error".into()) }
    });
    let parts = parts.await.unwrap().into_iter();
    let batches = parts.map(|it| split_batches(it.records.unwrap()).count());
    assert_eq!(batches.collect::<Vec<_>>(), [45, 10, 10]);
    cluster.passed();
}

/// A read that is cut below the partition's limit cannot be read ahead, and delays its response.
#[tokio::test]
async fn each_record_arrives_once_and_no_read_is_cut_short() {
    let (cluster, mut wire) = node_with(&[BATCHES; PARTITIONS as usize]).await;
    // Like Java's client, this moves a partition to the end when it was served.
    let mut turns: VecDeque<_> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
    let replaying = async {
        while !turns.is_empty() {
            let mut request = fetch(turns.iter().map(|(partition, _)| *partition), 0);
            for (asked, (_, offset)) in request.topics[0].partitions.iter_mut().zip(&turns) {
                asked.fetch_offset = *offset;
            }
            let mut answer = wire.call(request, 12).await.unwrap();
            for part in answer.responses.remove(0).partitions {
                let batches = split_batches(part.records.unwrap_or_default());
                let bases: Vec<_> = batches
                    .map(|it| it.unwrap().header().base_offset.get().cast_signed())
                    .collect();
                if bases.is_empty() {
                    continue;
                }
                let at = turns.iter().position(|(it, _)| *it == part.partition_index).unwrap();
                let (partition, offset) = turns.remove(at).unwrap();
                let end = BATCHES.min(offset + 10);
                assert_eq!(bases, Vec::from_iter(offset..end), "partition {partition}");
                if end < BATCHES {
                    turns.push_back((partition, end));
                }
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), replaying).await.unwrap();
    cluster.passed();
}
