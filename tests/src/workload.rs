//! Drives the SDK's producers and consumers, and records their history for the checker.
//!
//! Simulated clusters and clusters of real processes both use this module. Each harness only
//! decides which clients exist, how fast they are and when they stop.

mod content;
pub(crate) mod queue;
mod reader;
mod recorder;
mod writer;

pub use content::{content_of, value_of};
pub(crate) use reader::{PollEnd, Reader};
pub use recorder::{Counts, PendingSend, Recorder, now};
pub(crate) use writer::{Schedule, SendResult, Writer};
