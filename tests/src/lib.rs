//! Tests of whole clusters: simulated in one thread, and as real processes on loopback.

pub mod campaign;
pub mod chaos;
pub mod compaction;
pub mod corrupt;
pub mod crashpoints;
pub mod different_nodes;
pub mod faultfs;
pub mod full_disks;
pub mod fuzzing;
pub mod groups;
pub mod guard;
pub mod hostile;
pub mod interruptions;
pub mod kafka;
pub mod life;
pub mod mutants;
pub mod pipeline;
pub mod powercut;
pub mod processes;
pub mod queues;
pub mod replacement;
mod servicebus;
pub mod simulation;
mod small_cluster;
pub mod tiered;
pub mod workload;
