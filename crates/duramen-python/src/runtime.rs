//! The threads that run the clients of a process, and the values that depend on them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_env::panics::lock;
use duramen_env::{TaskHandle, Tasks};
use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};

use crate::error;

/// The number of forks that have led to this process. It is cheaper to read than the process id.
static FORKS: AtomicU64 = AtomicU64::new(0);

/// Invalidates all inherited objects, because a child process lacks their threads.
#[pyfunction]
pub(crate) fn after_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// Returns this process's runtime, which starts on first use and never stops.
pub(crate) fn runtime() -> PyResult<&'static Runtime> {
    static CURRENT: Mutex<Option<(u64, &Runtime)>> = Mutex::new(None);
    let (mut current, forks) = (lock(&CURRENT), FORKS.load(Ordering::Relaxed));
    if let Some((_, runtime)) = current.filter(|(started, _)| *started == forks) {
        return Ok(runtime);
    }
    // The GIL limits a program to about the records that one thread can compress and one can send.
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).thread_name("duramen").enable_all().build()?;
    Ok(current.insert((forks, Box::leak(Box::new(runtime)))).1)
}

/// Starts a task. Dropping the handle cancels it.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> PyResult<TaskHandle<T>> {
    let _entered = runtime()?.enter();
    Ok(Tasks::real().request("python-call", work))
}

/// A value that only the process that created it may use or drop. In a child, its locks may be held
/// by threads that no longer exist, and its sockets belong to the parent.
pub(crate) struct Local<T> {
    value: Option<T>,
    forks: u64,
}

impl<T> Local<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Some(value), forks: FORKS.load(Ordering::Relaxed) }
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        let text = "this object was created before a fork; connect again in the child process";
        let value = self.value.as_ref().filter(|_| !self.is_inherited());
        value.ok_or_else(|| error::new("ClosedError", text))
    }

    fn is_inherited(&self) -> bool {
        self.forks != FORKS.load(Ordering::Relaxed)
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}
