//! Spawning of tasks. Every task has a name and an owner.
//!
//! There are two kinds of task. A *critical* task uses storage, Raft or shared state; if it panics,
//! the process aborts. A *request* or *connection* task serves one client or peer; if it panics,
//! only that task ends. Blocking work, such as a sync or a scan, goes through [`Tasks::blocking`].

mod delays;
mod workers;

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;

use tokio::task::JoinHandle;

pub use delays::SimDelays;
use workers::Workers;

use crate::panics;

/// A future whose code is generated once, where it is boxed.
///
/// The code of an `async fn` is generated again in each crate that polls it, with that crate's
/// optimization, and the runtime's code again for each type of future. So the entry points of a
/// crate return this type, and tasks are spawned as this type.
pub type Boxed<'a, T = ()> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The result of blocking work. One type for all keeps the runtime's code from being repeated.
type Erased = Box<dyn Any + Send>;

/// Shared by the whole process, because all tasks share its processors and disks.
static WORKERS: Workers = Workers::new();

/// Spawns tasks and blocking work. In simulations, blocking work runs on the single simulation
/// thread, so that the seed determines the order of all events.
#[derive(Clone, Debug)]
pub struct Tasks {
    blocking: Blocking,
}

#[derive(Clone, Debug)]
enum Blocking {
    Pool,
    Inline,
    Delayed(SimDelays),
}

impl Tasks {
    /// Runs blocking work on a pool of threads.
    #[must_use]
    pub const fn real() -> Self {
        Self { blocking: Blocking::Pool }
    }

    /// Runs blocking work inline, for single-threaded simulations.
    #[must_use]
    pub const fn inline() -> Self {
        Self { blocking: Blocking::Inline }
    }

    /// Delays blocking work before and after it runs, for single-threaded simulations. As on a real
    /// thread, the work continues when the caller stops waiting, and ends with the process.
    #[must_use]
    pub const fn delayed(delays: SimDelays) -> Self {
        Self { blocking: Blocking::Delayed(delays) }
    }

    /// Returns whether blocking work runs inline.
    #[must_use]
    pub const fn is_inline(&self) -> bool {
        matches!(self.blocking, Blocking::Inline)
    }

    /// Spawns a task that aborts the process if it panics. Dropping the handle cancels the task.
    pub fn critical<F>(&self, name: &'static str, future: F) -> TaskHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        TaskHandle { name, join: Some(spawn(Box::pin(panics::critical(name, future)))) }
    }

    /// Spawns the task of one request or stream. A panic ends only this task, and
    /// [`TaskHandle::finished`] returns it. Dropping the handle cancels the task.
    pub fn request<F>(&self, name: &'static str, future: F) -> TaskHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        TaskHandle { name, join: Some(spawn(Box::pin(future))) }
    }

    /// Spawns a task that serves one connection. A panic is logged by the panic hook and ends only
    /// this task. The task runs until it finishes or the runtime shuts down.
    pub fn connection<F>(&self, name: &'static str, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = spawn(Box::pin(future));
        drop(task);
        tracing::trace!(name, "connection task started");
    }

    /// Runs blocking work outside the async threads and returns its result.
    ///
    /// # Panics
    /// Aborts the process if the work panics, because blocking work uses storage.
    pub async fn blocking<T, W>(&self, name: &'static str, work: W) -> T
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        match self.offload(name, Box::new(|| Box::new(work()))).await {
            Ok(value) => restore(value),
            Err(panic) => panics::critical_panic(name, panic),
        }
    }

    /// Runs work that keeps a processor busy outside the async threads and returns its result. The
    /// work must not change state that other tasks use.
    ///
    /// # Panics
    /// Continues a panic of the work in the caller.
    pub async fn compute<T, W>(&self, name: &'static str, work: W) -> T
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        match self.offload(name, Box::new(|| Box::new(work()))).await {
            Ok(value) => restore(value),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }

    /// Runs work outside the async threads. Returns its result or its panic.
    async fn offload(
        &self,
        name: &'static str,
        work: Box<dyn FnOnce() -> Erased + Send>,
    ) -> std::thread::Result<Erased> {
        let join = match &self.blocking {
            Blocking::Inline => return Ok(work()),
            #[expect(clippy::disallowed_methods, reason = "this is the real implementation")]
            Blocking::Pool => tokio::task::spawn_blocking(work),
            Blocking::Delayed(delays) => {
                let delay = delays.draw(name);
                let delays = delays.clone();
                spawn(Box::pin(async move {
                    pause(delay.before).await;
                    delays.released(name).await;
                    let value = work();
                    pause(delay.after).await;
                    value
                }))
            }
        };
        match join.await {
            Ok(value) => Ok(value),
            Err(error) if error.is_panic() => Err(error.into_panic()),
            // The runtime is shutting down and will not poll this future again.
            Err(_) => std::future::pending().await,
        }
    }

    /// Runs blocking work outside the async threads without waiting for it. The work itself must
    /// report its result. The caller must limit how much of it is queued. Aborts the process if the
    /// work panics.
    pub fn blocking_detached<W>(&self, name: &'static str, work: W)
    where
        W: FnOnce() + Send + 'static,
    {
        self.detach(name, Box::new(work));
    }

    fn detach(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        let guarded = move || {
            if let Err(panic) = std::panic::catch_unwind(AssertUnwindSafe(work)) {
                panics::critical_panic(name, panic);
            }
        };
        match &self.blocking {
            // Not inline: the caller does not expect the work to have run when this function
            // returns.
            Blocking::Inline => drop(spawn(Box::pin(async move { guarded() }))),
            Blocking::Pool => WORKERS.run(Box::new(guarded)),
            Blocking::Delayed(delays) => {
                let delay = delays.draw(name);
                let delays = delays.clone();
                drop(spawn(Box::pin(async move {
                    pause(delay.before).await;
                    delays.released(name).await;
                    guarded();
                    pause(delay.after).await;
                })));
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the real implementation")]
fn spawn<T: Send + 'static>(future: Boxed<'static, T>) -> JoinHandle<T> {
    tokio::spawn(future)
}

fn restore<T: 'static>(value: Erased) -> T {
    *value.downcast().unwrap_or_else(|_| unreachable!("the work has returned this type"))
}

async fn pause(duration: std::time::Duration) {
    if !duration.is_zero() {
        tokio::time::sleep(duration).await;
    }
}

/// Owner of a task. Join the task, or drop the handle to cancel it.
#[derive(Debug)]
pub struct TaskHandle<T> {
    name: &'static str,
    join: Option<JoinHandle<T>>,
}

impl<T> TaskHandle<T> {
    /// Returns the task's name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns whether the task has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.join.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits for the task and returns its result, or `None` if it was cancelled. Dropping the
    /// future cancels the task.
    ///
    /// # Panics
    /// If the task panicked.
    pub async fn join(self) -> Option<T> {
        self.finished().await.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Waits for the task and returns its result, or `None` if it was cancelled. Dropping the
    /// future cancels the task.
    ///
    /// # Errors
    /// Returns the panic if the task panicked.
    pub async fn finished(mut self) -> std::thread::Result<Option<T>> {
        let Some(join) = self.join.as_mut() else { return Ok(None) };
        match join.await {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.is_panic() => Err(error.into_panic()),
            Err(_) => Ok(None),
        }
    }

    /// Lets the task run without an owner. Use it only for tasks that run as long as the process
    /// or have their own time limit.
    pub fn detach(mut self) {
        drop(self.join.take());
    }
}

impl<T> Drop for TaskHandle<T> {
    fn drop(&mut self) {
        if let Some(join) = &self.join {
            join.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn joining_a_task_returns_its_value() {
        let task = Tasks::real().critical("sum", async { 1 + 1 });
        assert_eq!(task.join().await, Some(2));
    }

    #[tokio::test]
    async fn blocking_work_returns_its_value() {
        assert_eq!(Tasks::real().blocking("work", || 3).await, 3);
        assert_eq!(Tasks::inline().blocking("work", || 3).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_work_continues_when_its_caller_stops_waiting() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicBool, Ordering};

        let delays = SimDelays::new(1);
        delays.set_slow_ms(1_000);
        let tasks = Tasks::delayed(delays);
        let started = tokio::time::Instant::now();
        assert_eq!(tasks.blocking("a-sync", || 3).await, 3);
        assert!(started.elapsed() >= std::time::Duration::from_millis(250));
        let done = Arc::new(AtomicBool::new(false));
        let mark = Arc::clone(&done);
        let work = tasks.blocking("a-sync", move || mark.store(true, Ordering::SeqCst));
        let waited = tokio::time::timeout(std::time::Duration::from_millis(10), work).await;
        assert!(waited.is_err() && !done.load(Ordering::SeqCst));
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        assert!(done.load(Ordering::SeqCst));
    }

    #[tokio::test(start_paused = true)]
    async fn task_is_cancelled_when_its_owner_stops_waiting() {
        let second = std::time::Duration::from_secs(1);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let task = Tasks::real().request("slow", async move {
            pause(2 * second).await;
            sender.send(())
        });
        tokio::time::timeout(second, task.join()).await.unwrap_err();
        receiver.await.unwrap_err();
    }
}
