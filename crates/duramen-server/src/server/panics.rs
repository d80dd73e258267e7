//! Logs and counts the panics of a server. Whether the process ends depends on the task: see
//! [`duramen_env::panics`].

use std::any::Any;
use std::panic::PanicHookInfo;

/// Number of panics since the start. Each is a defect of this program.
const PANICS: &str = "duramen_panics_total";

/// Logs and counts panics from now on.
pub(super) fn install() {
    duramen_env::panics::end_process_on_panic();
    // Creates the counter, so that alerts notice its first change.
    metrics::counter!(PANICS).absolute(0);
    std::panic::set_hook(Box::new(report));
}

fn report(panic: &PanicHookInfo<'_>) {
    metrics::counter!(PANICS).increment(1);
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let thread = std::thread::current();
    // Empty unless RUST_BACKTRACE is set.
    let backtrace = std::backtrace::Backtrace::capture();
    tracing::error!(
        thread = thread.name(),
        location,
        %backtrace,
        "a task panicked at {location}: {}",
        message(panic.payload())
    );
}

fn message(payload: &dyn Any) -> &str {
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
