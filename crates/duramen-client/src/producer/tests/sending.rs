//! Sending without lingering or waiting, and what a producer reports about lost records.

use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

use super::*;

#[tokio::test(start_paused = true)]
async fn send_now_ends_the_linger_of_its_batch_only() {
    let fake = Fake::in_memory(1, 1).await;
    let linger = Duration::from_secs(60);
    let producer = producer(&fake, ProducerOptions { linger, ..fast() }).await;
    let started = Instant::now();
    let earlier = send(&producer, "a").await;
    tokio::time::timeout(Duration::from_secs(1), earlier).await.unwrap_err();
    assert_eq!(producer.send_now(record(0, "b")).await.unwrap().offset, Offset::new(1));
    assert!(started.elapsed() < Duration::from_secs(2));
    send(&producer, "c").await.await.unwrap();
    assert!(started.elapsed() >= linger - limits::TIMER_DELAY);
}

#[tokio::test(start_paused = true)]
async fn try_send_works_on_any_thread_and_reports_a_full_buffer() {
    let fake = Fake::in_memory(1, 1).await;
    let producer = producer(&fake, ProducerOptions { in_flight_bytes: 1, ..fast() }).await;
    let first = || producer.try_send(&record(0, "a")).unwrap();
    let first = std::thread::scope(|scope| scope.spawn(first).join().unwrap());
    assert!(matches!(producer.try_send(&record(0, "b")), Err(ClientError::BufferFull)));
    first.await.unwrap();
    producer.try_send(&record(0, "c")).unwrap().await.unwrap();
    assert_eq!(fake.values(0), ["a", "c"]);
}

/// Collects warnings.
#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }
    fn event(&self, event: &Event<'_>) {
        self.0.lock().unwrap().push(format!("{event:?}"));
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn last_clone_of_a_dropped_producer_logs_its_unacknowledged_records() {
    // With only one dispatcher, a thread of another test can disable a log statement for all.
    let _second = Dispatch::new(Warnings::default());
    let fake = Fake::in_memory(1, 1).await;
    let (flushed, unflushed) = (producer(&fake, fast()).await, producer(&fake, fast()).await);
    flushed.send_now(record(0, "a")).await.unwrap();
    let _deliveries = [send(&unflushed, "b").await, send(&unflushed, "c").await];
    let warnings = Arc::new(Warnings::default());
    let producers = [flushed, unflushed.clone(), unflushed];
    tracing::subscriber::with_default(Arc::clone(&warnings), || drop(producers));
    let warnings = warnings.0.lock().unwrap();
    assert!(matches!(&warnings[..], [only] if only.contains("records: 2")), "{warnings:?}");
}
