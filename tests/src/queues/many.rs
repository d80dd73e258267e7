//! Creates a very large number of queues, of which few are busy, and measures memory and idle CPU.

use std::path::Path;
use std::time::Duration;

use duramen_client::{QueueChange, Settled};
use futures::{StreamExt as _, TryStreamExt as _};

use super::Report;
use super::steps::{
    cpu_ms, memory, memory_each, number_of, numbered, produce, start, take, topic, until_done,
};
use super::traced::{TracedWorker, now_ms};
use crate::processes::{Cluster, Outcome};

/// Each topic has this many queues. The first of them is busy.
const PER_TOPIC: u64 = 100;

/// Messages for each busy queue, which are produced in ten parts.
const MESSAGES: u64 = 1_000;

/// Creates this many queues. Each measurement of idle CPU takes the time `idle`.
pub async fn many(program: &Path, queues: u64, idle: Duration) -> Outcome<Report> {
    let (cluster, client) = start(program).await?;
    let busy = queues.div_ceil(PER_TOPIC);
    let name = |number: u64| format!("jobs-{number:05}");
    for_each(busy, async |number| {
        client.admin().create_topic(topic(&name(number))).await?;
        cluster.wait_in_sync(&name(number), 3).await
    })
    .await?;
    let idle_without = idle_cpu(&cluster, idle).await?;
    let (before, began_ms) = (memory(&cluster)?, now_ms());
    for_each(queues, async |number| {
        let change = QueueChange::default().topic(name(number % busy));
        Ok(client.queue(&name(number)).create(change).await.map(drop)?)
    })
    .await?;
    let report = Report::default()
        .with("queues", queues)
        .with("busy", busy)
        .with("created_in_ms", now_ms() - began_ms)
        .with("idle_without_queues_cpu_ms_per_s", idle_without)
        .with("idle_cpu_ms_per_s", idle_cpu(&cluster, idle).await?)
        .with("bytes_per_queue_by_node", memory_each(&cluster, &before, queues)?);
    assert!(client.list_queues().await?.into_iter().map(|it| it.name).eq((0..queues).map(name)));

    let work = |number| TracedWorker::start(&client.queue(&name(number)), 500, |_| Settled::done());
    let (workers, began_ms) = ((0..busy).map(work).collect::<Outcome<Vec<_>>>()?, now_ms());
    for_each(busy, async |number| {
        for part in 0..10 {
            let numbers = MESSAGES * part / 10..MESSAGES * (part + 1) / 10;
            produce(&client, &name(number), numbers.map(numbered)).await?;
        }
        until_done(&client.queue(&name(number)), MESSAGES).await.map(drop)
    })
    .await?;
    let report = report
        .with("messages_per_s", busy * MESSAGES * 1_000 / (now_ms() - began_ms).max(1))
        .with("busy_mib_by_node", memory(&cluster)?.iter().map(|it| it >> 20).collect::<Vec<_>>())
        .with("idle_with_workers_cpu_ms_per_s", idle_cpu(&cluster, idle).await?);
    assert!(workers.iter().all(|worker| worker.trace().len() as u64 == MESSAGES));
    let untouched = take(&client.queue(&name(queues - 1)), MESSAGES).await?;
    assert!(
        untouched.iter().map(|it| number_of(it)).eq(0..MESSAGES),
        "an idle queue lost messages"
    );
    cluster.passed();
    Ok(report)
}

/// Runs a step for each number below `count`, a hundred at a time.
async fn for_each(count: u64, step: impl AsyncFn(u64) -> Outcome) -> Outcome {
    futures::stream::iter(0..count).map(|it| step(it)).buffer_unordered(100).try_collect().await
}

/// Measures the CPU time of all nodes together, in milliseconds per second.
async fn idle_cpu(cluster: &Cluster, time: Duration) -> Outcome<u64> {
    let (before, began_ms) = (cpu_ms(cluster)?, now_ms());
    tokio::time::sleep(time).await;
    Ok((cpu_ms(cluster)? - before) * 1_000 / (now_ms() - began_ms).max(1))
}
