//! Derives the first state of a recovered cluster from a survivor's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_types::{ClusterId, NodeId, ProducerId, ReplicaId, TopicPartition};

use super::State;
use crate::limits::{PRODUCER_ID_END, RETIRED_INCARNATIONS_MAX};
use crate::topic::Partition;

/// Each recovery starts a new range of this many producer ids, because the lost nodes may have
/// allocated ids that no survivor knows. A range lasts five years at 100,000 producers per second.
const PRODUCER_RANGE: u64 = 1 << 44;

impl State {
    /// Returns the state of a new cluster that consists of `survivors`, with their incarnations. All
    /// other nodes are retired. `partitions` replace the existing ones.
    #[must_use]
    pub fn recovered(
        mut self,
        cluster: ClusterId,
        survivors: &BTreeMap<NodeId, ReplicaId>,
        partitions: Vec<(TopicPartition, Partition)>,
    ) -> Self {
        self.cluster = Some(cluster);
        self.leaving.clear();
        for (id, mut node) in std::mem::take(&mut self.nodes) {
            if survivors.get(&id) != Some(&node.incarnation) {
                self.retired.push(node.incarnation, RETIRED_INCARNATIONS_MAX);
            }
            if let Some(incarnation) = survivors.get(&id) {
                node.incarnation = *incarnation;
                self.nodes.insert(id, node);
            }
        }
        for (id, partition) in partitions {
            if !partition.formed {
                Arc::make_mut(&mut self.queues).restart_partition(id);
            }
            if let Some(placed) = self.placed_mut(id.topic, id.partition) {
                *placed = partition;
            }
        }
        let range = self.next_producer / PRODUCER_RANGE + 1;
        self.next_producer = (range * PRODUCER_RANGE).min(PRODUCER_ID_END);
        self
    }

    /// Whether a producer id was allocated before the last recovery of the cluster.
    #[must_use]
    pub fn predates_recovery(&self, id: ProducerId) -> bool {
        id.get() / PRODUCER_RANGE < self.next_producer / PRODUCER_RANGE
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::{LedgerId, PartitionId, TopicId};

    use super::*;
    use crate::queue::{Queue, Subscription};

    #[test]
    fn each_recovery_skips_producer_ids_that_lost_nodes_may_have_allocated() {
        let mut state = State { next_producer: 5, ..State::default() };
        for _ in 0..2 {
            let unknown = ProducerId::new(state.next_producer + 1_000_000_000);
            assert!(!state.predates_recovery(unknown));
            state = state.recovered(ClusterId::NIL, &BTreeMap::new(), Vec::new());
            assert!(state.is_issued(unknown) && state.predates_recovery(unknown));
            assert!(!state.predates_recovery(ProducerId::new(state.next_producer)));
        }
    }

    #[test]
    fn queue_reads_a_partition_that_restarts_empty_from_its_first_record() {
        let (mut state, topic) = (State::default(), TopicId::NIL);
        let subscription = Subscription { ledger: LedgerId::new(1), weight: 1, partitions: 3 };
        let queue = Queue { topics: [(topic, subscription)].into(), ..Queue::default() };
        Arc::make_mut(&mut state.queues).insert(queue);
        let partitions = (0..3).map(|number| {
            let id = TopicPartition { topic, partition: PartitionId::new(number) };
            (id, Partition { formed: number == 0, ..Partition::default() })
        });
        let state = state.recovered(ClusterId::NIL, &BTreeMap::new(), partitions.collect());
        assert_eq!(state.queues.get("").unwrap().topics[&topic].partitions, 1);
    }
}
