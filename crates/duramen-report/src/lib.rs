//! What the command and the HTTP API both show, so that they cannot disagree: JSON objects, the
//! checks of `doctor`, advice, quoting and escaping, and the notation of times and numbers.
//! Nothing here does I/O.

pub mod advice;
pub mod doctor;
pub mod escape;
pub mod numbers;
pub mod objects;
pub mod session;
pub mod shell;
pub mod spelling;
pub mod tier;
pub mod trace;

pub use duramen_types::time;
