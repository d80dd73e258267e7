//! A member of the group that copies entries exactly once. It crashes at any point of a commit, and
//! leaves its transaction open then.

use std::cell::Cell;
use std::time::Duration;

use duramen_client::{
    BatchOutcome, ClientError, GroupOptions, GroupSubscription, Pipeline, PipelineBatch,
    ProducerRecord, Start, Transaction, TransactionalProducer,
};
use tokio::time::{sleep, timeout};

use super::{note_error, start_producer};
use crate::simulation::clients::{RETRY, connect};
use crate::simulation::plan::{COPIES, DEBITS};
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// The number of the first copier's client and of its random generator.
const FIRST: u64 = 930;

struct Copier<'a> {
    world: &'a World,
    is_done: &'a Cell<bool>,
    id: String,
    rng: &'a Rng,
    producer: TransactionalProducer,
}

pub(super) async fn run(world: &World, is_done: &Cell<bool>, number: u64) {
    let Some(client) = connect(world, FIRST + number).await else { return };
    let rng = Rng::new(world.plan.seed, FIRST + number);
    let id = format!("copier-{number}");
    // An open transaction of a crashed copier. Dropping it would roll it back.
    let mut _left_open = None;
    while let Some(producer) = start_producer(world, &client, &id).await {
        if is_done.get() {
            return;
        }
        let session = Duration::from_secs(3);
        let options = GroupOptions { start: Start::First, session, ..GroupOptions::default() };
        let topics = GroupSubscription::topics([DEBITS]);
        match Box::pin(client.pipeline("copiers", topics, options)).await {
            Ok(pipeline) => {
                let copier = Copier { world, is_done, id: id.clone(), rng: &rng, producer };
                _left_open = Box::pin(copier.copy_all(pipeline)).await;
            }
            Err(error) => note_error(world, &id, &error),
        }
        sleep(RETRY + Duration::from_millis(rng.of(0..=2_000))).await;
    }
}

impl Copier<'_> {
    /// Copies until the end, or until the process needs a restart. Returns its last transaction.
    async fn copy_all(&self, mut pipeline: Pipeline) -> Option<Transaction> {
        while !self.is_done.get() && !self.world.is_violated() {
            let batch = match timeout(RETRY, pipeline.next_batch(20)).await {
                Err(_) => continue,
                Ok(None) => return None,
                Ok(Some(Err(error))) => {
                    self.world.note(format_args!("{} could not read: {error}", self.id));
                    return None;
                }
                Ok(Some(Ok(batch))) => batch,
            };
            // Both ways to commit a batch must exclude each other.
            if self.rng.percent(15) {
                let outputs = copies(&batch).into_iter().map(|record| (COPIES, record));
                self.record(Box::pin(batch.commit(outputs)).await);
                continue;
            }
            let mut transaction = match Box::pin(self.producer.begin()).await {
                Ok(transaction) => transaction,
                Err(error) => {
                    note_error(self.world, &self.id, &error);
                    return None;
                }
            };
            let crashes = !self.world.is_load_over() && self.rng.percent(8);
            let life =
                if crashes { Duration::from_millis(self.rng.of(1..=250)) } else { Duration::MAX };
            match timeout(life, Box::pin(copy(&mut transaction, batch))).await {
                Ok(result) => self.record(result),
                Err(_) => {
                    self.world.count("native_crashes");
                    return Some(transaction);
                }
            }
        }
        None
    }

    fn record(&self, result: Result<BatchOutcome, ClientError>) {
        match result {
            Ok(BatchOutcome::Committed) => self.world.count("native_batches"),
            Ok(BatchOutcome::Fenced) => self.world.count("native_batches_fenced"),
            Err(error) => note_error(self.world, &self.id, &error),
        }
    }
}

async fn copy(
    transaction: &mut Transaction,
    batch: PipelineBatch<'_>,
) -> Result<BatchOutcome, ClientError> {
    for record in copies(&batch) {
        Box::pin(transaction.send(COPIES, &record)).await?;
    }
    Box::pin(transaction.commit_with(batch)).await
}

fn copies(batch: &PipelineBatch<'_>) -> Vec<ProducerRecord> {
    let mut copies = Vec::new();
    for record in batch.records() {
        let value = record.value.clone().unwrap_or_default();
        copies.push(ProducerRecord::new(value).partition(record.partition));
    }
    copies
}
