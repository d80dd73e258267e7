//! Tests queues on clusters of three real processes.
//!
//! A scenario panics if a guarantee is violated, and returns an error if a step fails or takes too
//! long. A missed target for speed is only reported, because it depends on the machine.

mod churn;
mod keys;
mod many;
mod outbox;
mod redrive;
mod requests;
mod retention;
mod scheduled;
pub mod steps;
mod traced;

pub use churn::churn;
pub use keys::keys;
pub use many::many;
pub use outbox::outbox;
pub use redrive::redrive;
pub use requests::requests;
pub use retention::{Hold, retention};
pub use scheduled::scheduled;

use crate::campaign::Figures;

/// The name of a scenario's main queue, and of its topic.
const JOBS: &str = "jobs";

/// The results of a scenario.
#[derive(Debug, Default)]
pub struct Report {
    /// The measurements.
    pub figures: Figures,
    /// The target for speed that the run has missed.
    pub missed: Option<&'static str>,
}

impl Report {
    fn with(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.figures.set(name, value);
        self
    }

    fn target(self, target: &'static str, is_met: bool) -> Self {
        Self { missed: (!is_met).then_some(target), ..self }
    }
}

fn percentile<T: Copy + Ord>(values: &mut [T], percent: usize) -> Option<T> {
    values.sort_unstable();
    Some(values[values.len().checked_sub(1)? * percent / 100])
}
