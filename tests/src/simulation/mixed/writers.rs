//! The producers of a mixed run. They write few keys, so that compaction removes most records.

use std::time::Duration;

use duramen_client::{Client, ClientError, Producer, ProducerOptions, ProducerRecord};
use duramen_record::{HeaderRef, RecordRef};
use duramen_types::Timestamp;
use futures::future::{join, try_join_all};

use super::history::{BALANCES, DRAFTS, EVENTS, Fate, JOBS, ORDERS, Topic, Write};
use super::stage::{Failure, ID, Stage, pause};
use crate::simulation::clients::Session;
use crate::simulation::rng::Rng;
use crate::workload::content_of;

/// Runs all producers until the load ends.
pub(super) async fn run(stage: &Stage) -> Result<(), Failure> {
    let client = stage.connect(2).await?;
    let topics = (10..).zip([DRAFTS, EVENTS, JOBS, ORDERS]);
    let plain = topics.map(|(part, topic)| produce(stage, &client, topic, stage.rng(part)));
    join(try_join_all(plain), Box::pin(transact(stage))).await.0.map(drop)
}

/// Creates a producer that outlasts all faults.
pub(super) async fn producer(client: &Client, topic: Topic) -> Result<Producer, ClientError> {
    let delivery_timeout = Duration::from_secs(300);
    client.producer(topic, ProducerOptions { delivery_timeout, ..ProducerOptions::default() }).await
}

/// Adds a random write to the history, and returns it with its id.
fn draw(stage: &Stage, rng: &Rng, topic: Topic, fate: Fate) -> (usize, Write) {
    let writes = &mut stage.history.borrow_mut().writes;
    let (id, sent) = (writes.len(), stage.world.now());
    // Some keys are rare, so that they stay deleted, or keep an old value.
    let key = if rng.percent(85) { rng.of(0..=2) } else { rng.of(3..=7) };
    let value = rng.percent(75).then(|| content_of(id as u64, 300));
    writes.push(Write { topic, key: key.to_string().into(), value, sent, offset: None, fate });
    (id, writes[id].clone())
}

fn acknowledge(stage: &Stage, id: usize, offset: u64) {
    let write = &mut stage.history.borrow_mut().writes[id];
    write.offset = Some(offset);
    let (topic, key, is_tombstone) = (write.topic, &write.key, write.value.is_none());
    stage.world.note(format_args!("write {id} is {topic}/{offset}: {key:?} {is_tombstone}"));
    stage.world.acknowledged.set(stage.world.acknowledged.get() + 1);
}

fn decide(stage: &Stage, ids: &[usize], fate: Fate) {
    ids.iter().for_each(|id| stage.history.borrow_mut().writes[*id].fate = fate);
}

/// Writes a few records at a time with the SDK.
async fn produce(stage: &Stage, client: &Client, topic: Topic, rng: Rng) -> Result<(), Failure> {
    let producer =
        stage.retry("no producer starts", async || producer(client, topic).await).await?;
    let failed = |error: ClientError| format!("a write to {topic} has failed: {error}");
    while !stage.world.is_load_over() {
        pause(&rng, if topic == DRAFTS { 500..=1_500 } else { 200..=800 }).await;
        if stage.paused.get() == Some(topic) {
            continue;
        }
        let mut deliveries = Vec::new();
        for _ in 0..rng.of(1..=4) {
            let (id, Write { key, value, .. }) = draw(stage, &rng, topic, Fate::Unknown);
            let record = ProducerRecord { value, ..ProducerRecord::default() };
            let record = record.key(key).header(ID, id.to_string());
            deliveries.push((id, producer.send(record).await.map_err(failed)?));
        }
        for (id, delivery) in deliveries {
            acknowledge(stage, id, delivery.await.map_err(failed)?.offset.get());
            decide(stage, &[id], Fate::Committed(stage.world.now()));
        }
    }
    Ok(())
}

/// Runs transactions with Kafka's protocol. None is open in the end.
async fn transact(stage: &Stage) {
    let (mut session, rng) = (Session::new(&stage.world, 0, true), stage.rng(20));
    loop {
        if session.init().await.is_none() {
            continue;
        }
        if stage.world.is_load_over() {
            return;
        }
        while transaction(stage, &mut session, &rng).await.is_some() && !stage.world.is_load_over()
        {
            pause(&rng, 0..=300).await;
        }
    }
}

/// Runs one transaction. Returns `None` if the producer has to restart.
async fn transaction(stage: &Stage, session: &mut Session<'_>, rng: &Rng) -> Option<()> {
    let mut ids = Vec::new();
    for topic in [BALANCES].into_iter().chain(rng.percent(25).then_some(EVENTS)) {
        let (id, Write { key, value, .. }) = draw(stage, rng, topic, Fate::Aborted);
        let text = id.to_string();
        let header = HeaderRef { key: ID.as_bytes(), value: Some(text.as_bytes()) };
        let record =
            RecordRef { key: Some(&key[..]), value: value.as_deref(), timestamp: Timestamp::EPOCH };
        acknowledge(stage, id, session.produce((topic, 0), record, &[header]).await?);
        ids.push(id);
    }
    if rng.percent(3) {
        // Some of these transactions exceed their timeout.
        stage.count("transactions_left_open");
        pause(rng, if rng.percent(20) { 6_000..=7_500 } else { 500..=2_500 }).await;
        if rng.percent(50) {
            return None;
        }
    }
    if rng.percent(25) {
        return session.end(false).await.map(|()| stage.count("transactions_aborted"));
    }
    decide(stage, &ids, Fate::Unknown);
    session.end(true).await?;
    decide(stage, &ids, Fate::Committed(stage.world.now()));
    stage.count("transactions_committed");
    Some(())
}
