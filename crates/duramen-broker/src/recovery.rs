//! Forms a new cluster from the data directories of stopped nodes, after a majority was lost.
//!
//! ```text
//!  Survivor::survey ──▶ Surveys ──Plan::new──▶ Plan ──▶ Survivor::begin ──▶ Survivor::finish
//!  (each directory)     (a file)   (pure)               (each directory)
//! ```
//! - The plan depends only on the surveys, so every machine computes the same one.
//! - The recovered cluster has a new id, so no node outside the plan can exchange entries with it.
//! - A node does not start between `begin` and the end of `finish`, and `finish` can be repeated.
//! - No record is deleted. Replicas that are not used any more are moved aside.

mod error;
mod format;
mod offsets;
mod plan;
mod survivor;
#[cfg(test)]
mod tests;

pub use error::RecoveryError;
pub use format::{Survey, SurveyedReplica, Surveys};
pub use plan::{PartitionPlan, Plan};
pub use survivor::Survivor;
