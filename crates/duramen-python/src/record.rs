//! The records that Python reads and writes.

use duramen_client::{ConsumerRecord, ProducerRecord};
use pyo3::prelude::*;
use pyo3::types::PyDelta;

use crate::arguments::{Any, Argument, Keywords, Options, epoch, read, wrong_type};

/// A stored record.
#[pyclass(frozen, subclass, module = "duramen")]
pub(crate) struct Record(pub(crate) ConsumerRecord);

#[pymethods]
impl Record {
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
    fn headers(&self) -> Vec<(&str, Option<&[u8]>)> {
        self.0.headers.iter().map(|it| (it.key.as_str(), it.value.as_deref())).collect()
    }

    /// Milliseconds since 1970. Other clients can store times that a datetime cannot hold.
    #[getter]
    fn timestamp_ms(&self) -> i64 {
        self.0.timestamp.as_millis()
    }

    #[getter]
    fn timestamp<'py>(&self, py: Python<'py>) -> PyResult<Any<'py>> {
        epoch(py)?.add(PyDelta::new(py, 0, 0, 1000, false)?.mul(self.timestamp_ms())?)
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

/// A record that a queue has leased to a worker.
#[pyclass(frozen, get_all, extends = Record, module = "duramen")]
pub(crate) struct Message {
    /// 1 for the first attempt, plus one for each failure.
    pub(crate) attempt: u32,
}

/// A record that a pipeline or a worker stores exactly once.
#[pyclass(frozen, module = "duramen")]
#[derive(Clone)]
pub(crate) struct Output {
    pub(crate) topic: String,
    pub(crate) record: ProducerRecord,
}

#[pymethods]
impl Output {
    #[new]
    #[pyo3(signature = (topic, value, **options))]
    fn new(topic: String, value: &Any<'_>, options: Option<&Keywords<'_>>) -> PyResult<Self> {
        Ok(Self { topic, record: Options::parse(options, |options| outgoing(value, options))? })
    }
}

impl Argument for Output {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let output = value.cast::<Self>().map_err(|_| wrong_type(name, "Output objects", value))?;
        Ok(output.get().clone())
    }
}

pub(crate) fn outgoing(value: &Any<'_>, options: &mut Options<'_>) -> PyResult<ProducerRecord> {
    Ok(ProducerRecord {
        value: read("value", value)?,
        key: options.get("key")?,
        headers: options.or("headers", Vec::new())?,
        partition: options.get("partition")?,
        timestamp: options.get("timestamp")?,
    })
}
