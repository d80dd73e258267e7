//! Tests conditional appends against fake nodes.

use std::time::Duration;

use duramen_record::Compression;
use tokio::time::{Instant, timeout};

use super::*;
use crate::fake::{Fake, Fault};
use crate::{ClientOptions, ErrorKind};

const PARTITION: PartitionId = PartitionId::ZERO;

async fn start() -> (Fake, Appender) {
    let fake = Fake::in_memory(3, 1).await;
    let appender = fake.client().await.appender("t").await.unwrap();
    (fake, appender)
}

async fn append(
    appender: &Appender,
    expected: u64,
    values: &[&'static str],
) -> Result<AppendOutcome, ClientError> {
    let records: Vec<_> = values.iter().map(|value| ProducerRecord::new(*value)).collect();
    appender.append(PARTITION, Offset::new(expected), &records).await
}

const fn stored(end: u64) -> AppendOutcome {
    AppendOutcome::Stored { end: Offset::new(end) }
}

#[test]
fn appender_and_its_calls_can_move_between_threads() {
    fn is_shared<T: Clone + Send + Sync + 'static>() {}
    fn _call_is_send(appender: &Appender) -> impl Send {
        appender.append(PARTITION, Offset::ZERO, &[])
    }
    is_shared::<Appender>();
}

#[tokio::test(start_paused = true)]
async fn conflict_names_the_end_and_uses_no_sequence_number() {
    let (fake, appender) = start().await;
    assert_eq!(append(&appender, 0, &["a", "b"]).await.unwrap(), stored(2));
    fake.store(0, &["other"], Compression::None);
    let conflict = AppendOutcome::Conflict { end: Offset::new(3) };
    assert_eq!(append(&appender, 2, &["stale"]).await.unwrap(), conflict);
    assert_eq!(appender.end(PARTITION).await.unwrap(), Offset::new(3));
    assert_eq!(append(&appender, 3, &["c"]).await.unwrap(), stored(4));
    assert_eq!(fake.values(0), ["a", "b", "other", "c"]);
    assert_eq!(fake.lock().produce_sequences, [0, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn retry_after_a_lost_response_gets_the_first_result() {
    let (fake, appender) = start().await;
    fake.move_leader(0, 2);
    assert_eq!(append(&appender, 0, &["a"]).await.unwrap(), stored(1));
    let unknown = Fault::StoreAndRefuse(ErrorCode::UnknownOutcome);
    fake.lock().faults = [Fault::StoreAndDrop].into();
    assert_eq!(append(&appender, 1, &["b"]).await.unwrap(), stored(2));
    fake.lock().faults = [unknown].into();
    assert_eq!(append(&appender, 2, &["c"]).await.unwrap(), stored(3));
    fake.lock().faults = [Fault::StoreAndForget].into();
    assert_eq!(append(&appender, 3, &["d"]).await.unwrap(), stored(4));
    assert_eq!(fake.values(0), ["a", "b", "c", "d"]);
}

#[tokio::test(start_paused = true)]
async fn append_after_a_cancelled_one_is_not_taken_for_its_retry() {
    let (fake, appender) = start().await;
    assert_eq!(append(&appender, 0, &["a"]).await.unwrap(), stored(1));
    fake.lock().faults.push_back(Fault::StoreAndForget);
    timeout(Duration::from_secs(1), append(&appender, 1, &["cancelled"])).await.unwrap_err();
    let conflict = AppendOutcome::Conflict { end: Offset::new(2) };
    assert_eq!(append(&appender, 1, &["next"]).await.unwrap(), conflict);
    assert_eq!(fake.values(0), ["a", "cancelled"]);
}

#[tokio::test(start_paused = true)]
async fn forgotten_producer_is_replaced_unless_an_attempt_may_be_stored() {
    let (fake, appender) = start().await;
    assert_eq!(append(&appender, 0, &["a"]).await.unwrap(), stored(1));
    fake.forget_producers(0);
    assert_eq!(append(&appender, 1, &["b"]).await.unwrap(), stored(2));
    fake.lock().faults.extend([Fault::StoreAndDrop, Fault::Refuse(ErrorCode::UnknownProducer)]);
    let error = append(&appender, 2, &["c"]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome, "{error}");
    assert_eq!(fake.values(0), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn offset_beyond_the_end_is_an_error_and_unknown_after_a_lost_attempt() {
    let (fake, appender) = start().await;
    let error = append(&appender, 5, &["a"]).await.unwrap_err();
    let ClientError::OffsetOutOfRange { high_watermark, .. } = error else { panic!("{error}") };
    assert_eq!(high_watermark, Some(Offset::ZERO));
    // The lost attempt could arrive when the partition has grown.
    fake.lock().faults.push_back(Fault::Drop);
    let error = append(&appender, 5, &["a"]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome, "{error}");
}

#[tokio::test(start_paused = true)]
async fn retries_end_before_the_partition_may_forget_the_producer() {
    let fake = Fake::in_memory(1, 1).await;
    let options = ClientOptions { request_timeout: Duration::from_hours(1), ..fake.options() };
    let client = Client::with_env(fake.env.clone(), options).await.unwrap();
    let appender = client.appender("t").await.unwrap();
    fake.lock().faults.extend(vec![Fault::Forget; 100]);
    let started = Instant::now();
    let error = append(&appender, 0, &["a"]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome, "{error}");
    assert!(started.elapsed() < Duration::from_mins(3), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn invalid_records_are_rejected_before_they_are_sent() {
    let (fake, appender) = start().await;
    let elsewhere = ProducerRecord::new("a").partition(PartitionId::new(1));
    let large = ProducerRecord::new(vec![0; 1 << 20]);
    let cases = [
        (Vec::new(), "at least one record"),
        (vec![elsewhere], "another partition"),
        (vec![large; 64], "exceeds the limit"),
    ];
    for (records, cause) in cases {
        let error = appender.append(PARTITION, Offset::ZERO, &records).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert!(fake.lock().produce_sequences.is_empty());
}
