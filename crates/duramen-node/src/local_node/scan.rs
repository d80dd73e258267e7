//! Selects the replicas for one round of periodic work, so that idle ones cost little.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_env::Scale;
use duramen_env::rare::Rare;
use duramen_raft::{GroupId, SeenChanges};
use duramen_types::TopicPartition;

use super::LocalNode;
use super::open_replica::OpenReplica;
use crate::limits;

/// Some replicas of this node, by partition.
pub type Scanned = BTreeMap<TopicPartition, Arc<OpenReplica>>;

/// The position of one background task among the replicas.
pub struct Scan {
    rounds: usize,
    seen: SeenChanges,
    last: Option<TopicPartition>,
}

impl Default for Scan {
    fn default() -> Self {
        Self::within(limits::SCAN_ROUNDS)
    }
}

/// Returns how many replicas a round takes in turn.
fn share(replicas: usize, rounds: usize, scale: Scale) -> usize {
    if replicas <= scale.count(limits::SCAN_ALL_REPLICAS) {
        return replicas + 1;
    }
    Rare::ScanTakesShare.reach();
    (replicas / rounds + 1).max(scale.count(limits::SCAN_REPLICAS_MIN))
}

impl Scan {
    /// Creates a scan in which each replica has its turn within this many rounds.
    pub fn within(rounds: usize) -> Self {
        Self { rounds, seen: SeenChanges::default(), last: None }
    }

    /// Returns the replicas that have changed since the last round, and the next share of all. On a
    /// node with few, that is all of them.
    pub fn next(&mut self, local: &LocalNode) -> Scanned {
        let share = share(local.replicas.count(), self.rounds, local.options.scale);
        let in_turn = local.replicas.after(self.last, share);
        self.last = in_turn.last().filter(|_| in_turn.len() == share).map(|(id, _)| *id);
        let changed = local.host.changed_groups(&mut self.seen).into_iter().filter_map(|group| {
            let GroupId::Partition(id) = group else { return None };
            Some((id, local.replicas.get(id)?))
        });
        in_turn.into_iter().chain(changed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_replicas_have_their_turn_within_the_rounds() {
        for replicas in [0, 1, 1_023, 1_024, 1_025, 16_383, 16_384, 20_000, 100_000] {
            for rounds in [limits::SCAN_ROUNDS_WATCHED, limits::SCAN_ROUNDS] {
                assert!(share(replicas, rounds, Scale::FULL) * rounds > replicas, "{replicas}");
            }
        }
        assert!(share(1_024, limits::SCAN_ROUNDS, Scale::FULL) > 1_024);
        assert_eq!(share(20_000, limits::SCAN_ROUNDS, Scale::FULL), 313);
    }
}
