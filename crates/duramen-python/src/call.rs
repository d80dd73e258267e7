//! Futures that Python polls, and the socket that tells it when to poll again.

use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use duramen_client::ClientError;
use duramen_env::forks;
use duramen_env::panics::lock;
use futures::FutureExt;
use futures::future::BoxFuture;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::oneshot;

use crate::error;
use crate::runtime::{Local, process, spawn};

/// A future with the client's errors.
pub(crate) trait Work<T>: Future<Output = Result<T, ClientError>> + Send + 'static {}
impl<T, F: Future<Output = Result<T, ClientError>> + Send + 'static> Work<T> for F {}

/// The result of a call.
pub(crate) trait Value: for<'py> IntoPyObject<'py> + Send + 'static {}
impl<T: for<'py> IntoPyObject<'py> + Send + 'static> Value for T {}

/// Becomes `None`, whereas `()` would become an empty tuple.
pub(crate) const NONE: Option<bool> = None;

/// The error of a call whose task has panicked.
pub(crate) const ABORTED: ClientError =
    ClientError::UnknownOutcome { what: "an aborted task", source: None };

/// Whether work that has timed out may still take effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Possible,
    Impossible,
}

/// Cancels the work after `limit`.
pub(crate) async fn within<T>(
    limit: Option<Duration>,
    what: &'static str,
    effect: Effect,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let Some(after) = limit else { return work.await };
    let maybe_done = effect == Effect::Possible;
    let late = ClientError::Timeout { what, after, maybe_done, last: None };
    tokio::time::timeout(after, work).await.unwrap_or(Err(late))
}

type Pending = BoxFuture<'static, PyResult<Py<PyAny>>>;

/// An operation in progress.
#[pyclass(frozen, generic, module = "duramen._native")]
pub(crate) struct Call(Local<Mutex<Option<Pending>>>);

impl Call {
    /// Runs the work only while Python polls it, so that a cancellation cannot lose its result.
    pub(crate) fn inline<T: Value>(work: impl Work<T>) -> Self {
        let work = work.map(|result| {
            let value = result.map_err(error::convert)?;
            Python::attach(|py| value.into_py_any(py))
        });
        Self(Local::new(Mutex::new(Some(work.boxed()))))
    }

    /// Runs the work in a task, so that a busy interpreter cannot delay shared connections.
    pub(crate) fn spawn<T: Value>(work: impl Work<T>) -> PyResult<Self> {
        let task = spawn(work)?;
        Ok(Self::inline(async { task.finished().await.ok().flatten().ok_or(ABORTED)? }))
    }

    /// Starts the work at once. If it has to wait, it continues in a task, so that it cannot hold a
    /// lock while Python runs a signal handler.
    pub(crate) fn eager<T: Value>(work: impl Work<T>) -> PyResult<Self> {
        let _entered = process()?.runtime.enter();
        let mut work = Box::pin(work);
        match (&mut work).now_or_never() {
            Some(result) => Ok(Self::inline(std::future::ready(result))),
            None => Self::spawn(work),
        }
    }

    /// Runs work that has a time limit in a task that continues if the call is cancelled.
    pub(crate) fn shielded<T: Value>(work: impl Work<T>) -> PyResult<Self> {
        let (sender, result) = oneshot::channel();
        spawn(work.map(|result| drop(sender.send(result))))?.detach();
        Ok(Self::inline(async { result.await.unwrap_or(Err(ABORTED)) }))
    }
}

#[pymethods]
impl Call {
    /// Returns the result in a tuple. After `None`, `wakeups` reports `token` when to poll again.
    fn poll(&self, wakeups: &Wakeups, token: u64) -> PyResult<Option<(Py<PyAny>,)>> {
        let slot = self.0.get()?;
        let work = lock(slot).take();
        let mut work = work.ok_or_else(|| error::convert(ClientError::Closed { what: "call" }))?;
        let waker = Waker::from(Arc::new(Wakeup { channel: Arc::clone(&wakeups.0), token }));
        let _entered = process()?.runtime.enter();
        if let Poll::Ready(result) = work.poll_unpin(&mut Context::from_waker(&waker)) {
            return Ok(Some((result?,)));
        }
        *lock(slot) = Some(work);
        Ok(None)
    }

    /// Ends the call at once, even if a traceback still refers to it.
    fn cancel(&self) {
        drop(self.0.get().map(|slot| lock(slot).take()));
    }
}

/// A socket that is readable while calls need to be polled.
#[pyclass(frozen, module = "duramen._native")]
pub(crate) struct Wakeups(Arc<Channel>);

/// The socket holds one byte if there are tokens, and none otherwise.
struct Channel {
    reader: UnixStream,
    writer: UnixStream,
    tokens: Mutex<Vec<u64>>,
    forks: u64,
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        Ok(Self(Arc::new(Channel { reader, writer, tokens: Mutex::default(), forks: forks() })))
    }

    /// Whether the socket belongs to the process before a fork.
    fn is_inherited(&self) -> bool {
        self.0.forks != forks()
    }

    fn fileno(&self) -> RawFd {
        self.0.reader.as_raw_fd()
    }

    /// Removes and returns the tokens of the calls to poll.
    fn take(&self) -> PyResult<Vec<u64>> {
        let mut tokens = lock(&self.0.tokens);
        if !tokens.is_empty() {
            (&self.0.reader).read_exact(&mut [0])?;
        }
        Ok(std::mem::take(&mut tokens))
    }
}

struct Wakeup {
    channel: Arc<Channel>,
    token: u64,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        let mut tokens = lock(&self.channel.tokens);
        if tokens.is_empty() {
            // The socket is empty, and both of its ends are open.
            drop((&self.channel.writer).write_all(&[0]));
        }
        tokens.push(self.token);
    }
}
