//! The pipeline. A task owns it, because a batch borrows its pipeline until the commit.

use std::sync::{Arc, Mutex};

use duramen_client::{self as sdk, BatchOutcome, ClientError};
use duramen_env::Tasks;
use duramen_env::panics::lock;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};
use pyo3::prelude::*;
use pyo3::types::PyList;
use tokio::sync::{mpsc, oneshot, watch};

use crate::arguments::{Any, read};
use crate::call::{ABORTED, Call, NONE};
use crate::consumer::Leaving;
use crate::error::{convert, invalid};
use crate::idle::{Check, Idle};
use crate::outcome::Output;
use crate::record::Record;
use crate::runtime::Local;
use crate::time_headers::TimeHeaderCheck;
use crate::transaction::Addition;

const CLOSED: ClientError = ClientError::Closed { what: "pipeline" };

/// What is committed together with a batch.
pub(crate) enum Ending {
    Outputs(Vec<Output>),
    Transaction(Addition),
}

/// Takes the ending of a batch, and the receiver of the commit's result.
type Commit = oneshot::Sender<(Ending, oneshot::Sender<Result<BatchOutcome, ClientError>>)>;
type Batch = Result<(Vec<Record>, Commit), ClientError>;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Pipeline(Local<Arc<Shared>>);

struct Shared {
    batches: tokio::sync::Mutex<mpsc::Receiver<Batch>>,
    /// The batch that Python is processing.
    current: Mutex<Option<(Py<PyList>, Commit)>>,
    /// Asks the task whether the pipeline is idle.
    questions: mpsc::Sender<oneshot::Sender<Check>>,
    idle: Idle,
    closed: watch::Sender<bool>,
    ended: SharedFuture<BoxFuture<'static, Result<(), ClientError>>>,
}

/// The task's ends of the channels.
struct Server {
    max_records: usize,
    time_headers: TimeHeaderCheck,
    batches: mpsc::Sender<Batch>,
    questions: mpsc::Receiver<oneshot::Sender<Check>>,
}

impl Pipeline {
    pub(crate) fn new(
        mut pipeline: sdk::Pipeline,
        max_records: usize,
        leaving: Leaving,
        time_headers: TimeHeaderCheck,
    ) -> Self {
        let (sender, batches) = mpsc::channel(1);
        let (questions, asked) = mpsc::channel(1);
        let (closed, mut closing) = watch::channel(false);
        let server = Server { max_records, time_headers, batches: sender, questions: asked };
        let task = Tasks::real().request("python-pipeline", async move {
            tokio::select! {
                biased;
                _ = closing.changed() => {}
                () = server.run(&mut pipeline) => {}
            }
            match leaving {
                Leaving::ForGood => pipeline.close().await,
                Leaving::ForRestart => pipeline.close_for_restart().await,
            }
        });
        Self(Local::new(Arc::new(Shared {
            batches: batches.into(),
            current: Mutex::default(),
            questions,
            idle: Idle::default(),
            closed,
            ended: async { task.finished().await.ok().flatten().ok_or(ABORTED)? }.boxed().shared(),
        })))
    }

    /// Commits the batch that Python is processing.
    pub(crate) fn end_batch(&self, batch: &Any<'_>, ending: Ending) -> PyResult<Call> {
        let shared = self.0.get()?;
        if *shared.closed.borrow() {
            return Err(convert(CLOSED));
        }
        let current = lock(&shared.current).take_if(|(records, _)| batch.is(&*records));
        let rule = "be the list that the pipeline returned last, and be committed only once";
        let (_, commit) = current.ok_or_else(|| invalid("batch", rule))?;
        let (sender, result) = oneshot::channel();
        drop(commit.send((ending, sender)));
        let unknown = ClientError::UnknownOutcome { what: "the commit", source: None };
        Ok(Call::inline(async {
            Ok(result.await.unwrap_or(Err(unknown))? == BatchOutcome::Committed)
        }))
    }
}

impl Server {
    async fn run(mut self, pipeline: &mut sdk::Pipeline) {
        loop {
            let question = tokio::select! {
                biased;
                batch = pipeline.next_batch(self.max_records) => {
                    let Some(batch) = batch else { return };
                    self.process(batch).await;
                    continue;
                }
                question = self.questions.recv() => question,
            };
            let Some(answer) = question else { return };
            drop(answer.send(pipeline.is_idle().boxed()));
        }
    }

    async fn process(&self, batch: Result<sdk::PipelineBatch<'_>, ClientError>) {
        let (commit, request) = oneshot::channel();
        let records = batch.as_ref().map(|it| it.records().iter().cloned().map(Record).collect());
        let offer = records.map(|records| (records, commit)).map_err(Clone::clone);
        drop(self.batches.send(offer).await);
        if let (Ok(batch), Ok((ending, result))) = (batch, request.await) {
            drop(result.send(self.commit(batch, ending).await));
        }
    }

    async fn commit(
        &self,
        batch: sdk::PipelineBatch<'_>,
        ending: Ending,
    ) -> Result<BatchOutcome, ClientError> {
        let outputs = match ending {
            Ending::Outputs(outputs) => outputs,
            Ending::Transaction(addition) => return Box::pin(addition.commit_with(batch)).await,
        };
        let mut checked = Vec::with_capacity(outputs.len());
        for Output { topic, record } in outputs {
            self.time_headers.check(&topic, &record).await?;
            checked.push((topic, record));
        }
        batch.commit(checked).await
    }
}

impl Shared {
    async fn is_idle(&self) -> Check {
        let (question, answer) = oneshot::channel();
        drop(self.questions.send(question).await);
        // Without an answer, the pipeline has ended.
        answer.await.unwrap_or_else(|_| std::future::ready(Ok(true)).boxed())
    }
}

#[pymethods]
impl Pipeline {
    /// Begins a loop. An uncommitted batch of an earlier loop is read again.
    fn begin(&self) -> PyResult<()> {
        let shared = self.0.get()?;
        lock(&shared.current).take();
        if *shared.closed.borrow() { Err(convert(CLOSED)) } else { Ok(()) }
    }

    /// Waits for a batch. Returns `None` if the loop has ended.
    fn next(&self, timeout: &Any<'_>) -> PyResult<Call> {
        let timeout = read("timeout", timeout)?;
        let shared = Arc::clone(self.0.get()?);
        if lock(&shared.current).is_some() {
            return Err(invalid("each batch", "be committed, even if it has no outputs"));
        }
        Ok(Call::inline(async move {
            let next = async { shared.batches.lock().await.recv().await };
            let batch = tokio::select! {
                biased;
                batch = next => batch,
                idle = shared.idle.wait(timeout, || shared.is_idle()) => idle.map(|()| None)?,
            };
            let batch = batch.filter(|_| !*shared.closed.borrow()).transpose()?;
            let Some((records, commit)) = batch else { return Ok(None) };
            shared.idle.reset();
            Python::attach(|py| {
                let records = PyList::new(py, records).map_err(|_| ABORTED)?.unbind();
                *lock(&shared.current) = Some((records.clone_ref(py), commit));
                Ok(Some(records))
            })
        }))
    }

    /// Stores the outputs and commits the batch: both or neither. Returns `False` if the
    /// member has lost a partition. The group then continues at its committed offsets.
    fn commit(&self, batch: &Any<'_>, outputs: &Any<'_>) -> PyResult<Call> {
        self.end_batch(batch, Ending::Outputs(read("outputs", outputs)?))
    }

    fn close(&self) -> PyResult<Call> {
        let shared = self.0.get()?;
        shared.closed.send_replace(true);
        lock(&shared.current).take();
        Call::shielded(shared.ended.clone().map(|result| result.map(|()| NONE)))
    }
}
