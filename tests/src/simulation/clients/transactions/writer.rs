//! A producer that commits, aborts, drops and cancels transactions, outlasts their timeout, and is
//! replaced in the middle of one.

use std::cell::RefCell;
use std::time::Duration;

use duramen_checker::transactions::{Entry, TransactionHistory, Verdict};
use duramen_client::{
    Client, ClientError, ErrorKind, GroupOffset, NamedPartition, Offset, PartitionId,
    ProducerRecord, Transaction, TransactionOutcome, TransactionalProducer,
};
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, note_error, start_producer};
use crate::simulation::clients::{RETRY, connect};
use crate::simulation::plan::{CREDITS, DEBITS};
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// The number of the first writer's client and of its random generator.
const FIRST: u64 = 920;

/// Two such records do not fit into one batch.
const LARGE_BYTES: usize = 35_000;

/// The transactional id of a writer, and the name of its group.
pub(super) fn name(number: u64) -> String {
    format!("ledger-{number}")
}

pub(super) struct Writer<'a> {
    world: &'a World,
    history: &'a RefCell<TransactionHistory>,
    number: u64,
    rng: Rng,
    client: Client,
    producer: TransactionalProducer,
    /// A transaction with an unknown outcome, which is asked again after the next one.
    doubtful: Option<(u64, Transaction)>,
}

impl<'a> Writer<'a> {
    pub(super) async fn run(
        world: &'a World,
        history: &'a RefCell<TransactionHistory>,
        number: u64,
    ) {
        let Some(client) = connect(world, FIRST + number).await else { return };
        let Some(producer) = start_producer(world, &client, &name(number)).await else { return };
        let rng = Rng::new(world.plan.seed, FIRST + number);
        let mut writer = Self { world, history, number, rng, client, producer, doubtful: None };
        while !world.is_load_over() {
            match Box::pin(writer.producer.begin()).await {
                Ok(transaction) => Box::pin(writer.transact(transaction)).await,
                Err(ClientError::ProducerReplaced { .. }) => writer.replace().await,
                Err(error) => {
                    writer.note(&error);
                    sleep(RETRY).await;
                }
            }
            sleep(Duration::from_millis(writer.rng.of(0..=300))).await;
        }
        // The last transaction then has its verdict everywhere.
        writer.replace().await;
    }

    async fn replace(&mut self) {
        if let Some(next) = start_producer(self.world, &self.client, &name(self.number)).await {
            self.producer = next;
        }
    }

    async fn transact(&mut self, mut transaction: Transaction) {
        let count = self.rng.of(1..=5);
        let number = self.history.borrow_mut().begin(self.number, count);
        let verdict = match Box::pin(self.fill(&mut transaction, number, count)).await {
            Ok(()) => Box::pin(self.end(&mut transaction)).await,
            Err(error) => {
                self.note(&error);
                // A careless program commits anyway.
                let verdict = self.commit(&mut transaction).await;
                if verdict != Verdict::Aborted {
                    self.world
                        .violated(format!("transaction {number} is {verdict:?} after {error}"));
                }
                verdict
            }
        };
        self.record(number, verdict);
        if let Some((earlier, mut transaction)) = self.doubtful.take() {
            let verdict = self.commit(&mut transaction).await;
            self.record(earlier, verdict);
        }
        if verdict == Verdict::Unknown {
            self.doubtful = Some((number, transaction));
        }
    }

    async fn fill(
        &self,
        transaction: &mut Transaction,
        number: u64,
        count: u64,
    ) -> Result<(), ClientError> {
        let bytes = if self.rng.percent(3) { LARGE_BYTES } else { 0 };
        for place in 0..count {
            let (topic, partition) = self.rng.pick(&[(DEBITS, 0), (DEBITS, 1), (CREDITS, 0)]);
            let value = Entry { transaction: number, place }.encode(bytes);
            let record = ProducerRecord::new(value).partition(PartitionId::new(partition));
            Box::pin(transaction.send(topic, &record)).await?;
        }
        let partition = NamedPartition::new(CREDITS, PartitionId::ZERO);
        let offsets = [GroupOffset::new(partition, Offset::new(number))];
        Box::pin(transaction.add_offsets(&name(self.number), &offsets)).await
    }

    async fn end(&mut self, transaction: &mut Transaction) -> Verdict {
        match self.rng.of(1..=40) {
            1..=3 => self.abort(transaction).await,
            4 | 5 => {
                // Its drop aborts it.
                Verdict::Aborted
            }
            6..=11 => {
                let patience = Duration::from_millis(self.rng.of(1..=250));
                match timeout(patience, self.commit(transaction)).await {
                    Ok(verdict) => verdict,
                    Err(_) => self.after_cancellation(transaction).await,
                }
            }
            12 if self.number == 0 => {
                sleep(TIMEOUT + Duration::from_millis(self.rng.of(0..=2_500))).await;
                let verdict = self.commit(transaction).await;
                if verdict == Verdict::Aborted {
                    self.world.count("native_timeouts");
                }
                verdict
            }
            13 => {
                self.replace().await;
                let verdict = self.commit(transaction).await;
                if verdict == Verdict::Committed && !self.world.is_violated() {
                    self.world.violated(format!("a replaced {} has committed", name(self.number)));
                }
                self.world.count("native_zombies");
                verdict
            }
            _ => self.commit(transaction).await,
        }
    }

    async fn after_cancellation(&self, transaction: &mut Transaction) -> Verdict {
        match self.rng.of(1..=3) {
            1 => self.commit(transaction).await,
            2 => self.abort(transaction).await,
            _ => Verdict::Unknown,
        }
    }

    async fn commit(&self, transaction: &mut Transaction) -> Verdict {
        match Box::pin(transaction.commit()).await {
            Ok(()) => Verdict::Committed,
            Err(error) => self.verdict_after(&error),
        }
    }

    async fn abort(&self, transaction: &mut Transaction) -> Verdict {
        match Box::pin(transaction.abort()).await {
            Ok(TransactionOutcome::Committed) => Verdict::Committed,
            Ok(TransactionOutcome::Aborted) => Verdict::Aborted,
            Err(error) => self.verdict_after(&error),
        }
    }

    fn verdict_after(&self, error: &ClientError) -> Verdict {
        self.note(error);
        if error.kind() == ErrorKind::UnknownOutcome { Verdict::Unknown } else { Verdict::Aborted }
    }

    fn record(&self, number: u64, verdict: Verdict) {
        self.world.note(format_args!("native transaction {number}: {verdict:?}"));
        self.history.borrow_mut().answered(number, verdict);
        self.world.count(match verdict {
            Verdict::Committed => "native_committed",
            Verdict::Aborted => "native_aborted",
            Verdict::Unknown => "native_unknown",
        });
        if verdict == Verdict::Committed {
            self.world.acknowledged.update(|count| count + 1);
            self.world.advance("native transactions");
            self.world.answered(CREDITS, 0);
        }
    }

    fn note(&self, error: &ClientError) {
        note_error(self.world, &name(self.number), error);
    }
}
