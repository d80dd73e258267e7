//! Limits and timings of the program, with their reasons.

/// The environment variable with the number of threads for asynchronous tasks, as in tokio.
pub(crate) const THREADS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// Maximum number of these threads. It is far above the number of cores of any machine, so a higher
/// value is a mistake.
pub(crate) const THREADS_MAX: usize = 1_024;

/// Tasks that a busy single thread runs before it looks at sockets and timers: about ten milliseconds.
/// Tasks that have yielded wait as long, so that started entries finish before new ones get their turn.
/// The tasks of a debug build take about twenty times as long.
pub(crate) const TASKS_BETWEEN_EVENTS: u32 = if cfg!(debug_assertions) { 61 } else { 1_023 };

/// Every so many tasks, a single thread runs one that another thread has woken, such as after a sync.
pub(crate) const TASKS_BETWEEN_OUTSIDE_TASKS: u32 = 8;
