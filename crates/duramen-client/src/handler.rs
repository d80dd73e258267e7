//! Describes the errors and panics of an application's handlers.

use std::any::Any;
use std::error::Error;

/// The error of a handler. The record is retried. A queue keeps the error's text with the message.
pub type HandlerError = Box<dyn Error + Send + Sync>;

/// Describes an error and its causes on one line, without repetitions.
pub(crate) fn error_text(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(error.source(), |&error| error.source());
    causes.map(ToString::to_string).fold(error.to_string(), |text, cause| {
        if text.ends_with(&cause) { text } else { format!("{text}: {cause}") }
    })
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the handler panicked: {}", text.unwrap_or("no message"))
}
