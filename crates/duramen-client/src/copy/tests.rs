//! Tests that interrupted copies store each record once.

use std::time::Duration;

use super::*;
use crate::fake::{Fake, Fault};
use crate::{Compression, ErrorCode, Offset, Timestamp};

const RANGE: [&str; 4] = ["1", "2", "three", "4"];

/// Creates the source `t` with six records per partition, and the target `u`.
async fn fake(partitions: u32) -> Fake {
    let fake = Fake::in_memory(1, partitions).await;
    fake.lock().create("u", partitions);
    for partition in 0..partitions {
        fake.store(partition, &["0", "1", "2", "three", "4", "5"], Compression::None);
    }
    fake
}

async fn copy(fake: &Fake) -> Result<u64, ClientError> {
    let range = Timestamp::from_millis(100)..Timestamp::from_millis(500);
    fake.client().await.copy("job", "t", "u", range).await
}

fn copied(fake: &Fake, partition: u32) -> Vec<String> {
    fake.lock().partition("u", partition).values()
}

/// Runs a copy that stores two records after its last checkpoint and fails.
async fn failed_copy() -> Fake {
    let fake = fake(1).await;
    let one_record_per_batch = [("max.message.bytes".into(), "1".into())].into();
    fake.lock().topics.get_mut("u").unwrap().config = one_record_per_batch;
    fake.lock().too_large = Some("three");
    assert_eq!(copy(&fake).await.unwrap_err().code(), Some(ErrorCode::RecordTooLarge));
    assert_eq!(copied(&fake, 0), RANGE[..2]);
    fake.lock().too_large = None;
    fake
}

#[tokio::test(start_paused = true)]
async fn cancelled_copy_resumes_with_its_first_range() {
    let fake = fake(2).await;
    fake.lock().faults.extend([Fault::StoreAndForget, Fault::Forget]);
    tokio::time::timeout(Duration::from_millis(500), copy(&fake)).await.unwrap_err();
    assert_eq!(copied(&fake, 0).len() + copied(&fake, 1).len(), 4);
    for _ in 0..2 {
        let client = fake.client().await;
        let resumed = async move { client.copy("job", "t", "u", TimeRange::default()).await };
        assert_eq!(fake.env.tasks.request("copy", resumed).join().await.unwrap().unwrap(), 8);
        assert_eq!([copied(&fake, 0), copied(&fake, 1)], [RANGE, RANGE]);
    }
}

#[tokio::test(start_paused = true)]
async fn copy_resumes_after_the_nodes_forgot_its_producer() {
    let fake = failed_copy().await;
    fake.lock().partition("u", 0).producers.clear();
    assert_eq!(copy(&fake).await.unwrap(), 4);
    assert_eq!(copied(&fake, 0), RANGE);
    let metadata = fake.lock().group("copy.job").committed[&0].metadata.clone();
    let end = "epoch=1 sequence=2 at=4 skip=0 copied=4 since=100 until=500";
    assert!(metadata.ends_with(end), "{metadata}");
}

#[tokio::test(start_paused = true)]
async fn copy_does_not_resume_into_a_trimmed_or_recreated_target() {
    let fake = failed_copy().await;
    fake.lock().partition("u", 0).log_start = 2;
    assert!(matches!(copy(&fake).await, Err(ClientError::CopyProgressLost { .. })));
    fake.lock().create("u", 1);
    assert!(matches!(copy(&fake).await, Err(ClientError::InvalidOption { option: "id", .. })));
    fake.lock().create("u", 2);
    assert!(matches!(copy(&fake).await, Err(ClientError::InvalidOption { option: "to", .. })));
}

#[tokio::test(start_paused = true)]
async fn concurrent_runs_store_each_record_once() {
    let fake = fake(1).await;
    let (first, second) = tokio::join!(copy(&fake), copy(&fake));
    assert_eq!(first.or(second).unwrap(), 4);
    assert_eq!(copied(&fake, 0), RANGE);
}

#[tokio::test(start_paused = true)]
async fn copy_does_not_resume_if_compaction_may_have_removed_its_last_records() {
    let fake = failed_copy().await;
    fake.lock().partition("u", 0).compacted = 3;
    assert!(matches!(copy(&fake).await, Err(ClientError::CopyProgressLost { .. })));
}

#[tokio::test(start_paused = true)]
async fn copy_does_not_skip_records_by_their_number_in_a_compacted_source() {
    let fake = failed_copy().await;
    fake.lock().partition("t", 0).compacted = 3;
    assert!(matches!(copy(&fake).await, Err(ClientError::CopyProgressLost { .. })));
    assert_eq!(copied(&fake, 0), RANGE[..2]);
}

#[tokio::test(start_paused = true)]
async fn copy_takes_offsets_for_each_partition_and_refuses_impossible_ones() {
    let fake = fake(3).await;
    let client = fake.client().await;
    let range =
        |partition, start, end| (PartitionId::new(partition), Offset::new(start)..Offset::new(end));
    let error = client.copy_offsets("job", "t", "u", [range(0, 7, 9)]).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::OffsetOutOfRange));
    let offsets = [range(0, 1, 3), range(2, 5, 99)];
    assert_eq!(client.copy_offsets("job", "t", "u", offsets).await.unwrap(), 3);
    assert_eq!(client.copy_offsets("job", "t", "u", [range(1, 0, 6)]).await.unwrap(), 3);
    assert_eq!(copy(&fake).await.unwrap(), 3);
    assert_eq!([0, 1, 2].map(|partition| copied(&fake, partition).join(",")), ["1,2", "", "5"]);
}
