//! What operators ask of the cluster: descriptions, moves of replicas and leaders, and upgrades.

pub(crate) mod balance;
pub(crate) mod cluster;
pub(crate) mod diagnosis;
mod gauges;
pub(crate) mod history;
mod leadership;
mod move_leader;
pub(crate) mod moves;
mod partition_counts;
pub(crate) mod sizes;
pub(crate) mod topic_state;
mod unenforced;

use std::sync::Arc;

use self::history::History;
use self::partition_counts::LastCounts;
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::compute::ComputeSlots;
use crate::dialect::Dialects;
use crate::limits;
use crate::log::Log;

/// Describes and manages the cluster.
#[derive(Debug)]
pub struct Admin {
    gate: Arc<Gate>,
    log: Arc<Log>,
    dialects: Dialects,
    history: History,
    partition_counts: LastCounts,
    balance_descriptions: ComputeSlots,
}

impl Admin {
    pub(crate) fn new(gate: Arc<Gate>, log: Arc<Log>, dialects: Dialects) -> Self {
        let tasks = gate.env.tasks.clone();
        Self {
            gate,
            log,
            dialects,
            history: History::default(),
            partition_counts: LastCounts::default(),
            balance_descriptions: ComputeSlots::new(tasks, limits::PLANS_IN_PARALLEL),
        }
    }

    /// Updates the metrics and the history. Never returns.
    pub(crate) async fn run(&self, local: &Arc<ServingNode>) {
        tokio::join!(gauges::run(local), self.record_lag(local), self.record_traffic(local));
    }
}
