//! The producer, which also reports the failures of records whose deliveries were discarded.

use std::sync::{Arc, Mutex};

use duramen_client::{self as sdk, ClientError, ProducerRecord};
use duramen_env::panics::lock;
use futures::{FutureExt, TryFutureExt};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, NONE};
use crate::descriptions::Stored;
use crate::error::convert;
use crate::record::outgoing;
use crate::runtime::Local;

/// A record that a producer has accepted. `Producer.wait` returns its result.
#[pyclass(frozen, module = "duramen")]
pub(crate) struct Delivery(Local<sdk::Delivery>);

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Producer(Local<Arc<Shared>>);

struct Shared {
    producer: sdk::Producer,
    batches: Mutex<Batches>,
}

#[derive(Default)]
struct Batches {
    /// One delivery of each batch whose result was not examined yet.
    pending: Vec<sdk::Delivery>,
    /// The first failure that was not reported yet.
    failure: Option<ClientError>,
}

impl Batches {
    fn examine(&mut self) -> &mut Option<ClientError> {
        self.pending.retain_mut(|delivery| {
            let Some(result) = delivery.now_or_never() else { return true };
            self.failure = self.failure.take().or(result.err());
            false
        });
        &mut self.failure
    }
}

impl Shared {
    fn track(&self, delivery: sdk::Delivery) -> Delivery {
        if delivery.starts_batch() {
            let mut batches = lock(&self.batches);
            if batches.pending.len() == batches.pending.capacity() {
                batches.examine();
                // Keeps the cost for each batch constant.
                let remaining = batches.pending.len();
                batches.pending.reserve(remaining);
            }
            batches.pending.push(delivery.clone());
        }
        Delivery(Local::new(delivery))
    }

    fn report(&self) -> Result<(), ClientError> {
        lock(&self.batches).examine().take().map_or(Ok(()), Err)
    }
}

impl Producer {
    pub(crate) fn new(producer: sdk::Producer) -> Self {
        Self(Local::new(Arc::new(Shared { producer, batches: Mutex::default() })))
    }
}

#[derive(IntoPyObject)]
enum Sent {
    Accepted(Delivery),
    Waiting(Call),
}

#[pymethods]
impl Producer {
    /// Returns the delivery, or a call if the record has to wait. Keywords would be slower.
    fn send(
        &self,
        value: &Any<'_>,
        key: &Any<'_>,
        headers: &Any<'_>,
        partition: &Any<'_>,
        timestamp: &Any<'_>,
    ) -> PyResult<Sent> {
        let shared = self.0.get()?;
        let record = ProducerRecord {
            value: read("value", value)?,
            key: read("key", key)?,
            headers: read::<Option<_>>("headers", headers)?.unwrap_or_default(),
            partition: read("partition", partition)?,
            timestamp: read("timestamp", timestamp)?,
        };
        match shared.producer.try_send(&record) {
            Ok(delivery) => Ok(Sent::Accepted(shared.track(delivery))),
            // The partition may be new.
            Err(ClientError::BufferFull | ClientError::UnknownPartition { .. }) => {
                let shared = Arc::clone(shared);
                let send = async move { Ok(shared.track(shared.producer.send(record).await?)) };
                Ok(Sent::Waiting(Call::inline(send)))
            }
            Err(error) => Err(convert(error)),
        }
    }

    /// Sends a record without lingering, and waits until it is stored.
    #[pyo3(signature = (value, **options))]
    fn send_now(&self, value: &Any<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let record = Options::parse(options, |options| outgoing(value, options))?;
        let shared = Arc::clone(self.0.get()?);
        Ok(Call::inline(async move {
            let delivery = shared.producer.send(record).await?;
            shared.track(delivery.clone());
            shared.producer.end_linger(delivery.partition());
            delivery.await.map(Stored::from)
        }))
    }

    /// Waits until a record is stored, and returns where.
    fn wait(&self, delivery: &Delivery) -> PyResult<Call> {
        Ok(Call::inline(delivery.0.get()?.clone().map_ok(Stored::from)))
    }

    /// Waits for all records. Raises the first failure since the previous flush.
    fn flush(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        Ok(Call::inline(async move {
            shared.producer.flush().await;
            shared.report().map(|()| NONE)
        }))
    }

    fn close(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        // Delivers the records even if the call is cancelled and the producer is dropped.
        crate::runtime::spawn(shared.producer.clone().close())?.detach();
        Ok(Call::inline(async move {
            let closed = shared.producer.clone().close().await;
            shared.report().and(closed).map(|()| NONE)
        }))
    }

    /// Whether records of this process are in flight, or have failed without a report.
    fn needs_flush(&self) -> bool {
        self.0.get().is_ok_and(|shared| {
            let mut batches = lock(&shared.batches);
            batches.examine().is_some() || !batches.pending.is_empty()
        })
    }
}
