//! What handlers return: outcomes and their outputs.

use std::time::Duration;

use duramen_client::{Bytes, ClientError, ProducerRecord, Settled};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString, PyTuple};

use crate::arguments::{Any, Argument, Keywords, Options, read, wrong_type};
use crate::descriptions::{Reply, Time, class};
use crate::record::{HeaderPairs, header_pairs, keywords, outgoing, repr};
use crate::time_headers::TimeHeaderCheck;

/// A record that a pipeline or a worker stores exactly once.
#[pyclass(frozen, eq, module = "duramen")]
#[derive(Clone, PartialEq)]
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

    #[getter]
    fn topic(&self) -> &str {
        &self.topic
    }

    #[getter]
    fn key(&self) -> Option<&[u8]> {
        self.record.key.as_deref()
    }

    #[getter]
    fn value(&self) -> Option<&[u8]> {
        self.record.value.as_deref()
    }

    #[getter]
    fn headers(&self) -> HeaderPairs<'_> {
        header_pairs(&self.record.headers)
    }

    #[getter]
    fn partition(&self) -> Option<u32> {
        self.record.partition.map(|id| id.get())
    }

    #[getter]
    fn timestamp(&self) -> Option<Time> {
        self.record.timestamp.map(Time)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        (self.topic(), self.key(), self.value()).into_pyobject(py)?.hash()
    }

    fn __getnewargs_ex__<'py>(this: &Bound<'py, Self>) -> PyResult<(Any<'py>, Bound<'py, PyDict>)> {
        let fields = ["topic", "value", "key", "headers", "partition", "timestamp"];
        Ok((PyTuple::empty(this.py()).into_any(), keywords(this, &fields)?))
    }

    fn __repr__(this: &Bound<'_, Self>) -> PyResult<String> {
        repr(this, &["topic", "key", "value"])
    }
}

impl Argument for Output {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        let output = value.cast::<Self>().map_err(|_| wrong_type(name, "Output objects", value))?;
        Ok(output.get().clone())
    }
}

/// The result of a queue's handler.
#[pyclass(frozen, eq, module = "duramen")]
#[derive(Clone, PartialEq)]
pub(crate) struct Outcome(Kind);

#[derive(Clone, PartialEq)]
enum Kind {
    Done { outputs: Vec<Output>, reply: Option<ProducerRecord> },
    Step { state: Option<Bytes>, outputs: Vec<Output>, reply: Option<ProducerRecord> },
    Retry { error: String, delay: Option<Duration> },
    Reject { error: String },
    Release,
}

impl Outcome {
    /// Fails if a queue could not read the delay of an output.
    pub(crate) async fn into_settled(
        self,
        time_headers: &TimeHeaderCheck,
    ) -> Result<Settled, ClientError> {
        let (mut settled, outputs, reply) = match self.0 {
            Kind::Done { outputs, reply } => (Settled::done(), outputs, reply),
            Kind::Step { state, outputs, reply } => (Settled::step(state), outputs, reply),
            Kind::Retry { error, delay: Some(delay) } => {
                return Ok(Settled::retry_in(delay, error));
            }
            Kind::Retry { error, delay: None } => return Ok(Settled::retry(error)),
            Kind::Reject { error } => return Ok(Settled::reject(error)),
            Kind::Release => return Ok(Settled::release()),
        };
        for Output { topic, record } in outputs {
            time_headers.check(&topic, &record).await?;
            settled = settled.send(topic, record);
        }
        if let Some(reply) = reply {
            settled = settled.reply(reply);
        }
        Ok(settled)
    }
}

/// `None` finishes the message.
impl Argument for Outcome {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if value.is_none() {
            return Self::done(None, None);
        }
        let outcome = value.cast::<Self>();
        Ok(outcome.map_err(|_| wrong_type(name, "an Outcome or None", value))?.get().clone())
    }
}

#[pymethods]
impl Outcome {
    /// Finishes the message, stores the outputs exactly once, and answers a request with `reply`.
    #[staticmethod]
    #[pyo3(signature = (outputs = None, *, reply = None))]
    fn done(outputs: Option<&Any<'_>>, reply: Option<&Any<'_>>) -> PyResult<Self> {
        let outputs = outputs.map_or(Ok(Vec::new()), |it| read("outputs", it))?;
        Ok(Self(Kind::Done { outputs, reply: reply.map(reply_record).transpose()? }))
    }

    /// Like `done`, and replaces the state of the message's session in the same write. `None` deletes it.
    #[staticmethod]
    #[pyo3(signature = (state, outputs = None, *, reply = None))]
    fn step(state: &Any<'_>, outputs: Option<&Any<'_>>, reply: Option<&Any<'_>>) -> PyResult<Self> {
        let state = read("state", state)?;
        let outputs = outputs.map_or(Ok(Vec::new()), |it| read("outputs", it))?;
        Ok(Self(Kind::Step { state, outputs, reply: reply.map(reply_record).transpose()? }))
    }

    /// Counts a failure. The message returns after `delay`, or else after the queue's delay.
    #[staticmethod]
    #[pyo3(signature = (error, *, delay = None))]
    fn retry(error: &Bound<'_, PyString>, delay: Option<&Any<'_>>) -> PyResult<Self> {
        let delay = delay.map(|delay| read("delay", delay)).transpose()?;
        Ok(Self(Kind::Retry { error: error.to_string_lossy().into_owned(), delay }))
    }

    /// Makes the message a dead letter.
    #[staticmethod]
    fn reject(error: &Bound<'_, PyString>) -> Self {
        Self(Kind::Reject { error: error.to_string_lossy().into_owned() })
    }

    /// Makes the message ready again without counting a failure.
    #[staticmethod]
    const fn release() -> Self {
        Self(Kind::Release)
    }

    /// "done", "step", "retry", "reject" or "release".
    #[getter]
    const fn kind(&self) -> &'static str {
        match self.0 {
            Kind::Done { .. } => "done",
            Kind::Step { .. } => "step",
            Kind::Retry { .. } => "retry",
            Kind::Reject { .. } => "reject",
            Kind::Release => "release",
        }
    }

    #[getter]
    fn outputs(&self) -> Vec<Output> {
        let (Kind::Done { outputs, .. } | Kind::Step { outputs, .. }) = &self.0 else {
            return Vec::new();
        };
        outputs.clone()
    }

    #[getter]
    fn reply(&self) -> Option<Reply> {
        let (Kind::Done { reply, .. } | Kind::Step { reply, .. }) = &self.0 else { return None };
        let ProducerRecord { key, value, headers, .. } = reply.clone()?;
        Some(duramen_client::Reply { key, value, headers }.into())
    }

    #[getter]
    fn state(&self) -> Option<&[u8]> {
        let Kind::Step { state, .. } = &self.0 else { return None };
        state.as_deref()
    }

    #[getter]
    fn error(&self) -> Option<&str> {
        let (Kind::Retry { error, .. } | Kind::Reject { error }) = &self.0 else { return None };
        Some(error)
    }

    #[getter]
    const fn delay(&self) -> Option<Duration> {
        let Kind::Retry { delay, .. } = self.0 else { return None };
        delay
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        (self.kind(), self.error()).into_pyobject(py)?.hash()
    }

    fn __reduce__<'py>(
        this: &Bound<'py, Self>,
    ) -> PyResult<(Any<'py>, (&'static str, Keywords<'py>))> {
        let outcome = this.get();
        let arguments = (outcome.kind(), keywords(this, outcome.0.fields())?);
        Ok((this.py().import("duramen._common")?.getattr("make_outcome")?, arguments))
    }

    fn __repr__(this: &Bound<'_, Self>) -> PyResult<String> {
        let outcome = this.get();
        let text = repr(this, outcome.0.fields())?;
        Ok(text.replacen('(', &format!(".{}(", outcome.kind()), 1))
    }
}

impl Kind {
    /// The arguments of the function that creates such an outcome.
    const fn fields(&self) -> &'static [&'static str] {
        match self {
            Self::Done { .. } => &["outputs", "reply"],
            Self::Step { .. } => &["state", "outputs", "reply"],
            Self::Retry { .. } => &["error", "delay"],
            Self::Reject { .. } => &["error"],
            Self::Release => &[],
        }
    }
}

/// Reads a `Reply`, or only its value.
fn reply_record(reply: &Any<'_>) -> PyResult<ProducerRecord> {
    if !reply.is_instance(&class(reply.py(), "Reply")?)? {
        return Ok(ProducerRecord { value: read("reply", reply)?, ..ProducerRecord::default() });
    }
    Ok(ProducerRecord {
        value: read("value", &reply.getattr("value")?)?,
        key: read("key", &reply.getattr("key")?)?,
        headers: read("headers", &reply.getattr("headers")?)?,
        ..ProducerRecord::default()
    })
}
