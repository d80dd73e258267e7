//! Tests that drive workers step by step.

use super::*;
use crate::fake::{Fake, Fault};
use crate::{ProducerOptions, ProducerRecord};

#[tokio::test]
async fn no_batch_is_sealed_with_a_discarded_producer_id() {
    let fake = Fake::with_topic(3, 1).await;
    let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
    let producer = fake.client().await.producer("t", options).await.unwrap();
    let cell = producer.shared.cells.get(0).unwrap();
    // Keeps the producer from starting its own worker.
    cell.started.store(true, std::sync::atomic::Ordering::Release);
    let mut worker = Worker::new(Arc::clone(&producer.shared), PartitionId::new(0));
    worker.renew = true;
    let _delivery = producer.try_send(&ProducerRecord::new("a".to_owned())).unwrap();
    assert!(worker.next_request(cell).0.is_empty());
    assert!(worker.renew_identity(cell).await);
    assert_eq!(worker.next_request(cell).0.len(), 1);
}

#[tokio::test]
async fn small_batch_waits_for_the_previous_request_only_if_the_node_is_busy() {
    let busy = u32::try_from(limits::BUSY_STREAM_REQUESTS).unwrap();
    let fake = Fake::with_topic(1, busy).await;
    fake.lock().faults.push_back(Fault::Hold(Arc::new(tokio::sync::Semaphore::new(0))));
    let options = ProducerOptions { linger: Duration::ZERO, ..ProducerOptions::default() };
    let producer = fake.client().await.producer("t", options).await.unwrap();
    let worker = |number| Worker::new(Arc::clone(&producer.shared), PartitionId::new(number));
    let mut workers: Vec<_> = (0..busy).map(worker).collect();
    let mut requests_after = async |number: u32, bytes: usize| {
        let (cell, worker) = (producer.shared.cells.get(number), &mut workers[number as usize]);
        cell.unwrap().started.store(true, std::sync::atomic::Ordering::Release);
        let record = ProducerRecord::new("x".repeat(bytes)).partition(worker.partition);
        let _delivery = producer.try_send(&record).unwrap();
        worker.fill(cell.unwrap()).await;
        worker.window.len()
    };
    assert_eq!([requests_after(0, 1).await, requests_after(0, 1).await], [1, 2]);
    for number in 1..busy {
        assert_eq!(requests_after(number, 1).await, 1, "the first request never waits");
    }
    assert_eq!(requests_after(1, 1).await, 1);
    assert_eq!(requests_after(1, limits::SMALL_BATCH_BYTES).await, 2);
}
