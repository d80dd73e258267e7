//! The threads for asynchronous tasks.

use std::ffi::OsStr;
use std::io;

use duramen_command::error::CliError;
use tokio::runtime::{Builder, Handle};

use crate::limits;

const NAME: &str = "duramen";

/// Returns half of the number of cores, unless an environment variable sets another number. The
/// other half is for disk threads and the system's network stack. With one thread per core, tasks
/// would move between threads too often.
///
/// # Errors
/// If the variable does not contain a valid number.
pub(crate) fn asynchronous() -> Result<usize, CliError> {
    let chosen = std::env::var_os(limits::THREADS_VARIABLE);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Ok(choice(chosen.as_deref())?.unwrap_or(cores.div_ceil(2)))
}

/// Starts the threads, which run until the process ends. An abandoned read from stdin therefore
/// cannot delay the exit.
///
/// A single thread runs tasks in the order in which they were woken. It then does one step for many
/// partitions in a row, which keeps the code cached and fills messages.
pub(crate) fn start(threads: usize) -> io::Result<Handle> {
    let mut builder;
    if threads == 1 {
        builder = Builder::new_current_thread();
        builder.event_interval(limits::TASKS_BETWEEN_EVENTS);
        builder.global_queue_interval(limits::TASKS_BETWEEN_OUTSIDE_TASKS);
    } else {
        builder = Builder::new_multi_thread();
        builder.worker_threads(threads);
    }
    let runtime = builder.enable_all().thread_name(NAME).build()?;
    let handle = runtime.handle().clone();
    // The main thread must not run the tasks, because a command may block it with its output.
    let thread = std::thread::Builder::new().name(NAME.into());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
}

/// Parses the variable. Returns `None` if it is empty.
fn choice(text: Option<&OsStr>) -> Result<Option<usize>, CliError> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    let count = text.to_str().and_then(|text| text.parse().ok());
    match count.filter(|count| (1..=limits::THREADS_MAX).contains(count)) {
        Some(count) => Ok(Some(count)),
        None => Err(CliError::Usage(format!(
            "{} is {text:?}, but must be a number of threads from 1 to {}; omit it to use half of \
             the cores",
            limits::THREADS_VARIABLE,
            limits::THREADS_MAX,
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_thread_runs_tasks_in_order_while_the_caller_blocks() {
        let runtime = start(1).unwrap();
        let (sender, order) = std::sync::mpsc::sync_channel(3);
        runtime.spawn(async move {
            for number in 0..3 {
                let sender = sender.clone();
                Handle::current().spawn(async move { sender.send(number) });
            }
        });
        assert_eq!(order.iter().collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn valid_numbers_of_threads_are_accepted() {
        let chosen = |text: &str| choice(Some(text.as_ref())).unwrap();
        assert_eq!(choice(None).unwrap(), None);
        assert_eq!(["", "1", "1024"].map(chosen), [None, Some(1), Some(1024)]);
    }

    #[test]
    fn invalid_numbers_of_threads_are_rejected() {
        for text in ["0", "1025", "-1", "four", "2.5", " 2", "99999999999999999999999"] {
            let error = choice(Some(text.as_ref())).unwrap_err();
            let said = error.full_text();
            assert!(said.contains("TOKIO_WORKER_THREADS is"), "{said}");
            assert!(said.contains(text) && said.contains("from 1 to 1024"), "{said}");
        }
    }
}
