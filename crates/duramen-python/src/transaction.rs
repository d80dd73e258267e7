//! Transactions and their producer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_client::{
    self as sdk, ClientError, GroupOffset, NamedPartition, Offset, PartitionId, TransactionOptions,
    TransactionOutcome,
};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, Effect, NONE, within};
use crate::error::convert;
use crate::pipeline::{Ending, Pipeline};
use crate::record::outgoing;
use crate::runtime::{Local, spawn};
use crate::time_headers::TimeHeaderCheck;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct TransactionalProducer(Local<Opened>);

struct Opened {
    producer: sdk::TransactionalProducer,
    time_headers: Arc<TimeHeaderCheck>,
    is_closed: AtomicBool,
}

impl TransactionalProducer {
    pub(crate) async fn open(
        client: sdk::Client,
        id: String,
        options: TransactionOptions,
    ) -> Result<Self, ClientError> {
        let producer = client.transactional_producer(&id, options).await?;
        let time_headers = Arc::new(TimeHeaderCheck::new(&client));
        Ok(Self(Local::new(Opened { producer, time_headers, is_closed: AtomicBool::new(false) })))
    }
}

#[pymethods]
impl TransactionalProducer {
    /// Begins a transaction. If another thread or task has one, waits for its end.
    fn begin(&self) -> PyResult<Call> {
        let opened = self.0.get()?;
        if opened.is_closed.load(Ordering::Relaxed) {
            return Err(convert(ClientError::Closed { what: "producer" }));
        }
        let producer = opened.producer.clone();
        let time_headers = Arc::clone(&opened.time_headers);
        Call::spawn(async move {
            let transaction = Arc::new(Mutex::new(producer.begin().await?));
            let is_ending = AtomicBool::new(false);
            Ok(Transaction(Local::new(Begun { transaction, time_headers, is_ending })))
        })
    }

    #[pyo3(signature = (timeout=None))]
    fn close(&self, timeout: Option<&Any<'_>>) -> PyResult<Call> {
        let timeout = timeout.map(|it| read("timeout", it)).transpose()?;
        let opened = self.0.get()?;
        opened.is_closed.store(true, Ordering::Relaxed);
        let closing = opened.producer.clone().close();
        Call::shielded(async move {
            within(timeout, "end the last transaction", Effect::Possible, closing).await?;
            Ok(NONE)
        })
    }
}

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Transaction(Local<Begun>);

struct Begun {
    transaction: Arc<Mutex<sdk::Transaction>>,
    time_headers: Arc<TimeHeaderCheck>,
    /// Whether the program has asked for a commit or an abort.
    is_ending: AtomicBool,
}

impl Transaction {
    fn for_ending(&self) -> PyResult<Arc<Mutex<sdk::Transaction>>> {
        let begun = self.0.get()?;
        begun.is_ending.store(true, Ordering::Relaxed);
        Ok(Arc::clone(&begun.transaction))
    }
}

#[pymethods]
impl Transaction {
    /// Adds a record. It is sent with the commit, or when its batch is full.
    #[pyo3(signature = (topic, value, **options))]
    fn send(
        &self,
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let record = Options::parse(options, |options| outgoing(value, options))?;
        let begun = self.0.get()?;
        let transaction = Arc::clone(&begun.transaction);
        let time_headers = Arc::clone(&begun.time_headers);
        Ok(Call::inline(async move {
            let mut transaction = transaction.lock().await;
            time_headers.check(&topic, &record).await?;
            transaction.send(&topic, &record).await.map(|()| NONE)
        }))
    }

    /// Adds the next offset of each partition for a group without members.
    fn add_offsets(&self, group: String, topic: &str, offsets: &Any<'_>) -> PyResult<Call> {
        let given: BTreeMap<PartitionId, Offset> = read("offsets", offsets)?;
        let mut offsets = Vec::new();
        for (partition, offset) in given {
            offsets.push(GroupOffset::new(NamedPartition::new(topic, partition), offset));
        }
        let transaction = Arc::clone(&self.0.get()?.transaction);
        Ok(Call::inline(async move {
            transaction.lock().await.add_offsets(&group, &offsets).await.map(|()| NONE)
        }))
    }

    /// Commits the transaction. After `UnknownOutcomeError`, call it again to learn the outcome.
    fn commit(&self) -> PyResult<Call> {
        let transaction = self.for_ending()?;
        Call::spawn(async move { transaction.lock().await.commit().await.map(|()| NONE) })
    }

    fn commit_with(&self, pipeline: &Pipeline, batch: &Any<'_>) -> PyResult<Call> {
        let transaction = Arc::clone(&self.0.get()?.transaction);
        let call = pipeline.end_batch(batch, Ending::Transaction(transaction))?;
        self.for_ending()?;
        Ok(call)
    }

    /// Aborts the transaction. Returns "committed" if an earlier commit has succeeded.
    fn abort(&self) -> PyResult<Call> {
        let transaction = self.for_ending()?;
        Call::spawn(async move {
            match transaction.lock().await.abort().await? {
                TransactionOutcome::Committed => Ok("committed"),
                TransactionOutcome::Aborted => Ok("aborted"),
            }
        })
    }

    fn is_ending(&self) -> PyResult<bool> {
        Ok(self.0.get()?.is_ending.load(Ordering::Relaxed))
    }

    /// Aborts the transaction in the background. The producer's next call waits for that.
    fn close(&self) -> PyResult<Call> {
        let transaction = self.for_ending()?;
        spawn(async move { drop(transaction.lock().await.abort().await) })?.detach();
        Ok(Call::inline(async { Ok(NONE) }))
    }
}
