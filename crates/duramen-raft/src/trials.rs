//! Tests of whole groups: several nodes in one thread, with simulated disks, network and time.
//!
//! Each test is determined by its seed. Simulated time only passes as fast as the work is done.
//! Tests never sleep: they step the simulation until a condition holds.

mod clocks;
pub(crate) mod cluster;
mod compaction;
mod conformance;
mod content;
mod crash_points;
mod error_points;
mod failover;
mod faults;
mod gate;
mod hibernation;
mod journal;
mod leadership;
mod liars;
mod moves;
mod node;
mod old_checkpoints;
mod producers;
mod replication;
mod restarts;
mod segments;
mod sickness;
mod slow_links;
mod state_machines;
mod trims;
