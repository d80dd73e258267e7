//! The producer, which also reports the failures of records whose deliveries were discarded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_client::{self as sdk, ClientError, PartitionId, ProducerRecord};
use duramen_env::panics::lock;
use futures::{FutureExt, TryFutureExt};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, Effect, within};
use crate::descriptions::Stored;
use crate::error::convert;
use crate::log;
use crate::record::{add_queue_headers, outgoing};
use crate::runtime::Local;
use crate::target::Target;
use crate::time_headers::TimeHeaderCheck;

const STORE: &str = "store the record";

/// A record that a producer has accepted. `Producer.wait` returns its result.
#[pyclass(frozen, module = "duramen")]
pub(crate) struct Delivery(Local<sdk::Delivery>);

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Producer(Local<Arc<Shared>>);

struct Shared {
    producer: Target,
    /// Empty in a producer for many topics.
    topic: String,
    time_headers: TimeHeaderCheck,
    batches: Mutex<Batches>,
}

#[derive(Default)]
struct Batches {
    /// One delivery of each batch whose result was not examined yet, with its topic.
    pending: Vec<(String, sdk::Delivery)>,
    /// The partitions whose newest batch is not pending, because `send_now` has begun it and reports
    /// its result.
    untracked: BTreeMap<String, BTreeSet<PartitionId>>,
    /// The first failure of each topic that was not reported yet.
    failures: BTreeMap<String, ClientError>,
}

/// The end of a flush or a close. Becomes `None`, or an exception with a note for each failed topic.
struct Report {
    error: Option<ClientError>,
    failures: BTreeMap<String, ClientError>,
}

impl<'py> IntoPyObject<'py> for Report {
    type Target = PyAny;
    type Output = Any<'py>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Any<'py>> {
        let Some(error) = self.error.or_else(|| self.failures.values().next().cloned()) else {
            return Ok(py.None().into_bound(py));
        };
        let error = convert(error);
        for (topic, failure) in self.failures {
            let note = format!("records for {topic} have failed: {failure}");
            error.value(py).call_method1("add_note", (note,))?;
        }
        Err(error)
    }
}

impl Batches {
    fn examine(&mut self) {
        self.pending.retain_mut(|(topic, delivery)| {
            let Some(result) = delivery.now_or_never() else { return true };
            if let Err(error) = result {
                self.failures.entry(std::mem::take(topic)).or_insert(error);
            }
            false
        });
    }

    fn add(&mut self, topic: &str, delivery: sdk::Delivery) {
        if self.pending.len() == self.pending.capacity() {
            self.examine();
            // Keeps the cost for each batch constant.
            self.pending.reserve(self.pending.len());
        }
        self.pending.push((topic.to_owned(), delivery));
    }
}

impl Shared {
    fn track(&self, topic: &str, delivery: sdk::Delivery) -> Delivery {
        let mut batches = lock(&self.batches);
        let untracked = batches.untracked.get_mut(topic);
        let was_untracked = untracked.is_some_and(|it| it.remove(&delivery.partition()));
        if was_untracked || delivery.starts_batch() {
            batches.add(topic, delivery.clone());
        }
        Delivery(Local::new(delivery))
    }

    fn report(&self, error: Option<ClientError>) -> Report {
        let mut batches = lock(&self.batches);
        batches.examine();
        Report { error, failures: std::mem::take(&mut batches.failures) }
    }

    async fn send(
        &self,
        topic: &str,
        record: ProducerRecord,
    ) -> Result<sdk::Delivery, ClientError> {
        self.time_headers.check(topic, &record).await?;
        self.producer.send(topic, record).await
    }
}

/// The record of a `send_now`. If that call ends without a result, the next flush reports it.
struct Awaited<'a> {
    batches: &'a Mutex<Batches>,
    topic: &'a str,
    unreported: Option<sdk::Delivery>,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        if let Some(delivery) = self.unreported.take() {
            lock(self.batches).add(self.topic, delivery);
        }
    }
}

impl Producer {
    pub(crate) fn new(producer: Target, topic: String, time_headers: TimeHeaderCheck) -> Self {
        Self(Local::new(Arc::new(Shared {
            producer,
            topic,
            time_headers,
            batches: Mutex::default(),
        })))
    }
}

#[derive(IntoPyObject)]
enum Sent {
    Accepted(Delivery),
    Waiting(Call),
}

/// The usual arguments of `send`: value, key, headers, partition and timestamp.
type Fields<'py> = (Any<'py>, Any<'py>, Any<'py>, Any<'py>, Any<'py>);

#[pymethods]
impl Producer {
    /// Returns the delivery, or a call if the record has to wait. Keywords would be slower.
    fn send(&self, fields: Fields<'_>, rare: &Keywords<'_>) -> PyResult<Sent> {
        self.send_to(&self.0.get()?.topic, fields, rare)
    }

    fn send_to(&self, topic: &str, fields: Fields<'_>, rare: &Keywords<'_>) -> PyResult<Sent> {
        let shared = self.0.get()?;
        let (value, key, headers, partition, timestamp) = fields;
        let mut record = ProducerRecord {
            value: read("value", &value)?,
            key: read("key", &key)?,
            headers: read::<Option<_>>("headers", &headers)?.unwrap_or_default(),
            partition: read("partition", &partition)?,
            timestamp: read("timestamp", &timestamp)?,
        };
        let mut timeout = None;
        if !rare.is_empty() {
            (record, timeout) = Options::parse(Some(rare), |options| {
                Ok((add_queue_headers(record, options)?, options.get("timeout")?))
            })?;
        }
        if shared.time_headers.passes(&record) && !log::is_pending() {
            match shared.producer.try_send(topic, &record) {
                Ok(delivery) => return Ok(Sent::Accepted(shared.track(topic, delivery))),
                // The topic or the partition may be new.
                Err(ClientError::BufferFull | ClientError::UnknownPartition { .. }) => {}
                Err(error) => return Err(convert(error)),
            }
        }
        let shared = Arc::clone(shared);
        let topic = topic.to_owned();
        Ok(Sent::Waiting(Call::inline(async move {
            let send = shared.send(&topic, record);
            let delivery = within(timeout, "buffer the record", Effect::Impossible, send).await?;
            Ok(shared.track(&topic, delivery))
        })))
    }

    /// Sends a record without lingering, and waits until it is stored.
    #[pyo3(signature = (value, **options))]
    fn send_now(&self, value: &Any<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        self.send_now_to(self.0.get()?.topic.clone(), value, options)
    }

    /// Sends a record without lingering, and waits until it is stored.
    #[pyo3(signature = (topic, value, **options))]
    fn send_now_to(
        &self,
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let (record, timeout) = Options::parse(options, |options| {
            Ok((outgoing(value, options)?, options.get("timeout")?))
        })?;
        let shared = Arc::clone(self.0.get()?);
        let send = async move {
            let delivery = shared.send(&topic, record).await?;
            if delivery.starts_batch() {
                let mut batches = lock(&shared.batches);
                batches.untracked.entry(topic.clone()).or_default().insert(delivery.partition());
            }
            let mut awaited = Awaited {
                batches: &shared.batches,
                topic: &topic,
                unreported: Some(delivery.clone()),
            };
            shared.producer.end_linger(&topic, delivery.partition());
            let result = delivery.await;
            awaited.unreported = None;
            result.map(Stored::from)
        };
        Ok(Call::inline(within(timeout, STORE, Effect::Possible, send)))
    }

    /// Waits until a record is stored, and returns where.
    #[pyo3(signature = (delivery, *, timeout = None))]
    fn wait(&self, delivery: &Delivery, timeout: Option<&Any<'_>>) -> PyResult<Call> {
        let stored = delivery.0.get()?.clone().map_ok(Stored::from);
        Ok(Call::inline(within(limit(timeout)?, STORE, Effect::Possible, stored)))
    }

    /// Waits for all records. Raises the first failure since the previous flush. After `timeout`,
    /// the producer keeps trying.
    #[pyo3(signature = (*, timeout = None))]
    fn flush(&self, timeout: Option<&Any<'_>>) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        let flush = async move {
            shared.producer.flush().await;
            Ok(shared.report(None))
        };
        Ok(Call::inline(within(limit(timeout)?, "store all records", Effect::Possible, flush)))
    }

    /// After `timeout`, the producer gives up its records.
    #[pyo3(signature = (timeout = None))]
    fn close(&self, timeout: Option<&Any<'_>>) -> PyResult<Call> {
        let limit = limit(timeout)?;
        let shared = Arc::clone(self.0.get()?);
        // Delivers the records even if the call is cancelled and the producer is dropped.
        crate::runtime::spawn(shared.producer.clone().close(None))?.detach();
        Ok(Call::inline(async move {
            let error = shared.producer.clone().close(limit).await.err();
            if matches!(error, Some(ClientError::Unfinished { .. })) {
                // This error stands for the records that were given up.
                let mut batches = lock(&shared.batches);
                batches.examine();
                batches.pending.clear();
            }
            // `Closed` means that an earlier call has given up, and has reported that.
            Ok(shared.report(error.filter(|it| !matches!(it, ClientError::Closed { .. }))))
        }))
    }

    /// Whether records of this process are in flight, or have failed without a report.
    fn needs_flush(&self) -> bool {
        self.is_sending() || self.0.get().is_ok_and(|it| !lock(&it.batches).failures.is_empty())
    }

    /// Whether records of this process are in flight.
    fn is_sending(&self) -> bool {
        self.0.get().is_ok_and(|shared| {
            let mut batches = lock(&shared.batches);
            batches.examine();
            !batches.pending.is_empty()
        })
    }
}

fn limit(timeout: Option<&Any<'_>>) -> PyResult<Option<Duration>> {
    timeout.map(|timeout| read("timeout", timeout)).transpose()
}
