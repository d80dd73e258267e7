//! Threads for blocking work that delays an acknowledgement, such as a sync.
//!
//! Tokio's own pool wakes a thread while holding a lock that the thread needs first. The thread
//! goes back to sleep at once, which costs a second context switch.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::panics::poisoned;

/// Maximum number of threads. Further work waits for a free thread.
const THREADS_MAX: usize = 64;

/// How long a thread without work lives.
const IDLE_MAX: Duration = Duration::from_secs(10);

type Work = Box<dyn FnOnce() + Send>;

/// A pool of threads that grows and shrinks with the load.
#[derive(Debug)]
pub(super) struct Workers {
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Debug)]
struct State {
    /// Work that no thread has taken yet. Callers limit how much work they submit.
    queue: VecDeque<Queued>,
    /// Threads that are waiting, or were woken but have not taken work yet.
    idle: usize,
    threads: usize,
}

struct Queued {
    work: Work,
    /// The runtime on which the work may spawn tasks.
    runtime: Handle,
}

impl std::fmt::Debug for Queued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Queued")
    }
}

impl Workers {
    pub(super) const fn new() -> Self {
        let state = State { queue: VecDeque::new(), idle: 0, threads: 0 };
        Self { state: Mutex::new(state), wake: Condvar::new() }
    }

    /// Runs the work on one of the threads, inside the caller's runtime.
    pub(super) fn run(&'static self, work: Work) {
        let is_thread_wanted = {
            let mut state = self.lock();
            state.queue.push_back(Queued { work, runtime: Handle::current() });
            let is_wanted = state.queue.len() > state.idle && state.threads < THREADS_MAX;
            state.threads += usize::from(is_wanted);
            is_wanted
        };
        if !is_thread_wanted {
            self.wake.notify_one();
        } else if let Err(error) = self.start() {
            self.handle_start_failure(&error);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(poisoned)
    }

    fn start(&'static self) -> std::io::Result<()> {
        let builder = std::thread::Builder::new().name("duramen-sync".into());
        builder.spawn(move || self.work()).map(drop)
    }

    /// Handles a failed thread start. An existing thread takes the work; if there is none, the
    /// caller runs all queued work itself.
    fn handle_start_failure(&self, error: &std::io::Error) {
        tracing::warn!(%error, "could not start another thread for blocking work");
        let left = {
            let mut state = self.lock();
            state.threads -= 1;
            if state.threads == 0 { std::mem::take(&mut state.queue) } else { VecDeque::new() }
        };
        for queued in left {
            (queued.work)();
        }
    }

    /// Main loop of a thread. Returns after [`IDLE_MAX`] without work.
    fn work(&self) {
        let mut state = self.lock();
        loop {
            while let Some(Queued { work, runtime }) = state.queue.pop_front() {
                drop(state);
                let entered = runtime.enter();
                work();
                drop(entered);
                state = self.lock();
            }
            state.idle += 1;
            let nothing = |state: &mut State| state.queue.is_empty();
            let waited = self.wake.wait_timeout_while(state, IDLE_MAX, nothing);
            state = waited.unwrap_or_else(poisoned).0;
            state.idle -= 1;
            if state.queue.is_empty() {
                state.threads -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Barrier};

    use super::*;

    static WORKERS: Workers = Workers::new();

    #[tokio::test]
    async fn workers_run_all_work_on_a_bounded_number_of_threads() {
        let (told, mut ended) = tokio::sync::mpsc::channel(500);
        let (together, most) = (Arc::new(Barrier::new(8)), Arc::new(AtomicUsize::new(0)));
        for _ in 0..50 {
            // Eight jobs that wait for each other need eight threads, whether idle or newly
            // started.
            for _ in 0..8 {
                let (together, told) = (Arc::clone(&together), told.clone());
                WORKERS.run(Box::new(move || {
                    together.wait();
                    // Panics outside a runtime.
                    drop(Handle::current());
                    told.try_send(()).unwrap();
                }));
            }
            for _ in 0..8 {
                ended.recv().await.unwrap();
            }
        }
        // Queue more jobs than there may be threads.
        let running = Arc::new(AtomicUsize::new(0));
        for _ in 0..3 * THREADS_MAX {
            let (running, most, told) = (Arc::clone(&running), Arc::clone(&most), told.clone());
            WORKERS.run(Box::new(move || {
                let now = running.fetch_add(1, Ordering::SeqCst) + 1;
                most.fetch_max(now, Ordering::SeqCst);
                std::thread::yield_now();
                running.fetch_sub(1, Ordering::SeqCst);
                told.try_send(()).unwrap();
            }));
        }
        for _ in 0..3 * THREADS_MAX {
            ended.recv().await.unwrap();
        }
        assert!(most.load(Ordering::SeqCst) <= THREADS_MAX);
        assert!(WORKERS.lock().queue.is_empty());
    }
}
