//! What nodes report about their disks and replicas. Reports are not replicated.

use std::collections::BTreeMap;

use duramen_types::{NodeId, TopicPartition};

use crate::state::State;
use crate::topic::Partition;

/// The load of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLoad {
    /// The size of its log.
    pub bytes: u64,
    /// Written bytes per second, over the last minutes; `None` until it has been measured.
    pub rate: Option<u64>,
    /// Whether it leads its partition.
    pub leads: bool,
}

/// The report of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Free bytes on its disk.
    pub free_bytes: u64,
    /// Free bytes beyond its reserve; 0 if the disk is full.
    pub room_bytes: u64,
    /// Its replicas that are in service.
    pub replicas: BTreeMap<TopicPartition, ReplicaLoad>,
}

/// The reports of the nodes that have answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reports(pub BTreeMap<NodeId, NodeReport>);

impl Reports {
    /// Returns the load of a node's replica.
    #[must_use]
    pub fn replica(&self, node: NodeId, id: TopicPartition) -> Option<ReplicaLoad> {
        self.0.get(&node)?.replicas.get(&id).copied()
    }

    /// Returns the size of a partition's largest replica.
    #[must_use]
    pub fn bytes(&self, id: TopicPartition, partition: &Partition) -> u64 {
        let loads = partition.replicas.iter().filter_map(|held| self.replica(held.node, id));
        loads.map(|load| load.bytes).max().unwrap_or(0)
    }

    /// Returns the bytes that each node can still take after the replacements under way.
    pub(crate) fn room(&self, state: &State) -> BTreeMap<NodeId, u64> {
        let mut room: BTreeMap<_, _> =
            self.0.iter().map(|(node, report)| (*node, report.room_bytes)).collect();
        for (id, partition) in state.partitions() {
            for new in partition.replacement.iter().flat_map(|now| &now.new) {
                let copied = self.replica(new.node, id).map_or(0, |load| load.bytes);
                let missing = self.bytes(id, partition).saturating_sub(copied);
                room.entry(new.node).and_modify(|room| *room = room.saturating_sub(missing));
            }
        }
        room
    }
}
