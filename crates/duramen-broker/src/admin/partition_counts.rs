//! Counts the partitions of each node for descriptions of the cluster.
//!
//! Every client asks for a description when it connects and after each failure, and counting visits
//! all replicas. With thousands of them, that would hold up the elections that the clients wait
//! for. So a count is used again for a time that grows with its cost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_metadata::State;
use duramen_types::{MetadataIndex, NodeId, TopicPartition};
use tokio::time::Instant;

use crate::access::serving_node::ServingNode;
use crate::limits;

/// The partitions of the cluster, as one node sees them.
#[derive(Debug, Default)]
pub(crate) struct PartitionCounts {
    pub(crate) leaders: BTreeMap<NodeId, usize>,
    pub(crate) replicas: BTreeMap<NodeId, usize>,
    /// Those with a replica on this node, but without a known leader.
    pub(crate) leaderless: usize,
}

impl PartitionCounts {
    pub(crate) fn of(local: &ServingNode, state: &State) -> Self {
        let replicas = state.nodes().map(|node| (node.id, state.replicas_on(node.id).count()));
        let mut counts = Self { replicas: replicas.collect(), ..Self::default() };
        let mut has_all = true;
        for topic in state.topics() {
            for (partition, placed) in topic.partitions() {
                let id = TopicPartition { topic: topic.id, partition };
                let Some(handle) = local.replicas.get(id) else {
                    has_all = false;
                    continue;
                };
                match handle.group.status().leader.and_then(|leader| placed.member(leader)) {
                    Some(leader) => *counts.leaders.entry(leader.node).or_default() += 1,
                    None => counts.leaderless += 1,
                }
            }
        }
        if has_all {
            return counts;
        }
        // Only a replica knows its leader.
        for node in state.nodes() {
            if let Some(leaders) = local.host.reported_leaders(node.id) {
                counts.leaders.insert(node.id, leaders);
            }
        }
        counts
    }
}

/// The last counts, their metadata index, and until when they may be used.
#[derive(Debug, Default)]
pub(crate) struct LastCounts(Mutex<Option<(Arc<PartitionCounts>, MetadataIndex, Instant)>>);

impl LastCounts {
    /// Returns the counts for metadata with this index and this many partitions.
    pub(crate) fn get(
        &self,
        (index, partitions): (MetadataIndex, usize),
        count: impl FnOnce() -> PartitionCounts,
    ) -> Arc<PartitionCounts> {
        let mut last = lock(&self.0);
        if let Some((counts, at, until)) = &*last
            && *at == index
            && Instant::now() < *until
        {
            return Arc::clone(counts);
        }
        let counts = Arc::new(count());
        let thousands = u32::try_from(partitions / 1_000).unwrap_or(u32::MAX);
        let until = Instant::now() + limits::COUNTS_KEPT_PER_THOUSAND * thousands;
        *last = Some((Arc::clone(&counts), index, until));
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_many_partitions_are_not_counted_for_each_call() {
        let last = LastCounts::default();
        let is_counted = |index, partitions| {
            let mut is_counted = false;
            last.get((MetadataIndex::new(index), partitions), || {
                is_counted = true;
                PartitionCounts::default()
            });
            is_counted
        };
        assert_eq!([999, 999].map(|partitions| is_counted(1, partitions)), [true, true]);
        assert_eq!([2, 2, 3, 3].map(|index| is_counted(index, 20_000)), [true, false, true, false]);
        tokio::time::advance(limits::COUNTS_KEPT_PER_THOUSAND * 20).await;
        assert!(is_counted(3, 20_000));
    }
}
