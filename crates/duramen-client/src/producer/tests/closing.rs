//! Producers that end before all outcomes are known.

use super::*;
use crate::{ConsumerOptions, Start};

#[tokio::test(start_paused = true)]
async fn dropped_producer_reports_an_unknown_outcome_for_sent_records() {
    let fake = Fake::in_memory(1, 1).await;
    let producer = producer(&fake, single()).await;
    fake.lock().faults.push_back(Fault::StoreAndForget);
    let stored = send(&producer, "a").await;
    let options = ConsumerOptions::default().start(Start::First);
    let mut consumer = fake.client().await.consumer("t", options).await.unwrap();
    consumer.next().await.unwrap().unwrap();
    let unsent = send(&producer, "b").await;
    drop(producer);
    assert_eq!(stored.await.unwrap_err().kind(), ErrorKind::UnknownOutcome);
    assert_eq!(unsent.await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn close_with_a_time_limit_counts_unfinished_records() {
    let fake = Fake::in_memory(1, 1).await;
    let producer = producer(&fake, fast()).await;
    send(&producer, "a").await.await.unwrap();
    fake.lock().faults.push_back(Fault::StoreAndForget);
    let deliveries = [send(&producer, "b").await, send(&producer, "c").await];
    let error = producer.close_within(Duration::from_millis(100)).await.unwrap_err();
    assert!(matches!(error, ClientError::Unfinished { records: 2 }), "{error:?}");
    for delivery in deliveries {
        assert_eq!(delivery.await.unwrap_err().kind(), ErrorKind::UnknownOutcome);
    }
}
