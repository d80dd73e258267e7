//! Tests which batches are accepted, and where the limits are.

use duramen_record::fuzz::seal_batches;
use duramen_record::{BatchBuilder, PlainRecord, ProducerStamp, RecordRef};
use duramen_types::{ProducerEpoch, ProducerId, Sequence};

use super::{Checks, *};
use crate::log::produce::build;

fn records(values: &[&str]) -> Vec<PlainRecord> {
    let record = |value: &&str| PlainRecord {
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
        ..PlainRecord::default()
    };
    values.iter().map(record).collect()
}

async fn check(batches: Bytes, bytes_max: usize) -> Result<Checked, BrokerError> {
    Checks::new(Tasks::real()).check(&batches, bytes_max).await
}

/// A batch of records of `bytes` zeros each.
fn zeros(codec: Compression, count: u32, bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(codec);
    let value = vec![0; bytes];
    for _ in 0..count {
        let record = RecordRef { value: Some(&value), ..RecordRef::default() };
        builder.append(record, [].into_iter()).unwrap();
    }
    builder.finish(None).unwrap()
}

#[tokio::test]
async fn plain_records_are_put_in_one_batch_with_the_nodes_time() {
    let now = Timestamp::from_millis(77);
    let batches = build(&records(&["a", "b"]), None, now).unwrap();
    let checked = check(batches, 1 << 20).await.unwrap();
    assert_eq!((checked.records, checked.max_timestamp), (2, now));
}

#[tokio::test]
async fn damaged_and_oversized_batches_are_rejected() {
    let batches = build(&records(&["heartwood"]), None, Timestamp::EPOCH).unwrap();
    assert!(matches!(check(batches.clone(), 10).await, Err(BrokerError::TooLarge { .. })));
    // This limit applies independently of the topic.
    let max = limits::PRODUCE_BYTES_MAX;
    let at_most = check(vec![0; max].into(), usize::MAX).await;
    assert!(matches!(at_most, Err(BrokerError::Batch(_))));
    let more = check(vec![0; max + 1].into(), usize::MAX).await;
    assert!(matches!(more, Err(BrokerError::TooLargeForAnyTopic { .. })));
    let mut damaged = batches.to_vec();
    let last = damaged.len() - 1;
    damaged[last] ^= 1;
    assert!(matches!(check(damaged.into(), 1 << 20).await, Err(BrokerError::Batch(_))));
}

#[tokio::test]
async fn batches_of_a_producer_must_be_consecutive() {
    let batch = |id, base_sequence| {
        let stamp = ProducerStamp {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(0),
            base_sequence: Sequence::new(base_sequence),
        };
        let stamp = (id > 0).then_some(stamp);
        build(&records(&["sapwood", "heartwood"]), stamp, Timestamp::EPOCH).unwrap()
    };
    let request = |batches: &[(u64, u32)]| {
        let batches: Vec<_> = batches.iter().map(|(id, base)| batch(*id, *base)).collect();
        check(batches.concat().into(), 1 << 20)
    };
    let checked = request(&[(1, 4), (1, 6), (1, 8)]).await.unwrap();
    let run = checked.producer.unwrap();
    assert_eq!((run.base_sequence, run.records, checked.records), (Sequence::new(4), 6, 6));
    assert_eq!(request(&[(0, 0), (0, 0)]).await.unwrap().producer, None);
    for odd in [[(1, 4), (1, 7)], [(1, 4), (1, 4)], [(1, 4), (2, 6)], [(0, 0), (1, 0)]] {
        let error = request(&odd).await.unwrap_err();
        assert!(matches!(error, BrokerError::InvalidRequest { .. }), "{odd:?}: {error}");
    }
    assert!(request(&[(1, 0), (0, 0)]).await.is_err());
}

#[tokio::test]
async fn truncated_batch_is_rejected() {
    let batches = build(&records(&["heartwood"]), None, Timestamp::EPOCH).unwrap();
    for len in 0..batches.len() {
        assert!(check(batches.slice(..len), 1 << 20).await.is_err(), "{len} bytes");
    }
}

#[tokio::test]
async fn wrong_record_count_is_rejected_for_every_codec() {
    for codec in Compression::ALL {
        let batch = zeros(codec, 100, 100);
        assert_eq!(check(batch.clone(), 1 << 20).await.unwrap().records, 100, "{codec}");
        for claimed in [99, 101, limits::BATCH_RECORDS_MAX, i32::MAX.cast_unsigned()] {
            let mut forged = batch.to_vec();
            forged[23..27].copy_from_slice(&(claimed - 1).to_be_bytes());
            forged[57..61].copy_from_slice(&claimed.to_be_bytes());
            seal_batches(&mut forged);
            let error = check(forged.into(), 1 << 20).await.unwrap_err();
            let is_counted = claimed > limits::BATCH_RECORDS_MAX;
            let expected = match error {
                BrokerError::TooManyRecords { records } => is_counted && records == claimed,
                BrokerError::Batch(_) => !is_counted,
                _ => false,
            };
            assert!(expected, "{codec}, {claimed} records: {error}");
        }
    }
}

#[tokio::test]
async fn a_batch_may_decompress_to_the_limit_and_no_further() {
    // One record that decompresses to this many bytes. Its other fields take 13 bytes.
    let batch = |bytes: usize| zeros(Compression::Zstd, 1, bytes - 13);
    let max = limits::DECOMPRESSED_BYTES_MAX;
    let opened = |batch: &Bytes| {
        let batch = Batch::parse(batch.clone()).unwrap();
        batch.payload(2 * max).unwrap().len()
    };
    let (largest, larger) = (batch(max), batch(max + 1));
    assert_eq!((opened(&largest), opened(&larger)), (max, max + 1));
    assert_eq!(check(largest, 1 << 20).await.unwrap().records, 1);
    let error = check(larger, 1 << 20).await.unwrap_err();
    let limit = BatchError::TooLargeDecompressed { limit: max };
    assert!(matches!(error, BrokerError::Batch(found) if found == limit));
}

#[tokio::test]
async fn number_of_records_is_limited() {
    let max = limits::BATCH_RECORDS_MAX;
    let most = zeros(Compression::Zstd, max, 0);
    assert_eq!(check(most, 16 << 20).await.unwrap().records, max);
    let more = zeros(Compression::Zstd, max + 1, 0);
    let refused = check(more, 16 << 20).await;
    assert!(matches!(refused, Err(BrokerError::TooManyRecords { records }) if records == max + 1));
}

#[test]
fn batches_of_a_request_share_the_limit_of_decompressed_bytes() {
    let one = zeros(Compression::Lz4, 10, 1_000);
    let opened = Batch::parse(one.clone()).unwrap().payload(1 << 20).unwrap().len();
    let three: Bytes = [&one[..], &one[..], &one[..]].concat().into();
    let within = |opened_max| {
        let allowed = Allowed { bytes_max: 1 << 20, opened_max };
        super::check(&three, allowed, &mut Decoders::default()).unwrap().is_some()
    };
    assert!(within(3 * opened) && !within(3 * opened - 1));
}
