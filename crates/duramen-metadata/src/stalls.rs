//! Finds automatic replacements whose new replicas are alive but do not catch up. A fixed deadline
//! would also cancel the copy of a large partition.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{NodeId, ReplicaId, TopicPartition};

use crate::report::Reports;
use crate::state::State;
use crate::topic::Partition;

/// The progress of automatic replacements between the last two checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stalls {
    /// The bytes that the slowest new replica of each replacement lacked.
    missing: BTreeMap<ReplicaId, u64>,
    /// The replicas that came no closer to their leaders.
    pub(crate) replicas: BTreeSet<ReplicaId>,
    /// Their nodes.
    pub(crate) nodes: BTreeSet<NodeId>,
}

impl Stalls {
    /// Compares the reports with those of the last check.
    pub fn check(&mut self, state: &State, reports: &Reports) {
        let before = std::mem::take(self).missing;
        for (id, partition) in state.partitions() {
            let Some((missing, replica, node)) = slowest(reports, id, partition) else { continue };
            self.missing.insert(replica, missing);
            if before.get(&replica).is_some_and(|before| missing >= *before) {
                self.replicas.insert(replica);
                self.nodes.insert(node);
            }
        }
    }
}

/// Returns the most bytes that a new replica lacks, or `None` if a report is missing.
fn slowest(
    reports: &Reports,
    id: TopicPartition,
    partition: &Partition,
) -> Option<(u64, ReplicaId, NodeId)> {
    let now = partition.replacement.as_ref().filter(|now| now.automatic)?;
    let mut loads = partition.replicas.iter().filter_map(|held| reports.replica(held.node, id));
    let leader = loads.find(|load| load.leads)?;
    let mut slowest = None;
    for new in &now.new {
        let copied = reports.0.get(&new.node)?.replicas.get(&id).map_or(0, |load| load.bytes);
        slowest = slowest.max(Some((leader.bytes.saturating_sub(copied), new.id, new.node)));
    }
    slowest
}
