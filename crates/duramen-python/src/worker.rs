//! The queue worker. Its Rust handler passes each message to Python, and waits for the outcome.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_client::{self as sdk, ClientError, HandlerError, Settled, WorkOptions};
use duramen_env::Tasks;
use duramen_env::panics::lock;
use futures::future::{BoxFuture, OptionFuture, Shared as SharedFuture};
use futures::{FutureExt, TryFutureExt};
use pyo3::prelude::*;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::arguments::{Any, read};
use crate::call::{ABORTED, Call, NONE};
use crate::descriptions::WorkCounts;
use crate::error::convert;
use crate::outcome::Outcome;
use crate::record::Leased;
use crate::runtime::Local;
use crate::time_headers::TimeHeaderCheck;

#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Worker(Local<Arc<Shared>>);

struct Shared {
    concurrency: usize,
    messages: tokio::sync::Mutex<mpsc::Receiver<Offer>>,
    overdue: tokio::sync::Mutex<mpsc::Receiver<u64>>,
    stopped: watch::Sender<bool>,
    ended: SharedFuture<BoxFuture<'static, Result<sdk::WorkCounts, ClientError>>>,
}

/// When a worker stops by itself, and how long its handlers may then run.
pub(crate) struct Stopping {
    pub(crate) after: Option<Duration>,
    pub(crate) grace: Duration,
}

/// A message that waits for a Python handler. Dropping it releases the message.
struct Offer {
    number: u64,
    message: sdk::Message,
    started: oneshot::Sender<()>,
    reply: oneshot::Sender<Outcome>,
}

/// The handler of the Rust worker.
struct Relay {
    offers: mpsc::Sender<Offer>,
    overdue: mpsc::Sender<u64>,
    numbers: AtomicU64,
    limit: Duration,
    time_headers: TimeHeaderCheck,
}

/// Reports an attempt as overdue unless Python has ended it. The worker may cancel its handler.
struct Watch<'a> {
    overdue: &'a mpsc::Sender<u64>,
    number: u64,
    has_ended: bool,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            // There is room for each running handler.
            let _sent = self.overdue.try_send(self.number);
        }
    }
}

impl Relay {
    /// Passes a message to Python. Waiting for a free handler does not count as a failure.
    async fn offer(self: Arc<Self>, message: sdk::Message) -> Result<Settled, HandlerError> {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (started, start) = oneshot::channel();
        let (reply, outcome) = oneshot::channel();
        let start = async {
            drop(self.offers.send(Offer { number, message, started, reply }).await);
            start.await
        };
        let Ok(Ok(())) = timeout(self.limit, start).await else { return Ok(Settled::release()) };
        let mut watch = Watch { overdue: &self.overdue, number, has_ended: false };
        let outcome = timeout(self.limit, outcome).await;
        watch.has_ended = outcome.is_ok();
        drop(watch);
        match outcome {
            Ok(Ok(outcome)) => Ok(outcome.into_settled(&self.time_headers).await?),
            Ok(Err(_)) => Ok(Settled::release()),
            Err(_) => Ok(Settled::retry("the handler timed out")),
        }
    }
}

impl Worker {
    pub(crate) fn open(
        client: &sdk::Client,
        queue: &sdk::Queue,
        options: WorkOptions,
        stopping: Stopping,
    ) -> Result<Self, ClientError> {
        let concurrency = options.concurrency;
        let (offers, messages) = mpsc::channel(concurrency.max(1));
        let (report, overdue) = mpsc::channel(concurrency.max(1));
        // `offer` waits up to twice for the limit, and has to end before the worker cancels it.
        let limit = options.handler_timeout;
        let options = options.handler_timeout(limit * 3);
        let time_headers = TimeHeaderCheck::new(client);
        let numbers = AtomicU64::new(0);
        let relay = Arc::new(Relay { offers, overdue: report, numbers, limit, time_headers });
        let handler = move |message| Arc::clone(&relay).offer(message);
        let worker = queue.work(options, handler)?;
        let (stopped, mut asked) = watch::channel(false);
        let task = Tasks::real().request("python-worker", async move {
            tokio::select! {
                biased;
                _ = asked.changed() => {}
                _ = worker.finished() => {}
                Some(()) = OptionFuture::from(stopping.after.map(sleep)) => {}
            }
            worker.stop(stopping.grace).await
        });
        let ended = async { task.finished().await.ok().flatten().ok_or(ABORTED)? }.boxed().shared();
        Ok(Self(Local::new(Arc::new(Shared {
            concurrency,
            messages: messages.into(),
            overdue: overdue.into(),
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
            let Offer { number, message, started, reply } = messages.recv().await?;
            if !*self.stopped.borrow() && started.send(()).is_ok() {
                let reply = Local::new(Mutex::new(Some(reply)));
                return Some(Attempt { number, message, reply });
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

    /// Waits until the worker gives up on a running handler, and returns the number of its attempt.
    /// Returns `None` when the worker has ended.
    fn overdue(&self) -> PyResult<Call> {
        let shared = Arc::clone(self.0.get()?);
        Ok(Call::inline(async move { Ok(shared.overdue.lock().await.recv().await) }))
    }

    fn is_stopped(&self) -> PyResult<bool> {
        Ok(*self.0.get()?.stopped.borrow())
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
    #[pyo3(get)]
    number: u64,
    message: sdk::Message,
    reply: Local<Mutex<Option<oneshot::Sender<Outcome>>>>,
}

#[pymethods]
impl Attempt {
    fn message(&self) -> Leased {
        Leased(self.message.clone())
    }

    /// Reports a handler's result.
    fn settle(&self, outcome: &Any<'_>) -> PyResult<()> {
        let outcome = read("a handler's result", outcome)?;
        let reply = lock(self.reply.get()?).take();
        drop(reply.map(|reply| reply.send(outcome)));
        Ok(())
    }

    /// Releases the message unless it was settled.
    fn release(&self) {
        drop(self.reply.get().map(|reply| lock(reply).take()));
    }
}
