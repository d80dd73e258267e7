//! Decides whether a panic ends one task or the process.
//!
//! A panic in the task of a request or a connection ends only that task. A panic in a task that
//! uses storage, Raft or other shared state ends the process, because the state may be half
//! changed. If a request's task panics while it holds a lock, the next task that takes the lock
//! ends the process. Acknowledged records survive, as in any crash.
//!
//! In debug builds the panic continues instead, so that a test reports its own failure. Servers
//! call [`end_process_on_panic`] and behave in every build like a release.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

static ENDS_PROCESS: AtomicBool = AtomicBool::new(!cfg!(debug_assertions));

/// Makes panics that endanger shared state end the process in debug builds too.
pub fn end_process_on_panic() {
    ENDS_PROCESS.store(true, Ordering::Relaxed);
}

/// Ends the process after a panic in a critical task, or continues the panic in tests.
pub(crate) fn critical_panic(task: &'static str, panic: Box<dyn Any + Send>) -> ! {
    if ENDS_PROCESS.load(Ordering::Relaxed) {
        tracing::error!(task, "a critical task panicked; aborting the process");
        std::process::abort();
    }
    std::panic::resume_unwind(panic)
}

/// Handles a lock whose holder panicked: ends the process, or takes the lock in a test. Pass it to
/// `unwrap_or_else`.
pub fn poisoned<G>(error: PoisonError<G>) -> G {
    if ENDS_PROCESS.load(Ordering::Relaxed) {
        tracing::error!("a task panicked while it held a lock; aborting the process");
        std::process::abort();
    }
    error.into_inner()
}

/// Makes a future end the process if it panics. Use it for futures that other libraries spawn;
/// [`Tasks::critical`](crate::Tasks::critical) includes it.
pub fn critical<F: Future>(name: &'static str, future: F) -> Critical<F> {
    Critical { name, future: Box::pin(future) }
}

/// The future of [`critical`].
#[derive(Debug)]
pub struct Critical<F> {
    name: &'static str,
    future: Pin<Box<F>>,
}

impl<F: Future> Future for Critical<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let future = &mut self.future;
        let polled = std::panic::catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        polled.unwrap_or_else(|panic| critical_panic(self.name, panic))
    }
}

/// Locks a mutex. See [`poisoned`] for a mutex that a thread held when it panicked.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(poisoned)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::Tasks;

    /// Set in the child process in which a test panics.
    const CHILD: &str = "DURAMEN_TEST_PANICS";

    const SIGABRT: i32 = 6;

    /// Runs the calling test again in a new process, which must end with this status. Returns `false`
    /// in the new process.
    fn process_ends_with(status: i32, test: &str) -> bool {
        if std::env::var_os(CHILD).is_some() {
            end_process_on_panic();
            return false;
        }
        let program = std::env::current_exe().unwrap();
        let test = format!("panics::tests::{test}");
        let ended = Command::new(program).args(["--exact", &test]).env(CHILD, "1").output();
        let ended = ended.unwrap();
        assert_eq!(ended.status.signal().or(ended.status.code()), Some(status), "{ended:?}");
        assert!(String::from_utf8_lossy(&ended.stdout).contains("running 1 test"));
        true
    }

    #[tokio::test]
    async fn panic_in_a_critical_task_ends_the_process() {
        if !process_ends_with(SIGABRT, "panic_in_a_critical_task_ends_the_process") {
            let guardian = Tasks::real().critical("guardian", async { panic!("on purpose") });
            assert_eq!(guardian.join().await, None::<()>, "unreachable");
        }
    }

    #[tokio::test]
    async fn taking_a_lock_whose_holder_panicked_ends_the_process() {
        if process_ends_with(SIGABRT, "taking_a_lock_whose_holder_panicked_ends_the_process") {
            return;
        }
        let shared = Arc::new(Mutex::new(0));
        let holder = Arc::clone(&shared);
        let request = Tasks::real().request("request", async move {
            let _held = holder.lock();
            panic!("on purpose");
        });
        request.finished().await.unwrap_err();
        drop(shared.lock().unwrap_or_else(poisoned));
    }

    #[tokio::test]
    async fn panic_in_the_task_of_a_request_ends_only_the_task() {
        if process_ends_with(0, "panic_in_the_task_of_a_request_ends_only_the_task") {
            return;
        }
        let tasks = Tasks::real();
        let request = tasks.request("request", async { panic!("on purpose") });
        let ended: Result<Option<()>, _> = request.finished().await;
        assert!(ended.is_err());
        let computed = tasks.request("request", async move {
            Tasks::real().compute("work", || panic!("on purpose")).await
        });
        let ended: Result<Option<()>, _> = computed.finished().await;
        assert!(ended.is_err());
        assert_eq!(tasks.request("next", async { 3 }).finished().await.ok(), Some(Some(3)));
    }
}
