//! The threads that run the clients of a process, and the values that depend on them.

use std::sync::Mutex;

use duramen_env::panics::lock;
use duramen_env::{TaskHandle, Tasks, forks};
use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};

use crate::error;
use crate::log::Log;

/// What the clients of one process share. It starts on first use and never stops.
pub(crate) struct Process {
    pub(crate) runtime: Runtime,
    pub(crate) log: &'static Log,
    forks: u64,
}

/// Only Python's threads may call this, so that the GIL keeps the lock free during a fork.
pub(crate) fn process() -> PyResult<&'static Process> {
    static CURRENT: Mutex<Option<&Process>> = Mutex::new(None);
    let mut current = lock(&CURRENT);
    let process = match current.filter(|process| process.forks == forks()) {
        Some(process) => process,
        None => *current.insert(Box::leak(Box::new(Process::start()?))),
    };
    process.log.attach();
    Ok(process)
}

impl Process {
    fn start() -> std::io::Result<Self> {
        let log: &'static Log = Box::leak(Box::default());
        let mut builder = Builder::new_multi_thread();
        // The GIL limits a program to about the records that one thread can compress and one can send.
        builder.worker_threads(2).thread_name("duramen").enable_all();
        let runtime = builder.on_thread_start(|| log.attach()).build()?;
        Ok(Self { runtime, log, forks: forks() })
    }
}

/// Starts a task. Dropping the handle cancels it.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> PyResult<TaskHandle<T>> {
    let _entered = process()?.runtime.enter();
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
        Self { value: Some(value), forks: forks() }
    }

    pub(crate) fn get(&self) -> PyResult<&T> {
        let text = "this object was created before a fork; connect again in the child process";
        let value = self.value.as_ref().filter(|_| !self.is_inherited());
        value.ok_or_else(|| error::new("ClosedError", text))
    }

    fn is_inherited(&self) -> bool {
        self.forks != forks()
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}
