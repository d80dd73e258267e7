//! A few poisoned keys must not slow down the others, and every key keeps its order.

use std::path::Path;

use duramen_client::{Client, JobOptions, QueueChange, Settled};

use super::steps::{cpu_ms, ended, number_of, numbered, produce, start, topic, until, until_done};
use super::traced::{TracedWorker, now_ms};
use super::{JOBS, Report, percentile};
use crate::processes::Outcome;

/// The second message of this many keys fails until it is redriven.
const POISONED: u64 = 5;

/// Messages per key. Message `n` has the key `n % keys`.
const PER_KEY: u64 = 10;

/// The queue's `max.deliveries`.
const ATTEMPTS: u32 = 3;

/// Processes the same records in pairs of runs, with and without poisoned keys.
pub async fn keys(program: &Path, keys: u64, pairs: u64) -> Outcome<Report> {
    let (cluster, client) = start(program).await?;
    client.admin().create_topic(topic(JOBS)).await?;
    let records = (0..keys * PER_KEY).map(|it| numbered(it).key((it % keys).to_string()));
    produce(&client, JOBS, records).await?;
    let (mut rates, mut cpu) = ([Vec::new(), Vec::new()], [0, 0]);
    for pair in 0..pairs {
        for is_poisoned in [pair % 2 == 0, pair % 2 == 1] {
            let (before, poisoned) = (cpu_ms(&cluster)?, POISONED * u64::from(is_poisoned));
            let name = format!("run-{pair}-{poisoned}");
            rates[usize::from(is_poisoned)].push(run(&client, &name, keys, poisoned).await?);
            cpu[usize::from(is_poisoned)] += cpu_ms(&cluster)? - before;
        }
    }
    cluster.passed();
    let [mut healthy, mut poisoned] = rates;
    let mut kept: Vec<_> = poisoned.iter().zip(&healthy).map(|it| 100 * it.0 / it.1).collect();
    let median = percentile(&mut kept, 50);
    Ok(Report::default()
        .with("keys", keys)
        .with("poisoned", POISONED)
        .with("without_poison_per_s", percentile(&mut healthy, 50))
        .with("with_poison_per_s", percentile(&mut poisoned, 50))
        .with("kept_percent", median)
        .with("pairs_percent", kept)
        .with("without_poison_node_cpu_ms", cpu[0])
        .with("with_poison_node_cpu_ms", cpu[1])
        .target("healthy keys keep 95 % of their throughput", median >= Some(95)))
}

/// Processes all records with a new queue. Returns the messages per second of the healthy keys.
async fn run(client: &Client, name: &str, keys: u64, poisoned: u64) -> Outcome<u64> {
    let queue = client.queue(name);
    let change = QueueChange::default().topic(JOBS).set("start", "earliest").set("order", "key");
    queue
        .create(change.set("retry", "fixed 50ms").set("max.deliveries", ATTEMPTS.to_string()))
        .await?;
    let is_poison = move |number| (keys..keys + poisoned).contains(&number);
    let began_ms = now_ms();
    let mut worker = TracedWorker::start(&queue, 500, move |message| {
        let fails = is_poison(number_of(message)) && message.deliveries <= ATTEMPTS;
        if fails { Settled::retry("poison") } else { Settled::done() }
    })?;
    let done = keys * PER_KEY - poisoned * (PER_KEY - 1);
    worker.wait_for(done).await?;
    let expected = (done, poisoned, poisoned * (PER_KEY - 2));
    until(&queue, "only poisoned keys remain", |it| {
        (ended(it, "done"), it.dead, it.parked) == expected
    })
    .await?;
    if poisoned > 0 {
        assert_eq!(queue.start_job(JobOptions::default()).await?.total, poisoned);
    }
    until_done(&queue, keys * PER_KEY).await?;
    queue.delete().await?;

    let (mut by_key, mut last_ms) = (vec![Vec::new(); usize::try_from(keys)?], began_ms + 1);
    for handled in worker.trace() {
        let key = handled.number % keys;
        by_key[usize::try_from(key)?].push(handled.number);
        if key >= POISONED {
            last_ms = last_ms.max(handled.time_ms);
        }
    }
    for (key, handled) in (0..).zip(by_key) {
        let deliveries = |it| (0..=ATTEMPTS * u32::from(is_poison(it))).map(move |_| it);
        let expected = (0..PER_KEY).flat_map(|turn| deliveries(turn * keys + key));
        assert_eq!(handled, expected.collect::<Vec<_>>(), "the order of key {key}");
    }
    Ok((keys - POISONED) * PER_KEY * 1_000 / (last_ms - began_ms))
}
