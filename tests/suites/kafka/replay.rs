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

/// A fragment could not be read ahead. It would delay its response, and waste the read that follows it.
#[tokio::test]
async fn each_record_arrives_once_and_no_response_ends_with_a_fragment() {
    let (mut cluster, mut wire) = nodes(1).await;
    wire.create(TOPIC, PARTITIONS).await;
    let batch = large_batch();
    for partition in 0..PARTITIONS {
        let mut request = produce(batch.clone(), -1);
        request.topic_data[0].partition_data[0].index = partition;
        for _ in 0..BATCHES {
            assert_eq!(stored(wire.call(request.clone(), 9).await.unwrap()).error_code, 0);
        }
    }
    // Afterwards, only the disk has the records.
    cluster.node(1).terminate().await.unwrap();
    cluster.node(1).start().unwrap();
    cluster.wait_ready().await.unwrap();
    let mut wire = wire.again().await;

    // Like a client, this moves a partition to the end when it was served.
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
