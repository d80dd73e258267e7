//! Tests the SDK's worker. The cases share a cluster, and each has its own queue.

use std::sync::Arc;
use std::time::Duration;

use duramen_client::{
    Client, ErrorCode, MessageState, PartitionId, Settled, WorkCounts, WorkOptions, Worker,
};
use duramen_tests::processes::{DEADLINE, Outcome};
use duramen_tests::queues::steps::{
    create, number_of, numbered, peek, produce, read, start, take, topic, until, until_done,
};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_copes_with_slow_and_failing_handlers_and_stops_cleanly() {
    let (cluster, client) = start(&program()).await.unwrap();
    panic_fails_one_attempt(&client).await.unwrap();
    stop_releases_prefetched_messages(&client).await.unwrap();
    invalid_output_fails_only_its_message(&client).await.unwrap();
    deleted_queue_ends_the_worker(&client).await.unwrap();
    slow_handler_keeps_its_lease(&client).await.unwrap();
    series_stays_in_one_handler(&client).await.unwrap();
    cluster.passed();
}

/// Waits for the worker's end. Returns the numbers of finished and of retried messages.
async fn finished(worker: Worker) -> Outcome<(u64, u64)> {
    let counts = timeout(DEADLINE, worker.finished()).await??;
    Ok((counts.done, counts.retried))
}

async fn slow_handler_keeps_its_lease(client: &Client) -> Outcome {
    let queue = create(client, "slow", &[("lease", "3s"), ("retry", "none")]).await?;
    produce(client, "slow", [numbered(0)]).await?;
    // The second handler would receive the message if its lease expired.
    let worker = queue.work(WorkOptions::default().concurrency(2), |message| async move {
        assert_eq!(message.deliveries, 1);
        tokio::time::sleep(Duration::from_secs(5)).await;
        Ok(Settled::done())
    })?;
    until_done(&queue, 1).await?;
    assert_eq!(worker.stop(DEADLINE).await?, WorkCounts { done: 1, ..WorkCounts::default() });
    Ok(())
}

async fn panic_fails_one_attempt(client: &Client) -> Outcome {
    let queue = create(client, "panic", &[("retry", "none"), ("max.deliveries", "2")]).await?;
    produce(client, "panic", (0..3).map(numbered)).await?;
    let worker = queue.work(WorkOptions::default().max_messages(4), |message| async move {
        assert!(number_of(&message) != 0, "on purpose");
        Ok(Settled::done())
    })?;
    assert_eq!(finished(worker).await?, (2, 2));
    let dead = peek(&queue, 1).await?.remove(0);
    assert_eq!((dead.state, dead.deliveries), (MessageState::Dead, 2));
    assert_eq!(dead.error, "the handler panicked: on purpose");
    Ok(())
}

async fn stop_releases_prefetched_messages(client: &Client) -> Outcome {
    let queue = create(client, "stop", &[("lease", "1h")]).await?;
    produce(client, "stop", (0..5).map(numbered)).await?;
    let (started, may_end) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let signals = (Arc::clone(&started), Arc::clone(&may_end));
    let worker = queue.work(WorkOptions::default().prefetch(4), move |_| {
        let (started, may_end) = signals.clone();
        async move {
            started.notify_one();
            may_end.notified().await;
            Ok(Settled::done())
        }
    })?;
    timeout(DEADLINE, started.notified()).await?;
    until(&queue, "all messages are leased", |it| it.leased == 5).await?;
    let taking = async {
        let released = take(&queue, 4).await;
        may_end.notify_one();
        released
    };
    let (counts, released) = tokio::join!(worker.stop(DEADLINE), taking);
    assert_eq!(counts?, WorkCounts { done: 1, ..WorkCounts::default() });
    for message in released? {
        assert_eq!((message.attempt, message.deliveries), (1, 2));
    }
    Ok(())
}

async fn invalid_output_fails_only_its_message(client: &Client) -> Outcome {
    let queue = create(client, "outputs", &[("max.deliveries", "1")]).await?;
    client.admin().create_topic(topic("results")).await?;
    produce(client, "outputs", (0..6).map(numbered)).await?;
    let outcome = |number| {
        let valid = Settled::done().send("results", numbered(number));
        match number {
            1 => valid.send("missing", numbered(number)),
            4 => valid.send("results", numbered(number).partition(PartitionId::new(9))),
            _ => valid,
        }
    };
    let worker = queue.work_batches(WorkOptions::default().max_messages(6), move |messages| {
        std::future::ready(Ok(messages.iter().map(|it| outcome(number_of(it))).collect()))
    })?;
    assert_eq!(finished(worker).await?, (4, 2));
    assert_eq!(until_done(&queue, 4).await?.dead, 2);
    let mut stored: Vec<_> = read(client, "results").await?.iter().map(number_of).collect();
    stored.sort_unstable();
    assert_eq!(stored, [0, 2, 3, 5]);
    let error = peek(&queue, 1).await?.remove(0).error;
    assert!(error.contains("missing"), "{error}");
    Ok(())
}

async fn deleted_queue_ends_the_worker(client: &Client) -> Outcome {
    let queue = create(client, "deleted", &[]).await?;
    let worker = queue.work(WorkOptions::default(), |_| async { Ok(Settled::done()) })?;
    until(&queue, "the worker waits", |it| !it.workers.is_empty()).await?;
    queue.delete().await?;
    let end = timeout(DEADLINE, worker.finished()).await?;
    assert_eq!(end.map_err(|error| error.code()), Err(Some(ErrorCode::UnknownQueue)));
    Ok(())
}

async fn series_stays_in_one_handler(client: &Client) -> Outcome {
    let queue =
        create(client, "series", &[("order", "key"), ("retry", "none")]).await?.with_key_series();
    produce(client, "series", (0..8).map(|it| numbered(it).key("a"))).await?;
    let (report, batches) = std::sync::mpsc::sync_channel(99);
    let worker = queue.work_batches(
        WorkOptions::default().concurrency(4).batch_messages(4),
        move |messages| {
            assert!(report.send(Vec::from_iter(messages.iter().map(|it| number_of(it)))).is_ok());
            let outcomes = messages.iter().map(|it| {
                if (number_of(it), it.attempt) == (1, 1) {
                    Settled::done().send("missing", numbered(0))
                } else {
                    Settled::done()
                }
            });
            std::future::ready(Ok(outcomes.collect()))
        },
    )?;
    until_done(&queue, 8).await?;
    worker.stop(DEADLINE).await?;
    assert_eq!(Vec::from_iter(batches.try_iter()), [&[0, 1, 2, 3][..], &[1, 2, 3, 4], &[5, 6, 7]]);
    Ok(())
}
