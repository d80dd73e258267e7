//! Threads for blocking work that delays an acknowledgement, such as a sync.
//!
//! Tokio's own pool wakes a thread while holding a lock that the thread needs first. The thread
//! goes back to sleep at once, which costs a second context switch. It also uses its threads in turn,
//! so each has cold caches and keeps its buffers for good. This pool prefers the last one used.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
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
}

#[derive(Debug)]
struct State {
    /// Work that no thread has taken yet. Callers limit how much work they submit.
    queue: VecDeque<Queued>,
    /// The threads that wait and were not woken, in the order in which they began to.
    idle: Vec<Arc<Condvar>>,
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
        let state = State { queue: VecDeque::new(), idle: Vec::new(), threads: 0 };
        Self { state: Mutex::new(state) }
    }

    /// Runs the work on one of the threads, inside the caller's runtime.
    pub(super) fn run(&'static self, work: Work) {
        let mut state = self.lock();
        state.queue.push_back(Queued { work, runtime: Handle::current() });
        let idle = state.idle.pop();
        let is_thread_wanted = idle.is_none() && state.threads < THREADS_MAX;
        state.threads += usize::from(is_thread_wanted);
        drop(state);
        if let Some(wake) = idle {
            wake.notify_one();
        } else if is_thread_wanted && let Err(error) = self.start() {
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
        let wake = Arc::new(Condvar::new());
        let place = |state: &State| state.idle.iter().rposition(|it| Arc::ptr_eq(it, &wake));
        let mut state = self.lock();
        loop {
            while let Some(Queued { work, runtime }) = state.queue.pop_front() {
                drop(state);
                let entered = runtime.enter();
                work();
                drop(entered);
                state = self.lock();
            }
            state.idle.push(Arc::clone(&wake));
            let waited = wake.wait_timeout_while(state, IDLE_MAX, |state| place(state).is_some());
            state = waited.unwrap_or_else(poisoned).0;
            if let Some(place) = place(&state) {
                state.idle.remove(place);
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

    #[tokio::test]
    async fn work_in_sequence_stays_on_one_thread() {
        static POOL: Workers = Workers::new();
        let together = Arc::new(Barrier::new(4));
        for together in std::iter::repeat_n(together, 4) {
            POOL.run(Box::new(move || _ = together.wait()));
        }
        let (told, mut ended) = tokio::sync::mpsc::channel(1);
        let mut used = Vec::new();
        for told in std::iter::repeat_n(told, 8) {
            while POOL.lock().idle.len() < 4 {
                std::thread::yield_now();
            }
            POOL.run(Box::new(move || told.try_send(std::thread::current().id()).unwrap()));
            used.push(ended.recv().await.unwrap());
        }
        assert_eq!(used, [used[0]; 8]);
    }
}
