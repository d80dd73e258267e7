//! The queue worker. Its Rust handler passes each message to Python, and waits for the outcome.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_client::{self as sdk, Bytes, ClientError, ProducerRecord, Settled, WorkOptions};
use duramen_env::Tasks;
use duramen_env::panics::lock;
use futures::future::{BoxFuture, Shared as SharedFuture};
use futures::{FutureExt, TryFutureExt};
use pyo3::prelude::*;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::arguments::{Any, read, wrong_type};
use crate::call::{ABORTED, Call, NONE};
use crate::descriptions::WorkCounts;
use crate::error::convert;
use crate::record::{Message, Output, Record};
use crate::runtime::Local;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Worker(Local<Arc<Shared>>);

struct Shared {
    concurrency: usize,
    messages: tokio::sync::Mutex<mpsc::Receiver<Offer>>,
    stopped: watch::Sender<bool>,
    ended: SharedFuture<BoxFuture<'static, Result<sdk::WorkCounts, ClientError>>>,
}

/// A message that waits for a Python handler. Dropping it releases the message.
struct Offer {
    message: sdk::Message,
    started: oneshot::Sender<()>,
    reply: oneshot::Sender<Settled>,
}

/// Passes a message to Python. Waiting for a free handler does not count as a failure.
async fn offer(offers: mpsc::Sender<Offer>, message: sdk::Message, limit: Duration) -> Settled {
    let ((started, start), (reply, outcome)) = (oneshot::channel(), oneshot::channel());
    let start = async {
        drop(offers.send(Offer { message, started, reply }).await);
        start.await
    };
    let Ok(Ok(())) = timeout(limit, start).await else { return Settled::release() };
    match timeout(limit, outcome).await {
        Ok(outcome) => outcome.unwrap_or_else(|_| Settled::release()),
        Err(_) => Settled::retry("the handler timed out"),
    }
}

impl Worker {
    pub(crate) fn open(
        queue: &sdk::Queue,
        options: WorkOptions,
        grace: Duration,
    ) -> Result<Self, ClientError> {
        let concurrency = options.concurrency;
        let (sender, messages) = mpsc::channel(concurrency.max(1));
        // `offer` waits up to twice for the limit, and has to end before the worker cancels it.
        let limit = options.handler_timeout;
        let options = options.handler_timeout(limit * 3);
        let worker =
            queue.work(options, move |message| offer(sender.clone(), message, limit).map(Ok))?;
        let (stopped, mut stopping) = watch::channel(false);
        let task = Tasks::real().request("python-worker", async move {
            tokio::select! {
                biased;
                _ = stopping.changed() => {}
                _ = worker.finished() => {}
            }
            worker.stop(grace).await
        });
        let ended = async { task.finished().await.ok().flatten().ok_or(ABORTED)? }.boxed().shared();
        Ok(Self(Local::new(Arc::new(Shared {
            concurrency,
            messages: messages.into(),
            stopped,
            ended,
        }))))
    }
}

impl Shared {
    /// Returns the next attempt. A stopped worker releases its messages until it has ended.
    async fn next(self: Arc<Self>) -> Option<Attempt> {
        let mut messages = self.messages.lock().await;
        loop {
            let Offer { message, started, reply } = messages.recv().await?;
            if !*self.stopped.borrow() && started.send(()).is_ok() {
                return Some(Attempt { message, reply: Local::new(Mutex::new(Some(reply))) });
            }
        }
    }
}

#[pymethods]
impl Worker {
    /// Returns the number of handlers to run.
    fn begin(&self) -> PyResult<usize> {
        let shared = self.0.get()?;
        if *shared.stopped.borrow() {
            return Err(convert(ClientError::Closed { what: "worker" }));
        }
        Ok(shared.concurrency)
    }

    fn next(&self) -> PyResult<Call> {
        Ok(Call::inline(Arc::clone(self.0.get()?).next().map(Ok)))
    }

    fn finished(&self) -> PyResult<Call> {
        Call::spawn(self.0.get()?.ended.clone().map_ok(WorkCounts::from))
    }

    fn stop(&self) -> PyResult<()> {
        let shared = self.0.get()?;
        if !shared.stopped.send_replace(true) {
            crate::runtime::spawn(Arc::clone(shared).next())?.detach();
        }
        Ok(())
    }

    fn close(&self) -> PyResult<Call> {
        self.stop()?;
        Call::shielded(self.0.get()?.ended.clone().map_ok(|_| NONE))
    }
}

/// A message whose outcome the worker awaits.
#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Attempt {
    message: sdk::Message,
    reply: Local<Mutex<Option<oneshot::Sender<Settled>>>>,
}

#[pymethods]
impl Attempt {
    fn message(&self, py: Python<'_>) -> PyResult<Py<Message>> {
        let record = PyClassInitializer::from(Record(self.message.record.clone()));
        Py::new(py, record.add_subclass(Message { attempt: self.message.attempt }))
    }

    /// Reports a handler's result. An invalid one releases the message.
    fn settle(&self, outcome: &Any<'_>) -> PyResult<()> {
        let reply = lock(self.reply.get()?).take();
        let settled = match outcome.cast::<Outcome>() {
            Ok(outcome) => outcome.get().0.clone(),
            Err(_) if outcome.is_none() => Settled::done(),
            Err(_) => return Err(wrong_type("a handler's result", "an Outcome or None", outcome)),
        };
        drop(reply.map(|reply| reply.send(settled)));
        Ok(())
    }

    /// Releases the message unless it was settled.
    fn release(&self) {
        drop(self.reply.get().map(|reply| lock(reply).take()));
    }
}

/// The result of a queue's handler.
#[pyclass(frozen, module = "duramen")]
pub(crate) struct Outcome(Settled);

#[pymethods]
impl Outcome {
    /// Finishes the message, stores the outputs exactly once, and answers a request with `reply`.
    #[staticmethod]
    #[pyo3(signature = (outputs = None, *, reply = None))]
    fn done(outputs: Option<&Any<'_>>, reply: Option<&Any<'_>>) -> PyResult<Self> {
        let outputs: Vec<Output> = outputs.map_or(Ok(Vec::new()), |it| read("outputs", it))?;
        let done =
            outputs.into_iter().fold(Settled::done(), |done, it| done.send(it.topic, it.record));
        Ok(Self(match reply {
            Some(reply) => done.reply(ProducerRecord::new(read::<Bytes>("reply", reply)?)),
            None => done,
        }))
    }

    /// Counts a failure. The message returns after `delay`, or else after the queue's delay.
    #[staticmethod]
    #[pyo3(signature = (error, *, delay = None))]
    fn retry(error: &Bound<'_, pyo3::types::PyString>, delay: Option<&Any<'_>>) -> PyResult<Self> {
        let error = error.to_string_lossy();
        Ok(Self(match delay {
            Some(delay) => Settled::retry_in(read("delay", delay)?, error),
            None => Settled::retry(error),
        }))
    }

    /// Makes the message a dead letter.
    #[staticmethod]
    fn reject(error: String) -> Self {
        Self(Settled::reject(error))
    }
}
