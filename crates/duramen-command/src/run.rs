//! How the program starts a command of another crate.

use std::pin::Pin;

use crate::context::Context;
use crate::error::CliError;

/// A command that is running.
pub type Running = Pin<Box<dyn Future<Output = Result<(), CliError>>>>;

/// The parsed arguments of a command.
///
/// The future is boxed, because the compiler generates the code of an `async fn` in the crate that
/// polls it. Without the box, the last crate would compile all commands.
pub trait Run {
    /// Runs the command.
    fn run(self, context: Context) -> Running;
}

/// Implements [`Run`] for types of arguments, each with an `async fn(Arguments, Context)`.
#[macro_export]
macro_rules! impl_run {
    ($($arguments:ty => $function:expr,)+) => {$(
        impl $crate::run::Run for $arguments {
            fn run(self, context: $crate::context::Context) -> $crate::run::Running {
                Box::pin($function(self, context))
            }
        }
    )+};
}
