//! Conditional appends.

use std::sync::Arc;

use duramen_client::{
    self as sdk, AppendOutcome, ClientError, Offset, PartitionId, ProducerRecord,
};
use pyo3::prelude::*;

use crate::arguments::{Any, Keywords, Options, read};
use crate::call::{Call, Effect, NONE, within};
use crate::error::{self, invalid};
use crate::outcome::Output;
use crate::runtime::Local;
use crate::time_headers::TimeHeaderCheck;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Appender(Local<Arc<Shared>>);

struct Shared {
    appender: sdk::Appender,
    topic: String,
    time_headers: TimeHeaderCheck,
}

impl Appender {
    pub(crate) async fn open(client: sdk::Client, topic: String) -> Result<Self, ClientError> {
        let appender = client.appender(&topic).await?;
        Ok(Self(Local::new(Arc::new(Shared {
            appender,
            topic,
            time_headers: TimeHeaderCheck::new(&client),
        }))))
    }
}

#[pymethods]
impl Appender {
    /// Returns the offset up to which a consumer can read a partition now.
    #[pyo3(signature = (**options))]
    fn end(&self, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let partition = Options::parse(options, partition)?;
        let shared = Arc::clone(self.0.get()?);
        Call::spawn(async move { shared.appender.end(partition).await.map(Offset::get) })
    }

    /// Stores all records or none, and only if the partition ends at `expected_offset`. Returns
    /// its new end, or raises `ConflictError`.
    #[pyo3(signature = (records, *, expected_offset, **options))]
    fn append(
        &self,
        records: &Any<'_>,
        expected_offset: &Any<'_>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        let (partition, timeout) =
            Options::parse(options, |options| Ok((partition(options)?, options.get("timeout")?)))?;
        let expected = read("expected_offset", expected_offset)?;
        let outputs: Vec<Output> = read("records", records)?;
        if outputs.iter().any(|output| output.topic != shared.topic) {
            return Err(invalid("records", &format!("be for the topic {}", shared.topic)));
        }
        let records: Vec<ProducerRecord> = outputs.into_iter().map(|it| it.record).collect();
        Call::spawn(async move {
            for record in &records {
                shared.time_headers.check(&shared.topic, record).await?;
            }
            let append = Box::pin(shared.appender.append(partition, expected, &records));
            let outcome = within(timeout, "append the records", Effect::Possible, append).await?;
            Ok(Appended { outcome, expected })
        })
    }

    /// Does nothing, because each append ends with its call.
    fn close(&self) -> Call {
        Call::inline(async { Ok(NONE) })
    }
}

fn partition(options: &mut Options<'_>) -> PyResult<PartitionId> {
    options.or("partition", PartitionId::new(0))
}

/// Becomes the new end, or an exception. A program could overlook a result that means a conflict.
struct Appended {
    outcome: AppendOutcome,
    expected: Offset,
}

impl<'py> IntoPyObject<'py> for Appended {
    type Target = PyAny;
    type Output = Any<'py>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Any<'py>> {
        match self.outcome {
            AppendOutcome::Stored { end } => Ok(end.get().into_pyobject(py)?.into_any()),
            AppendOutcome::Conflict { end } => {
                let text = format!("the partition ends at {end}, not at {}", self.expected);
                let conflict = error::new("ConflictError", &text);
                conflict.value(py).setattr("end", end.get())?;
                Err(conflict)
            }
        }
    }
}
