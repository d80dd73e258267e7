//! Transactions and their producer.
//!
//! A call can fail or be cancelled before it reaches the Rust transaction. It then stays counted as
//! missing, and the transaction cannot commit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use duramen_client::{
    self as sdk, BatchOutcome, ClientError, GroupOffset, NamedPartition, Offset, PartitionId,
    TransactionOptions, TransactionOutcome,
};
use duramen_env::panics::lock;
use pyo3::prelude::*;
use tokio::sync::MutexGuard;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, Effect, NONE, within};
use crate::error::convert;
use crate::pipeline::{Ending, Pipeline};
use crate::record::outgoing;
use crate::runtime::{Local, spawn};
use crate::time_headers::TimeHeaderCheck;

const INCOMPLETE: ClientError = ClientError::TransactionAborted {
    reason: "because a call has failed or was cancelled",
    source: None,
};

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct TransactionalProducer(Local<Arc<Opened>>);

struct Opened {
    /// `None` after `close`.
    producer: Mutex<Option<sdk::TransactionalProducer>>,
    time_headers: Arc<TimeHeaderCheck>,
    newest: Mutex<Weak<Begun>>,
}

impl TransactionalProducer {
    pub(crate) async fn open(
        client: sdk::Client,
        id: String,
        options: TransactionOptions,
    ) -> Result<Self, ClientError> {
        let producer = client.transactional_producer(&id, options).await?;
        Ok(Self(Local::new(Arc::new(Opened {
            producer: Mutex::new(Some(producer)),
            time_headers: Arc::new(TimeHeaderCheck::new(&client)),
            newest: Mutex::default(),
        }))))
    }
}

#[pymethods]
impl TransactionalProducer {
    /// Begins a transaction. If one is open, waits for its end, for at most `request_timeout`.
    fn begin(&self) -> PyResult<Call> {
        let opened = Arc::clone(self.0.get()?);
        let producer = lock(&opened.producer).clone();
        let producer = producer.ok_or_else(|| convert(ClientError::Closed { what: "producer" }))?;
        Call::spawn(async move {
            let begun = Arc::new(Begun {
                transaction: producer.begin().await?.into(),
                time_headers: Arc::clone(&opened.time_headers),
                calls: Mutex::default(),
            });
            *lock(&opened.newest) = Arc::downgrade(&begun);
            Ok(Transaction(Local::new(begun)))
        })
    }

    #[pyo3(signature = (timeout=None))]
    fn close(&self, timeout: Option<&Any<'_>>) -> PyResult<Call> {
        let timeout = timeout.map(|it| read("timeout", it)).transpose()?;
        let opened = self.0.get()?;
        let producer = lock(&opened.producer).take();
        let forgotten = lock(&opened.newest).upgrade().filter(|it| !lock(&it.calls).is_ending);
        let closing = async move {
            let Some(producer) = producer else { return Ok(NONE) };
            let Some(begun) = forgotten else { return producer.close().await.map(|()| NONE) };
            begun.transaction.lock().await.abort().await?;
            let reason = "because its producer was closed before a commit";
            Err(ClientError::TransactionAborted { reason, source: None })
        };
        Call::shielded(within(timeout, "end the last transaction", Effect::Possible, closing))
    }
}

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Transaction(Local<Arc<Begun>>);

/// What the calls of a transaction share.
pub(crate) struct Begun {
    transaction: tokio::sync::Mutex<sdk::Transaction>,
    time_headers: Arc<TimeHeaderCheck>,
    calls: Mutex<Calls>,
}

#[derive(Default)]
struct Calls {
    /// The calls that add something, and have not reached the Rust transaction.
    missing: usize,
    /// Whether the program has asked for a commit or an abort.
    is_ending: bool,
    /// Whether it has called `commit_with`.
    has_batch: bool,
}

impl Begun {
    /// Returns the transaction for a call that was counted. That call must follow at once.
    async fn arrive(&self) -> MutexGuard<'_, sdk::Transaction> {
        let transaction = self.transaction.lock().await;
        lock(&self.calls).missing -= 1;
        transaction
    }

    fn is_complete(&self) -> bool {
        lock(&self.calls).missing == 0
    }

    async fn commit(&self) -> Result<(), ClientError> {
        let mut transaction = self.transaction.lock().await;
        if self.is_complete() {
            return transaction.commit().await;
        }
        match transaction.abort().await? {
            TransactionOutcome::Committed => Ok(()),
            TransactionOutcome::Aborted => Err(INCOMPLETE),
        }
    }

    pub(crate) async fn commit_with(
        &self,
        batch: sdk::PipelineBatch<'_>,
    ) -> Result<BatchOutcome, ClientError> {
        let mut transaction = self.arrive().await;
        if self.is_complete() {
            return transaction.commit_with(batch).await;
        }
        transaction.abort().await?;
        Err(INCOMPLETE)
    }
}

impl Transaction {
    fn for_adding(&self) -> PyResult<Arc<Begun>> {
        let begun = Arc::clone(self.0.get()?);
        lock(&begun.calls).missing += 1;
        Ok(begun)
    }

    fn for_ending(&self) -> PyResult<Arc<Begun>> {
        let begun = Arc::clone(self.0.get()?);
        lock(&begun.calls).is_ending = true;
        Ok(begun)
    }
}

#[pymethods]
impl Transaction {
    /// Adds a record. It is sent with the commit, or when its batch is full.
    #[pyo3(signature = (topic, value, **options))]
    fn send(
        &self,
        topic: &Any<'_>,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let begun = self.for_adding()?;
        let topic: String = read("topic", topic)?;
        let record = Options::parse(options, |options| outgoing(value, options))?;
        Ok(Call::inline(async move {
            begun.time_headers.check(&topic, &record).await?;
            begun.arrive().await.send(&topic, &record).await.map(|()| NONE)
        }))
    }

    /// Adds the next offset of each partition for a group without members.
    fn add_offsets(&self, group: &Any<'_>, topic: &Any<'_>, offsets: &Any<'_>) -> PyResult<Call> {
        let begun = self.for_adding()?;
        let group: String = read("group", group)?;
        let topic: String = read("topic", topic)?;
        let given: BTreeMap<PartitionId, Offset> = read("offsets", offsets)?;
        let mut offsets = Vec::new();
        for (partition, offset) in given {
            offsets.push(GroupOffset::new(NamedPartition::new(topic.as_str(), partition), offset));
        }
        Ok(Call::inline(async move {
            begun.arrive().await.add_offsets(&group, &offsets).await.map(|()| NONE)
        }))
    }

    /// Commits the transaction. After `UnknownOutcomeError`, call it again to learn the outcome,
    /// unless the error's code is "PRODUCER_FENCED".
    fn commit(&self) -> PyResult<Call> {
        let begun = self.for_ending()?;
        Call::spawn(async move { begun.commit().await.map(|()| NONE) })
    }

    fn commit_with(&self, pipeline: &Any<'_>, batch: &Any<'_>) -> PyResult<Call> {
        let begun = self.for_ending()?;
        if std::mem::replace(&mut lock(&begun.calls).has_batch, true) {
            return Call::spawn(async move { begun.commit().await.map(|()| true) });
        }
        let ending = Ending::Transaction(self.for_adding()?);
        let pipeline = pipeline.cast::<Pipeline>()?;
        pipeline.get().end_batch(batch, ending)
    }

    /// Aborts the transaction. Returns "committed" if an earlier commit has succeeded.
    fn abort(&self) -> PyResult<Call> {
        let begun = self.for_ending()?;
        Call::spawn(async move {
            match begun.transaction.lock().await.abort().await? {
                TransactionOutcome::Committed => Ok("committed"),
                TransactionOutcome::Aborted => Ok("aborted"),
            }
        })
    }

    fn is_ending(&self) -> PyResult<bool> {
        Ok(lock(&self.0.get()?.calls).is_ending)
    }

    fn close(&self) -> PyResult<Call> {
        let begun = self.for_ending()?;
        spawn(async move { drop(begun.transaction.lock().await.abort().await) })?.detach();
        Ok(Call::inline(async { Ok(NONE) }))
    }
}
