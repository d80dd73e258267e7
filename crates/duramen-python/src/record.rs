//! The records that Python reads and writes.

use std::time::Duration;

use duramen_client::{Bytes, ConsumerRecord, Offset, PartitionId, ProducerRecord, Receipt};
use duramen_client::{RecordHeader, Timestamp};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

use crate::arguments::{Any, Keywords, Options, read};
use crate::descriptions::Time;
use crate::error::invalid;

pub(crate) type HeaderPairs<'a> = Vec<(&'a str, Option<&'a [u8]>)>;

const FIELDS: [&str; 7] =
    ["topic", "value", "key", "headers", "partition", "offset", "timestamp_ms"];

/// A stored record.
#[pyclass(frozen, subclass, module = "duramen")]
pub(crate) struct Record(pub(crate) ConsumerRecord);

impl Record {
    fn parse(topic: String, value: &Any<'_>, options: &mut Options<'_>) -> PyResult<Self> {
        let timestamp = match (options.get("timestamp")?, options.get("timestamp_ms")?) {
            (Some(timestamp), None) => timestamp,
            (None, millis) => Timestamp::from_millis(millis.unwrap_or(0)),
            (Some(_), Some(_)) => {
                return Err(invalid("timestamp", "not be given with timestamp_ms"));
            }
        };
        Ok(Self(ConsumerRecord {
            topic: topic.into(),
            partition: options.or("partition", PartitionId::new(0))?,
            offset: options.or("offset", Offset::new(0))?,
            timestamp,
            key: options.get("key")?,
            value: read("value", value)?,
            headers: options.or("headers", Vec::new())?,
        }))
    }
}

/// Returns the attempt, the deliveries and the state of a message.
fn delivery_of(record: &Bound<'_, Record>) -> Option<(u32, u32, Option<Bytes>)> {
    let message = record.cast::<Message>().ok()?.get();
    Some((message.attempt, message.deliveries, message.state.clone()))
}

#[pymethods]
impl Record {
    #[new]
    #[pyo3(signature = (topic, value, **options))]
    fn new(topic: String, value: &Any<'_>, options: Option<&Keywords<'_>>) -> PyResult<Self> {
        Options::parse(options, |options| Self::parse(topic, value, options))
    }

    #[getter]
    fn topic(&self) -> &str {
        &self.0.topic
    }

    #[getter]
    fn partition(&self) -> u32 {
        self.0.partition.get()
    }

    #[getter]
    fn offset(&self) -> u64 {
        self.0.offset.get()
    }

    #[getter]
    fn key(&self) -> Option<&[u8]> {
        self.0.key.as_deref()
    }

    #[getter]
    fn value(&self) -> Option<&[u8]> {
        self.0.value.as_deref()
    }

    #[getter]
    fn headers(&self) -> HeaderPairs<'_> {
        header_pairs(&self.0.headers)
    }

    /// Returns the value of the last header with this key.
    fn header(&self, key: &str) -> Option<&[u8]> {
        self.0.headers.iter().rfind(|header| header.key == key)?.value.as_deref()
    }

    /// Milliseconds since 1970. Other clients can store times that a datetime cannot hold.
    #[getter]
    fn timestamp_ms(&self) -> i64 {
        self.0.timestamp.as_millis()
    }

    #[getter]
    const fn timestamp(&self) -> Time {
        Time(self.0.timestamp)
    }

    fn __eq__(this: &Bound<'_, Self>, other: &Bound<'_, Self>) -> bool {
        this.get().0 == other.get().0 && delivery_of(this) == delivery_of(other)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        (self.topic(), self.partition(), self.offset()).into_pyobject(py)?.hash()
    }

    fn __getnewargs_ex__<'py>(this: &Bound<'py, Self>) -> PyResult<(Any<'py>, Keywords<'py>)> {
        let fields = keywords(this, &FIELDS)?;
        if let Some((attempt, deliveries, state)) = delivery_of(this) {
            fields.set_item("attempt", attempt)?;
            fields.set_item("deliveries", deliveries)?;
            fields.set_item("state", state.as_deref())?;
        }
        Ok((PyTuple::empty(this.py()).into_any(), fields))
    }

    fn __repr__(this: &Bound<'_, Self>) -> PyResult<String> {
        repr(this, &["topic", "partition", "offset", "key", "value"])
    }
}

/// Formats an object like a dataclass.
pub(crate) fn repr(object: &Any<'_>, fields: &[&str]) -> PyResult<String> {
    let fields = fields.iter().map(|name| Ok(format!("{name}={:?}", object.getattr(*name)?)));
    let fields = fields.collect::<PyResult<Vec<_>>>()?;
    Ok(format!("{}({})", object.get_type().name()?, fields.join(", ")))
}

/// Returns the fields of an object as the keywords that create it again.
pub(crate) fn keywords<'py>(object: &Any<'py>, fields: &[&str]) -> PyResult<Keywords<'py>> {
    let keywords = PyDict::new(object.py());
    for name in fields {
        keywords.set_item(name, object.getattr(*name)?)?;
    }
    Ok(keywords)
}

pub(crate) fn header_pairs(headers: &[RecordHeader]) -> HeaderPairs<'_> {
    headers.iter().map(|it| (it.key.as_str(), it.value.as_deref())).collect()
}

/// A record that a queue has leased to a worker.
#[pyclass(frozen, extends = Record, module = "duramen")]
pub(crate) struct Message {
    /// 1 for the first attempt, plus one for each failure.
    #[pyo3(get)]
    attempt: u32,
    /// How often the message was leased, including released deliveries.
    #[pyo3(get)]
    deliveries: u32,
    state: Option<Bytes>,
    /// `None` unless a queue has delivered this very object.
    pub(crate) receipt: Option<Receipt>,
}

#[pymethods]
impl Message {
    #[new]
    #[pyo3(signature = (topic, value, **options))]
    fn new(
        topic: String,
        value: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<PyClassInitializer<Self>> {
        Options::parse(options, |options| {
            let attempt = options.or("attempt", 1)?;
            let deliveries = options.or("deliveries", attempt)?;
            let state = options.get("state")?;
            let record = PyClassInitializer::from(Record::parse(topic, value, options)?);
            Ok(record.add_subclass(Self { attempt, deliveries, state, receipt: None }))
        })
    }

    /// The state of the message's session, for a worker `with_state`.
    #[getter]
    fn state(&self) -> Option<&[u8]> {
        self.state.as_deref()
    }
}

/// Becomes a [`Message`].
pub(crate) struct Leased(pub(crate) duramen_client::Message);

impl<'py> IntoPyObject<'py> for Leased {
    type Target = Message;
    type Output = Bound<'py, Message>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let state = self.0.state().cloned();
        let duramen_client::Message { record, attempt, deliveries, receipt, .. } = self.0;
        let message = Message { attempt, deliveries, state, receipt: Some(receipt) };
        Bound::new(py, PyClassInitializer::from(Record(record)).add_subclass(message))
    }
}

/// Reads a record to send.
pub(crate) fn outgoing(value: &Any<'_>, options: &mut Options<'_>) -> PyResult<ProducerRecord> {
    let record = ProducerRecord {
        value: read("value", value)?,
        key: options.get("key")?,
        headers: options.or("headers", Vec::new())?,
        partition: options.get("partition")?,
        timestamp: options.get("timestamp")?,
    };
    add_queue_headers(record, options)
}

/// Adds the arguments that queues read from headers.
pub(crate) fn add_queue_headers(
    mut record: ProducerRecord,
    options: &mut Options<'_>,
) -> PyResult<ProducerRecord> {
    let given = record.headers.len();
    if let Some(delay) = options.get("delay")? {
        record = record.delay(delay);
    }
    if let Some(time) = options.get("deliver_at")? {
        record = record.deliver_at(time);
    }
    if let Some(ttl) = options.get::<Duration>("ttl")? {
        // Queues take 0 for no limit.
        if ttl < Duration::from_millis(1) {
            return Err(invalid("ttl", "be at least 1 ms"));
        }
        record = record.ttl(ttl);
    }
    if let Some(id) = options.get::<Bytes>("message_id")? {
        record = record.message_id(id);
    }
    // An argument replaces the header, which may have been copied from another record.
    let added = record.headers.split_off(given);
    record.headers.retain(|header| added.iter().all(|new| new.key != header.key));
    record.headers.extend(added);
    Ok(record)
}
