//! What operators ask of the cluster: descriptions, moves of replicas and leaders, and upgrades.

pub(crate) mod balance;
pub(crate) mod cluster;
pub(crate) mod diagnosis;
pub(crate) mod gauges;
pub(crate) mod history;
mod leadership;
mod move_leader;
pub(crate) mod moves;
pub(crate) mod partition_counts;
pub(crate) mod sizes;
pub(crate) mod topic_state;
