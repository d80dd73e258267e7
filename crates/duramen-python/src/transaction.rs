//! Transactions and their producer.
//!
//! A call can fail or be cancelled before it reaches the Rust transaction. It then stays counted as
//! missing, so that no commit can overtake the abort which it starts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use duramen_client::{
    self as sdk, BatchOutcome, ClientError, GroupOffset, NamedPartition, Offset, PartitionId,
    TransactionOptions, TransactionOutcome,
};
use duramen_env::Tasks;
use duramen_env::panics::lock;
use pyo3::prelude::*;
use tokio::runtime::Handle;
use tokio::sync::MutexGuard;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, Effect, NONE, within};
use crate::error::convert;
use crate::pipeline::{Ending, Pipeline};
use crate::record::outgoing;
use crate::runtime::Local;
use crate::time_headers::TimeHeaderCheck;

const CLOSED: ClientError = ClientError::Closed { what: "producer" };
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
    /// Without `wait_for_room`, it fails at once with the code `OVERLOADED` if a queue is full.
    #[pyo3(signature = (*, wait_for_room=true))]
    fn begin(&self, wait_for_room: bool) -> PyResult<Call> {
        let opened = Arc::clone(self.0.get()?);
        let producer = lock(&opened.producer).clone();
        let producer = producer.ok_or_else(|| convert(CLOSED))?;
        Call::spawn(async move {
            let transaction = producer.wait_for_room(wait_for_room).begin().await?;
            if lock(&opened.producer).is_none() {
                return Err(CLOSED);
            }
            let begun = Arc::new(Begun {
                transaction: transaction.into(),
                runtime: Handle::current(),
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
            if begun.abort().await? == TransactionOutcome::Committed {
                return Ok(NONE);
            }
            let reason = "because its producer was closed before a commit";
            Err(ClientError::TransactionAborted { reason, source: None })
        };
        Call::shielded(within(timeout, "end the last transaction", Effect::Possible, closing))
    }
}

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Transaction(Local<Arc<Begun>>);

/// What the calls of a transaction share.
struct Begun {
    transaction: tokio::sync::Mutex<sdk::Transaction>,
    time_headers: Arc<TimeHeaderCheck>,
    calls: Mutex<Calls>,
    runtime: Handle,
}

#[derive(Default)]
struct Calls {
    /// The calls that add something, and have not reached the Rust transaction.
    missing: usize,
    /// Whether the program has asked for a commit or an abort.
    is_ending: bool,
    /// The batch of `commit_with`.
    batch: Option<Py<PyAny>>,
}

impl Begun {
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

    async fn abort(&self) -> Result<TransactionOutcome, ClientError> {
        self.transaction.lock().await.abort().await
    }

    fn abort_soon(self: Arc<Self>) {
        let runtime = self.runtime.clone();
        let _entered = runtime.enter();
        Tasks::real().request("python-abort", async move { drop(self.abort().await) }).detach();
    }
}

/// A call that adds something. Dropping it before it has arrived aborts the transaction.
pub(crate) struct Addition {
    begun: Arc<Begun>,
    has_arrived: bool,
}

impl Addition {
    fn new(begun: &Arc<Begun>) -> Self {
        lock(&begun.calls).missing += 1;
        Self { begun: Arc::clone(begun), has_arrived: false }
    }

    /// Returns the transaction. The call must follow at once.
    async fn arrive(&mut self) -> MutexGuard<'_, sdk::Transaction> {
        let transaction = self.begun.transaction.lock().await;
        lock(&self.begun.calls).missing -= 1;
        self.has_arrived = true;
        transaction
    }

    pub(crate) async fn commit_with(
        mut self,
        batch: sdk::PipelineBatch<'_>,
    ) -> Result<BatchOutcome, ClientError> {
        let begun = Arc::clone(&self.begun);
        let mut transaction = self.arrive().await;
        if begun.is_complete() {
            return transaction.commit_with(batch).await;
        }
        transaction.abort().await?;
        Err(INCOMPLETE)
    }
}

impl Drop for Addition {
    fn drop(&mut self) {
        if !self.has_arrived {
            Arc::clone(&self.begun).abort_soon();
        }
    }
}

impl Transaction {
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
        let mut addition = Addition::new(self.0.get()?);
        let topic: String = read("topic", topic)?;
        let record = Options::parse(options, |options| outgoing(value, options))?;
        Call::eager(async move {
            addition.begun.time_headers.check(&topic, &record).await?;
            addition.arrive().await.send(&topic, &record).await.map(|()| NONE)
        })
    }

    /// Adds the next offset of each partition for a group without members.
    fn add_offsets(&self, group: &Any<'_>, topic: &Any<'_>, offsets: &Any<'_>) -> PyResult<Call> {
        let mut addition = Addition::new(self.0.get()?);
        let group: String = read("group", group)?;
        let topic: String = read("topic", topic)?;
        let given: BTreeMap<PartitionId, Offset> = read("offsets", offsets)?;
        let mut offsets = Vec::new();
        for (partition, offset) in given {
            offsets.push(GroupOffset::new(NamedPartition::new(topic.as_str(), partition), offset));
        }
        Call::eager(async move {
            addition.arrive().await.add_offsets(&group, &offsets).await.map(|()| NONE)
        })
    }

    /// Commits the transaction. After `UnknownOutcomeError`, call it again to learn the outcome,
    /// unless the error's code is "PRODUCER_FENCED".
    fn commit(&self) -> PyResult<Call> {
        let begun = self.for_ending()?;
        Call::spawn(async move { begun.commit().await.map(|()| NONE) })
    }

    fn commit_with(&self, pipeline: &Any<'_>, batch: &Any<'_>) -> PyResult<Call> {
        let begun = self.for_ending()?;
        if lock(&begun.calls).batch.as_ref().is_some_and(|first| batch.is(first)) {
            return Call::spawn(async move { begun.commit().await.map(|()| true) });
        }
        if lock(&begun.calls).batch.is_some() {
            return Err(convert(ClientError::Closed { what: "transaction" }));
        }
        lock(&begun.calls).batch = Some(batch.clone().unbind());
        let ending = Ending::Transaction(Addition::new(&begun));
        let pipeline = pipeline.cast::<Pipeline>()?;
        pipeline.get().end_batch(batch, ending)
    }

    /// Aborts the transaction. Returns "committed" if an earlier commit has succeeded.
    fn abort(&self) -> PyResult<Call> {
        let begun = self.for_ending()?;
        Call::spawn(async move {
            match begun.abort().await? {
                TransactionOutcome::Committed => Ok("committed"),
                TransactionOutcome::Aborted => Ok("aborted"),
            }
        })
    }

    fn is_ending(&self) -> PyResult<bool> {
        Ok(lock(&self.0.get()?.calls).is_ending)
    }

    fn close(&self) -> PyResult<Call> {
        self.for_ending()?.abort_soon();
        Ok(Call::inline(async { Ok(NONE) }))
    }
}
