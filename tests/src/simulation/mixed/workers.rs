//! The two programs that turn inputs into outputs: a worker of a queue, and a consumer that deletes
//! the records before its committed offset, as Kafka Streams does with its repartition topics.

use std::cell::Cell;
use std::time::Duration;

use duramen_client::{
    Client, ClientError, Consumer, ConsumerOptions, ConsumerRecord, GroupOffset, Message,
    NamedPartition, Offset, ProducerRecord, Queue, ReceiveOptions, Settled, Start,
};
use futures::FutureExt as _;
use futures::future::try_join3;
use tokio::time::{sleep, timeout};

use super::history::{ANSWERS, ORDERS, output_of};
use super::stage::{Failure, ID, PARTITION, Stage, WORKERS, id_of, pause};
use super::writers::producer;
use crate::simulation::clients::RETRY;

/// How long a worker waits for input before it checks whether the load has ended.
const WAIT: Duration = Duration::from_millis(700);

/// Runs both programs until they have processed all inputs.
pub(super) async fn run(stage: &Stage) -> Result<(), Failure> {
    let (client, committed) = (stage.connect(3).await?, Cell::new(0));
    let jobs = async {
        let (queue, rng) = (client.queue(WORKERS), stage.rng(30));
        while !stage.are_writers_done.get() {
            // Long pauses leave a backlog, which holds compaction and retention back.
            pause(&rng, if rng.percent(10) { 1_000..=4_000 } else { 0..=400 }).await;
            if stage.is_queue_paused.get() {
                continue;
            }
            if let Err(error) = work(&queue, WAIT).await {
                stage.world.note(format_args!("the worker has failed: {error}"));
            }
        }
        finish_queue(stage, &queue).await
    };
    let deletions = async {
        let rng = stage.rng(31);
        while !stage.world.is_load_over() {
            pause(&rng, 500..=2_500).await;
            if !stage.is_metadata_quiet.get() {
                stage.delete_records(&client, ORDERS, committed.get()).await;
            }
        }
        Ok(())
    };
    try_join3(Box::pin(jobs), Box::pin(stream(stage, &client, &committed)), deletions).await?;
    stage.are_workers_done.set(true);
    Ok(())
}

/// Returns the output for an input. The checker reports the output of an input without an id.
fn output(input: &ConsumerRecord) -> ProducerRecord {
    let id = id_of(input).unwrap_or(usize::MAX);
    ProducerRecord::new(output_of(id)).key(input.topic.to_string()).header(ID, id.to_string())
}

/// Receives messages once, and finishes them with their outputs.
async fn work(queue: &Queue, wait: Duration) -> Result<(), ClientError> {
    let messages = queue.receive(ReceiveOptions::default().max_messages(50).max_wait(wait)).await?;
    let settled = |it: &Message| it.settled(Settled::done().send(ANSWERS, output(&it.record)));
    queue.settle(messages.iter().map(settled).collect()).await.map(drop)
}

/// Works until the queue has no open messages and has sent all outputs.
pub(super) async fn finish_queue(stage: &Stage, queue: &Queue) -> Result<(), Failure> {
    let finish = async || {
        work(queue, Duration::ZERO).await.map_err(|error| error.to_string())?;
        let description = queue.describe().await.map_err(|error| error.to_string())?;
        let busy = description.partitions.into_iter().find(|it| {
            let open = it.backlog + it.ready + it.leased + it.waiting + it.dead + it.parked;
            it.error.is_some() || open + it.outbox_bytes > 0
        });
        busy.map_or(Ok(()), |partition| Err(format!("{partition:?}")))
    };
    stage.retry("the queue does not finish", finish).await
}

/// Stores the outputs of orders, and then commits their offsets.
async fn stream(stage: &Stage, client: &Client, committed: &Cell<u64>) -> Result<(), Failure> {
    let outputs =
        stage.retry("no producer starts", async || producer(client, ANSWERS).await).await?;
    let failed = |error: ClientError| format!("a write to {ANSWERS} has failed: {error}");
    let (mut consumer, mut next) = (None, 0);
    while !(stage.are_writers_done.get() && next >= end_of_orders(stage)) {
        let inputs = poll(client, &mut consumer, next).await.unwrap_or_else(|error| {
            stage.world.note(format_args!("the consumer has failed: {error}"));
            Vec::new()
        });
        let Some(last) = inputs.last() else {
            sleep(RETRY).await;
            continue;
        };
        let mut deliveries = Vec::new();
        for input in &inputs {
            deliveries.push(outputs.send(output(input)).await.map_err(failed)?);
        }
        futures::future::try_join_all(deliveries).await.map_err(failed)?;
        next = last.offset.get() + 1;
        let offset = GroupOffset::new(NamedPartition::new(ORDERS, PARTITION), Offset::new(next));
        if client.groups().commit(WORKERS, &[offset], None).await.is_ok_and(|it| it.is_empty()) {
            committed.set(next);
        }
    }
    Ok(())
}

fn end_of_orders(stage: &Stage) -> u64 {
    let history = stage.history.borrow();
    let orders = history.writes.iter().filter(|write| write.topic == ORDERS);
    orders.filter_map(|write| write.offset).max().map_or(0, |last| last + 1)
}

/// Returns the next orders. After an error, the next call starts a new consumer at `next`.
async fn poll(
    client: &Client,
    current: &mut Option<Consumer>,
    next: u64,
) -> Result<Vec<ConsumerRecord>, ClientError> {
    let options = ConsumerOptions::default().start(Start::Offset(Offset::new(next)));
    let mut consumer = match current.take() {
        Some(consumer) => consumer,
        None => client.consumer(ORDERS, options).await?,
    };
    let (mut records, mut record) = (Vec::new(), timeout(WAIT, consumer.next()).await.ok());
    while let Some(Some(result)) = record {
        records.push(result?);
        record = consumer.next().now_or_never();
    }
    *current = Some(consumer);
    Ok(records)
}
